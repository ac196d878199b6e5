//! The simulated shell of a master.

use std::collections::BTreeMap;

use master::core::{Action, Core, Event, Ticket, check_snapshot};
use master::{CoreConfig, Limits, Retention, Timings};
use wire::record::NodeRecord;
use wire::{ClientKey, Duration, FileClass, Instant, NodeId, PeerId, Role, ToClient};

use crate::client::ledger_client;
use crate::context::{self, BROKEN_BUILD, RECEIPT_KEY, SimSettings, TurnContext};
use crate::disk::{MasterDisk, Write, Written};
use crate::network::{self, Host};
use crate::transfer::SimUpload;

/// Time limit to store a segment.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time until a write is repeated when the disk is full.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(50);

/// A segment that is being stored.
struct Storing {
    ticket: Ticket,
    upload: SimUpload,
    until: Instant,
}

pub struct MasterShell {
    pub core: Core,
    storing: Option<Storing>,
    identity: SimSettings,
    transfers: u64,
    /// The results of pending checks of other builds, by ticket.
    checks: BTreeMap<u64, Option<String>>,
    pub disk: MasterDisk,
    /// Decisions for the trace.
    pub notes: Vec<String>,
    /// Log index of the last full check of the state.
    checked: Option<u64>,
}

impl std::fmt::Debug for MasterShell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MasterShell(index {})", self.core.state().index)
    }
}

impl MasterShell {
    pub fn start(
        identity: &SimSettings,
        mut disk: MasterDisk,
        context: &mut TurnContext<'_>,
    ) -> Self {
        // Small limits, so that a short run has snapshots, compacted logs and watchers that fall
        // behind.
        let snapshot_entries = identity
            .snapshot_entries
            .unwrap_or(context.random.between(20, 400));
        let limits = Limits {
            event_bytes_max: identity
                .event_bytes_max
                .unwrap_or(context.random.between(1_000, 200_000) as usize),
            log_entries_kept: context.random.between(0, 20),
            // Small, so that short jobs have segments and the records sometimes exceed their limit.
            // Each master has its own limits. A record limit below the size of one batch of results
            // would make recovery too slow.
            segment_chunks: context.random.between(2, 40) as u32,
            record_bytes_max: context.random.between(500, 20_000),
            ..Limits::default()
        };

        // Short, so that some unused files are deleted before clients want to use them again. Job
        // records need no short retention, because clients delete them explicitly.
        let idle_files_s = Duration::from_millis(context.random.between(2_000, 12_000));
        let retention = Retention {
            idle_files_s,
            ..Retention::default()
        };

        let first_build = disk
            .first_build
            .get_or_insert_with(|| identity.installed.clone())
            .clone();
        let build = disk.durable.successor().unwrap_or(first_build);
        let config = CoreConfig {
            next_build: Some(identity.installed.clone()).filter(|installed| *installed != build),
            build,
            retention,
            replicas: identity.replicas,
            genesis: identity
                .is_random
                .then(|| ledger_client::genesis(&identity.roles)),
            name: identity.name.clone(),
            endpoint: network::endpoint(identity.host),
            public_key: identity.key,
            timings: Timings {
                snapshot_entries,
                half_life_ms: identity.half_life,
                // In a random run, this is shorter than the longest faults. Each master has its own
                // value.
                abandon_after_ms: if identity.is_random {
                    Duration::from_millis(context.random.between(5_000, 9_000))
                } else {
                    Timings::default().abandon_after_ms
                },
                ..Timings::default()
            },
            limits,
            members: identity
                .masters
                .iter()
                .map(|host| identity.nodes[host.0])
                .collect(),
            ..CoreConfig::new(identity.node, identity.boot, RECEIPT_KEY)
        };

        let core =
            Core::new(config, disk.recover(), context.now).expect("the recovered log is complete");
        let identity = identity.clone();
        Self {
            core,
            disk,
            storing: None,
            identity,
            transfers: 0,
            checks: BTreeMap::new(),
            notes: Vec::new(),
            checked: None,
        }
    }

    pub fn check_invariants(&mut self) {
        self.core.check_invariants(&mut self.checked);
    }

    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let Some(frame) = frames.first() else { return };
        let (host, _) = network::resolve(from);
        if self.identity.roles[host.0] == Role::Master {
            let peer = from;
            let from = self.identity.nodes[host.0];
            let payload = frames.get(1).map_or(&[][..], |payload| payload);
            return self.step(
                Event::FromMaster {
                    peer,
                    from,
                    frame,
                    payload,
                },
                context,
            );
        }

        // The sender is a storage node that this master connected to.
        if network::server(host) == from {
            let storing = self
                .storing
                .as_mut()
                .filter(|storing| storing.upload.to == host);
            if let (Some(storing), Ok(message)) = (storing, ToClient::decode(frame)) {
                storing.upload.receive(&message, context.now);
            }
            return self.continue_upload(context);
        }

