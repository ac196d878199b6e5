//! Runs a storage node: delivers messages and disk results to the core, and performs its actions.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::{LocalIdentity, Store};
use node::disk::DiskProbe;
use node::metrics::{About, Exporter};
use node::{
    Announcer, Bind, Certificate, Clock, Endpoint, EndpointConfig, EndpointError, Frame, Frames,
    NodeIdentity, PeerClass, signal,
};
use wire::record::Placement;
use wire::{Duration, Instant, PeerId, Role};

use crate::config::Config;
use crate::core::{Action, CoreConfig, DiskOrder, Event, Storage, StorageLimits};

mod disk;
mod metrics;
mod replicator;
mod scrub;

use disk::{FinishedOrder, StoreThreads};

const EVENTS_PER_TURN_MAX: usize = 256;
/// Time to send the last messages before the process exits.
const LINGER: Duration = Duration::from_millis(200);

/// Minimum grace period that workers rely on.
const GRACE_PERIOD_MIN: Duration = Duration::from_secs(1_800);

/// Runs until SIGTERM or SIGINT. Prints `ready: CONTROL BULK`, with the addresses of both sockets,
/// when peers can connect.
pub fn run(config: &Config) -> Result<(), Box<dyn Error>> {
    let identity = NodeIdentity::open(&config.dir, config.node)?;
    let store = Arc::new(Store::open(&config.dir, identity.node)?);
    let certificate = Certificate::load(&config.certificate)?;
    let receipt_key = content::load_receipt_key(&config.receipt_key).map_err(|error| {
        format!(
            "cannot read the receipt key {}: {error}",
            config.receipt_key.display()
        )
    })?;

    let public_key = certificate.public;
    let ourselves = LocalIdentity {
        node: identity.node,
        boot: identity.boot,
        certificate: certificate.clone(),
        via: node::Via::default(),
    };
    let mut endpoint = open_endpoint(config, &identity, certificate, receipt_key)?;
    let stop = signal::Stop::install(&endpoint.bell());
    let masters = endpoint.connect_masters(&config.masters, &config.dir)?;
    let (control, bulk) = announced_endpoints(config, &endpoint);

    let about = About {
        role: Role::Storage,
        name: config.name.clone(),
        dir: config.dir.clone(),
    };
    let exporter = Exporter::start(config.metrics, about, endpoint.bell())?;
    let disk = StoreThreads::start(&store, &ourselves, &endpoint.bell())
        .map_err(|error| format!("cannot start the disk threads: {error}"))?;
    tracing::info!(node = %identity.node, files = store.list().len(), dir = %config.dir.display(), "storage node is up");
    println!("ready: {control} {bulk}");

    let core_config = CoreConfig {
        node: identity.node,
        boot: identity.boot,
        name: config.name.clone(),
        endpoint: control,
        bulk_endpoint: bulk,
        public_key,
        pid: std::process::id(),
        cpus_milli: cpus_milli(),
        memory: memory(),
        placement: Placement {
            weight: config.weight.unwrap_or_else(|| weight(&config.dir)),
            failure_domain: config.failure_domain.clone(),
        },
        receipt_key,
        masters,
        generation: endpoint.generation(),
        limits: StorageLimits {
            grace_period: config.grace_period_s,
            trash_time: config.trash_s,
            ..StorageLimits::default()
        },
    };

    if config.grace_period_s < GRACE_PERIOD_MIN {
        tracing::warn!(
            "grace_period_s is below {} s: outputs of chunks may be deleted before their results are recorded",
            GRACE_PERIOD_MIN.as_secs()
        );
    }

    let mut shell = Shell::new(core_config, endpoint, disk);
    let mut probe = DiskProbe::start(&config.dir)?;
    if node::disk::free_bytes(&config.dir) < node::disk::STORAGE_FREE_BYTES_MIN {
        shell.step(Event::DiskFull, Vec::new());
    }
    shell.serve(&stop, &mut probe, &exporter, &store)?;

    tracing::info!("storage node stopped");
    let Shell { endpoint, disk, .. } = shell;
    endpoint.close(LINGER);
    disk.close();
    Ok(())
}

/// Binds the control socket, and the bulk socket if the settings have one.
fn open_endpoint(
    config: &Config,
    identity: &NodeIdentity,
    certificate: Certificate,
    receipt_key: [u8; 32],
) -> Result<Endpoint, EndpointError> {
    let mut binds = vec![Bind {
        address: config.bind.clone(),
        class: PeerClass::Control,
    }];
    if let Some(setting) = &config.bulk_bind {
        binds.push(Bind {
            address: config.bulk_address(setting),
            class: PeerClass::Bulk,
        });
    }

    Endpoint::open(EndpointConfig {
        binds,
        address: config.address.clone(),
        certificates_dir: config.certificates_dir.clone(),
        token_check: Some(Arc::new(move |node, token| {
            content::verify_bulk_token(&receipt_key, node, token)
        })),
        ..EndpointConfig::new(identity.node, identity.boot, certificate)
    })
}

/// Returns the addresses at which peers reach the control socket and the bulk socket. The second
/// address is empty if there is no bulk socket.
fn announced_endpoints(config: &Config, endpoint: &Endpoint) -> (String, String) {
    let bound = endpoint.bound();
    let announcer = Announcer::new(
        config.address.as_deref(),
        config.masters.iter().map(|master| &*master.endpoint),
    );

    let control = announcer.endpoint(config.endpoint.as_deref(), &bound[0]);
    let bulk = match (&config.bulk_endpoint, bound.get(1)) {
        (Some(setting), _) => config.bulk_address(setting),
        (None, Some(bound)) => announcer.endpoint(None, bound),
        (None, None) => String::new(),
    };
    (control, bulk)
}

