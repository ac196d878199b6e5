//! The simulated shell of a storage node.

use std::collections::VecDeque;

use storage::{
    Action, CoreConfig, DiskOrder, DiskOutput, DiskTicket, Event, Sealed, Storage, StorageLimits,
};
use wire::{ClientKey, Duration, FileId, Instant, NodeId, PeerId, ToClient};

use crate::context::{RECEIPT_KEY, SimFrames, SimSettings, TurnContext};
use crate::disk::{StorageDisk, StorageWork};
use crate::network::{self, Host};
use crate::transfer::SimUpload;

/// The timer that continues replication. All other timers have the number of a disk order, and
/// those start at 1.
const REPLICATION_DUE: u64 = 0;

/// How long a storage node keeps a file that is not in the log. Long enough for all files stored
/// during the faults to be recorded.
pub const GRACE_PERIOD: Duration = Duration::from_secs(45);

/// Files that are being replicated to another node, one at a time.
#[derive(Debug)]
struct Copying {
    ticket: DiskTicket,
    to: Host,
    waiting: VecDeque<FileId>,
    upload: Option<SimUpload>,
    copied: Vec<Sealed>,
}

#[derive(Debug)]
pub struct StorageShell {
    pub core: Storage,
    pub disk: StorageDisk,
    node: NodeId,
    copying: Vec<Copying>,
    /// Number of the last upload.
    transfers: u64,
}

impl StorageShell {
    pub fn start(identity: &SimSettings, mut disk: StorageDisk, context: &TurnContext<'_>) -> Self {
        disk.start();
        let config = CoreConfig {
            generation: identity.generation,
            node: identity.node,
            boot: identity.boot,
            name: identity.name.clone(),
            endpoint: network::endpoint(identity.host),
            bulk_endpoint: String::new(),
            public_key: identity.key,
            pid: 1,
            cpus_milli: 1_000,
            memory: 1 << 30,
            placement: wire::record::Placement {
                weight: 1 + identity.host.0 as u32 % 3,
                failure_domain: String::new(),
            },
            receipt_key: RECEIPT_KEY,
            masters: identity
                .masters
                .iter()
                .map(|host| crate::context::master(*host))
                .collect(),
            limits: StorageLimits {
                grace_period: GRACE_PERIOD,
                ..StorageLimits::default()
            },
        };
        let core = Storage::new(config, context.now);
        let transfers = identity.number_base;
        Self {
            core,
            disk,
            node: identity.node,
            copying: Vec::new(),
            transfers,
        }
    }

    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let Some((first, content)) = frames.split_first() else {
            return;
        };
        // The sender is a storage node that this node connected to.
        let (host, _) = network::resolve(from);
        if network::server(host) == from && self.copying.iter().any(|copying| copying.to == host) {
            let message = ToClient::decode(first).expect("nodes send valid messages");
            let uploads = self.copying.iter_mut().filter(|copying| copying.to == host);
            uploads
                .filter_map(|copying| copying.upload.as_mut())
                .for_each(|upload| upload.receive(&message, context.now));
            return self.continue_replication(context);
        }
        let payload = content.first().map_or(&[][..], Vec::as_slice);
        self.step(
            Event::Received {
                from,
                key: ClientKey::default(),
                frame: first,
                payload,
            },
            content,
            context,
        );
    }

    pub fn due(&mut self, number: u64, context: &mut TurnContext<'_>) {
        if number == REPLICATION_DUE {
            return self.continue_replication(context);
        }
        let StorageWork {
            ticket,
            result,
            content,
        } = self.disk.perform(number);
        assert!(
            content.is_empty() || matches!(result, Ok(DiskOutput::Read { .. })),
            "only reads return content"
        );
        self.step(Event::Performed { ticket, result }, &content, context);
    }

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        self.continue_replication(context);
        self.step(Event::Tick, &[], context);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let uploads = self
            .copying
            .iter()
            .filter_map(|copying| copying.upload.as_ref()?.next_deadline());
        self.core.next_deadline().into_iter().chain(uploads).min()
    }

    /// Continues to replicate files to other nodes, and reports completed orders to the core.
    fn continue_replication(&mut self, context: &mut TurnContext<'_>) {
        let mut completed: Vec<(DiskTicket, bool)> = Vec::new();
        for copying in &mut self.copying {
            while copying.upload.is_none()
                && let Some(file) = copying.waiting.pop_front()
            {
                let Some(bytes) = self.disk.read(file) else {
                    continue;
                };
                self.transfers += 1;
                copying.upload = Some(SimUpload::copy(
                    self.node,
                    self.transfers,
                    bytes.to_vec(),
                    copying.to,
                    context.now,
                ));
            }

            let Some(upload) = &mut copying.upload else {
                completed.push((copying.ticket, false));
                continue;
            };
            if let Some(stored) = upload.stored() {
                copying.copied.push(Sealed {
                    file: stored.file,
                    hash: stored.hash,
                    length: stored.length,
                });
                copying.upload = None;
                context.due.push((context.now, REPLICATION_DUE));
            } else if upload.is_stalled(context.now) {
                completed.push((copying.ticket, true));
            } else {
                let to = network::server(copying.to);
                context.sent.extend(
                    upload
                        .messages(context.now)
                        .into_iter()
                        .map(|frames| (to, frames)),
                );
            }
        }

        for (ticket, is_unavailable) in completed {
            let position = self
                .copying
                .iter()
                .position(|copying| copying.ticket == ticket)
                .expect("an order completes once");
            let files = self.copying.remove(position).copied;
            let result = Ok(DiskOutput::Copied {
                files,
                is_unavailable,
            });
            self.step(Event::Performed { ticket, result }, &[], context);
        }
    }

    /// Passes an event to the core. `content` is the payload of a message, or the data that was
    /// read.
    fn step(&mut self, event: Event<'_>, content: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let mut actions = Vec::new();
        self.core.step(event, context.now, &mut actions);

        let mut restored = None;
        for action in actions {
            match action {
                Action::Send { to, frame } => context.send(to, frame),
                Action::RestorePayload { payload } => restored = Some(payload),
                Action::SendContent { to, frame } => {
                    let mut frames: SimFrames = vec![frame];
                    frames.extend_from_slice(content);
                    context.sent.push((to, frames));
                }
                Action::Order {
                    ticket,
                    order: DiskOrder::Copy { to, files, .. },
                } => {
                    let to = network::host_at(&to.endpoint).expect("all endpoints are simulated");
                    let waiting = files.into();
                    let copied = Vec::new();
                    self.copying.push(Copying {
                        ticket,
                        to,
                        waiting,
                        upload: None,
                        copied,
                    });
                    context.due.push((context.now, REPLICATION_DUE));
                }
                Action::Order { ticket, order } => {
                    let payload = restored
                        .as_ref()
                        .or(content.first())
                        .cloned()
                        .unwrap_or_default();
                    let number = self.disk.order(ticket, order, payload);
                    let at = self
                        .disk
                        .ready_at(context.now, context.disk_pace.draw(context.random));
                    context.due.push((at, number));
                }
                Action::Connect { address } => {
                    self.step(
                        Event::Connecting {
                            peer: crate::context::connect(&address),
                            address,
                        },
                        &[],
                        context,
                    );
                }
                Action::Disconnect { .. } => {}
                Action::Remember { contacts } => context.generation = Some(contacts.generation),
            }
        }
    }

    pub fn crash(mut self, context: &mut TurnContext<'_>) -> StorageDisk {
        self.disk.crash(context.random);
        self.disk
    }
}