        // Invited users send their key in a second frame. All other senders are nodes and
        // operators.
        let key = frames
            .get(1)
            .and_then(|key| key.as_slice().try_into().ok())
            .map_or_else(ClientKey::default, ClientKey);
        self.step(
            Event::Received {
                from,
                role: Some(self.identity.roles[host.0]),
                key,
                frame,
            },
            context,
        );
    }

    /// Handles an expired timer. `number` is the ticket of a check, or 0 for the disk.
    pub fn due(&mut self, number: u64, context: &mut TurnContext<'_>) {
        if let Some(refusal) = self.checks.remove(&number) {
            return self.step(
                Event::BuildChecked {
                    ticket: Ticket(number),
                    refusal: refusal.as_deref(),
                },
                context,
            );
        }

        if context.is_disk_full {
            context.after(FULL_DISK_PAUSE, 0);
            if self.disk.is_persist_next() {
                self.step(Event::DiskFull, context);
            }
            return;
        }

        match self.disk.perform() {
            Written::Persist(ticket) => self.step(Event::Persisted { ticket }, context),
            Written::Snapshot(ticket) => self.step(Event::SnapshotSaved { ticket }, context),
            Written::Compact => {}
        }
    }

    pub fn peer_gone(&mut self, peer: PeerId, context: &mut TurnContext<'_>) {
        self.step(Event::PeerGone { peer }, context);
    }

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        self.continue_upload(context);
        self.step(Event::Tick, context);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let storing = self.storing.as_ref();
        let upload = storing.map(|storing| {
            storing
                .upload
                .next_deadline()
                .map_or(storing.until, |at| at.min(storing.until))
        });
        self.core.next_deadline().into_iter().chain(upload).min()
    }

    fn store_segment(
        &mut self,
        ticket: Ticket,
        bytes: Vec<u8>,
        nodes: &[NodeRecord],
        context: &mut TurnContext<'_>,
    ) {
        if self.storing.is_some() {
            return self.step(Event::SegmentNotStored { ticket }, context);
        }

        self.transfers += 1;
        let number = self.identity.number_base + self.transfers;
        let host = |node: &NodeRecord| {
            network::host_at(&node.endpoint).expect("all endpoints are simulated")
        };
        let hosts: Vec<Host> = nodes.iter().map(host).collect();
        let upload = SimUpload::new(
            self.identity.node,
            number,
            FileClass::Segment,
            bytes,
            &hosts,
            context.now,
        );
        self.storing = Some(Storing {
            ticket,
            upload,
            until: context.now + SEGMENT_TIMEOUT,
        });
        self.continue_upload(context);
    }

    /// Continues to store the current segment.
    fn continue_upload(&mut self, context: &mut TurnContext<'_>) {
        let Some(storing) = &mut self.storing else {
            return;
        };

        let ticket = storing.ticket;
        let storage = network::server(storing.upload.to);
        if let Some(file) = storing.upload.stored() {
            self.storing = None;
            return self.step(
                Event::SegmentStored {
                    ticket,
                    file: &file,
                },
                context,
            );
        }

        if storing.until <= context.now {
            self.storing = None;
            return self.step(Event::SegmentNotStored { ticket }, context);
        }

        context.sent.extend(
            storing
                .upload
                .messages(context.now)
                .into_iter()
                .map(|frames| (storage, frames)),
        );
    }

    fn step(&mut self, event: Event<'_>, context: &mut TurnContext<'_>) {
        let mut actions = Vec::new();
        self.core
            .step(event, context.now, context.wall, &mut actions);

        for action in actions {
            match action {
                Action::Send { to, frame } => context.send(to, frame),
                Action::Persist(persist) => self.write(Write::Persist(persist), context),
                Action::SaveSnapshot {
                    ticket,
                    bytes,
                    index,
                    term: _,
                } => {
                    self.write(
                        Write::Snapshot {
                            ticket,
                            index,
                            bytes,
                        },
                        context,
                    );
                }
                Action::StoreSegment {
                    ticket,
                    bytes,
                    nodes,
                } => self.store_segment(ticket, bytes, &nodes, context),
                Action::Compact { index } => self.write(Write::Compact { index }, context),
                Action::ToMaster { to, frame, payload } => {
                    self.send_to_master(to, frame, payload, context)
                }
                // The checkers read the journal from the log.
                // All simulated machines are connected.
                Action::ConnectMaster { .. }
                | Action::DisconnectMaster { .. }
                | Action::Admit { .. } => {}
                Action::Halt { why } => context.halted = Some(why),
                Action::RefuseEntry { error } => context.halted = Some(error.to_string()),
                Action::CheckBuild {
                    ticket,
                    build,
                    snapshot,
                } => {
                    check_snapshot(&snapshot, &build).expect("all builds have the same rules");
                    self.checks.insert(
                        ticket.0,
                        (build == context::build(BROKEN_BUILD)).then(|| "it is broken".into()),
                    );
                    let takes = Duration::from_millis(context.random.between(1, 300));
                    context.after(takes, ticket.0);
                }
                Action::KeepBackup { index, .. } => _ = self.disk.switches.insert(index),
                Action::RunBuild { build } => {
                    self.disk.first_build = Some(build);
                    context.starts_afresh = true;
                }
                Action::Log { line, .. } => context.note(&mut self.notes, || line),
            }
        }
    }

    fn send_to_master(
        &self,
        to: NodeId,
        frame: Vec<u8>,
        payload: Vec<u8>,
        context: &mut TurnContext<'_>,
    ) {
        let host = self
            .identity
            .nodes
            .iter()
            .position(|node| *node == to)
            .expect("members are simulated machines");
        let frames = if payload.is_empty() {
            vec![frame]
        } else {
            vec![frame, payload]
        };
        context.sent.push((network::server(Host(host)), frames));
    }

    fn write(&mut self, write: Write, context: &mut TurnContext<'_>) {
        let takes = context.disk_pace.draw(context.random);
        let at = self.disk.write(write, context.now, takes);
        context.due.push((at, 0));
    }

    pub fn crash(mut self, context: &mut TurnContext<'_>) -> MasterDisk {
        self.disk.crash(context.random);
        self.disk
    }
}