/// The store in this directory is unusable.
#[derive(Debug, thiserror::Error)]
#[error("an fsync in {} has failed: start this node again, and check its disk", .0.display())]
struct FsyncFailed(PathBuf);

struct Shell {
    endpoint: Endpoint,
    disk: StoreThreads,
    core: Storage,
    clock: Clock,
    /// The time at the start of this turn.
    now: Instant,
    actions: Vec<Action>,
}

impl Shell {
    fn new(core_config: CoreConfig, endpoint: Endpoint, disk: StoreThreads) -> Self {
        let clock = Clock::new();
        let now = clock.now();
        let core = Storage::new(core_config, now);
        Self {
            endpoint,
            disk,
            core,
            clock,
            now,
            actions: Vec::new(),
        }
    }

    /// Runs the core until a stop is requested, or until this node must leave the cluster or start
    /// afresh, or until its store is unusable.
    fn serve(
        &mut self,
        stop: &signal::Stop,
        probe: &mut DiskProbe,
        exporter: &Exporter,
        store: &Store,
    ) -> Result<(), Box<dyn Error>> {
        while !stop.requested() {
            self.turn(store)?;
            if let Some(is_stalled) = probe.change(self.now) {
                self.step(Event::DiskStalled { is_stalled }, Vec::new());
            }
            if let Some(space) = probe.new_space() {
                self.step(Event::SpaceMeasured { space }, Vec::new());
            }

            self.endpoint.check_membership(self.core.master_link())?;
            exporter.publish(|to| {
                metrics::report(&self.core, store, to);
                self.endpoint.traffic().write_metrics(to);
            });
        }
        Ok(())
    }

    fn turn(&mut self, store: &Store) -> Result<(), FsyncFailed> {
        self.endpoint.wait(self.core.next_deadline());
        self.now = self.clock.now();

        let mut messages = Vec::new();
        self.endpoint
            .drain(EVENTS_PER_TURN_MAX, &mut |from, identity, frames| {
                // The masters decide which files a worker may read, even for workers that serve all
                // accounts.
                let key = if identity.role == Role::Worker {
                    identity.key
                } else {
                    identity.account_key()
                };
                messages.push((from, key, frames));
            });

        for (from, key, mut frames) in messages {
            let payload = frames.split_off(1);
            let event = Event::Received {
                from,
                key,
                frame: &frames[0],
                payload: payload.first().map_or(&[], |payload| payload),
            };
            self.core.step(event, self.now, &mut self.actions);
            self.perform_all(payload);
        }

        while let Some(FinishedOrder {
            ticket,
            result,
            content,
        }) = self.disk.next_finished()
        {
            // An unusable store reports all files as missing, and no peer may receive such a
            // report. After a restart, the node finds out which files are on its disk.
            if !store.is_usable() {
                return Err(FsyncFailed(store.dir().to_owned()));
            }
            self.step(Event::Performed { ticket, result }, content);
        }

        self.step(Event::Tick, Vec::new());
        Ok(())
    }

    /// Passes an event to the core, and performs its actions. `content` is the payload of a
    /// message, or the data that was read. It is dropped unless an action uses it.
    fn step(&mut self, event: Event<'_>, content: Vec<Frame>) {
        self.core.step(event, self.now, &mut self.actions);
        self.perform_all(content);
    }

    fn perform_all(&mut self, mut content: Vec<Frame>) {
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            self.perform(action, &mut content);
        }
        self.actions = actions;
    }

    fn perform(&mut self, action: Action, content: &mut Vec<Frame>) {
        match action {
            Action::Send { to, frame } => self.send(to, frame.into()),
            Action::SendContent { to, frame } => {
                content.insert(0, frame.into());
                self.send(to, std::mem::take(content).into());
            }
            Action::RestorePayload { payload } => *content = vec![payload.into()],
            Action::Order { ticket, order } => {
                let payload =
                    matches!(order, DiskOrder::Write { .. }).then(|| content.swap_remove(0));
                self.disk.order(ticket, order, payload);
            }
            Action::Connect { address } => {
                if let Some(peer) = self.endpoint.connect_master(&address) {
                    self.step(Event::Connecting { peer, address }, Vec::new());
                }
            }
            Action::Disconnect { peer } => self.endpoint.disconnect(peer),
            Action::Remember { contacts } => self.endpoint.remember(&contacts),
        }
    }

    fn send(&mut self, to: PeerId, frames: Frames) {
        // The peer repeats its request if it still needs the answer.
        if let Err(error) = self.endpoint.send(to, frames) {
            tracing::debug!(?to, %error, "cannot send an answer");
        }
    }
}

/// The default weight: the size of the disk in GiB, so that all disks fill up evenly.
fn weight(dir: &Path) -> u32 {
    u32::try_from(node::disk::total_bytes(dir) >> 30)
        .unwrap_or(u32::MAX)
        .max(1)
}

/// CPUs of this machine in thousandths; 0 if their number is unknown.
fn cpus_milli() -> u32 {
    std::thread::available_parallelism().map_or(0, |cpus| cpus.get() as u32 * 1_000)
}

/// Memory of this machine in bytes.
fn memory() -> u64 {
    let system = rustix::system::sysinfo();
    system.totalram * u64::from(system.mem_unit)
}
