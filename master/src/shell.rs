//! Runs a master: passes events to the core and performs its actions.

mod builds;
mod daily_backups;
mod data_dir;
mod disk;
mod load_error;
mod mark;
mod metrics;
mod panics;
pub mod programs;
mod restore;
mod segment;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use node::metrics::{About, Exporter};
use node::{
    Announcer, Bind, Certificate, Clock, Endpoint, EndpointConfig, Frame, Identity, PeerClass,
    Removed, SendError, StartAfresh, signal,
};
use wire::record::AdmittedKey;
use wire::{BuildName, ClientKey, Duration, Instant, NodeId, PeerId, Role};

use crate::config::{Config, CoreConfig, Limits};
use crate::core::entry::EntryError;
use crate::core::{Action, Core, Event, LogLevel, RecoverError};

use builds::{BuildChecks, Duty, ProgramReport};
use daily_backups::{BackupNews, DailyBackups};
use data_dir::DataDir;
use disk::{DiskEvent, DiskThreads};
use load_error::LoadError;
pub use restore::{RestoreError, StoppedMaster};
use segment::SegmentStore;

const EVENTS_PER_TURN_MAX: usize = 512;
/// How long the last answers may take to be sent when the process ends.
const LINGER: Duration = Duration::from_millis(200);

/// How long a leader that is shutting down waits for another master to take over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a master until SIGTERM or SIGINT. Once it leads or follows, it prints `ready: ADDRESS` to
/// standard output.
pub fn run(settings: &Path) -> Result<(), Box<dyn Error>> {
    let config = Config::load(settings)?;
    match builds::choose(&config, settings)? {
        Duty::Run(report) => serve(&config, report),
        Duty::Wait => {
            signal::Stop::wait();
            Ok(())
        }
    }
}

fn serve(config: &Config, report: ProgramReport) -> Result<(), Box<dyn Error>> {
    let dir = DataDir::open(&config.dir, config.node)?;
    let certificate = Certificate::load(&config.certificate)?;
    let receipt_key = content::load_receipt_key(&config.receipt_key)
        .map_err(|error| format!("receipt key {}: {error}", config.receipt_key.display()))?;

    let public_key = certificate.public;
    let own_certificate = certificate.clone();
    let secret_key = certificate
        .secret
        .ok_or("the certificate of this master has no secret key")?;

    let mut endpoint = open_endpoint(config, &dir, certificate)?;
    let stop = signal::Stop::install(&endpoint.bell());

    let announcer = Announcer::new(
        config.address.as_deref(),
        config.masters.iter().map(|other| &*other.endpoint),
    );
    let bound = endpoint.bound();
    let control = announcer.endpoint(config.endpoint.as_deref(), &bound[0]);
    let raft_endpoint = bound
        .get(1)
        .map(|bound| announcer.endpoint(config.raft_endpoint.as_deref(), bound));
    let raft_endpoint = raft_endpoint.unwrap_or_default();
    let masters = connect_masters(config, &mut endpoint)?;

    let node = dir.identity.node;
    let (disk, recovered) = DiskThreads::open(&config.dir, config.free_bytes_min, &endpoint.bell())
        .map_err(|error| {
            if matches!(error, LoadError::Damaged(_)) {
                damaged(node, &error)
            } else {
                error.to_string()
            }
        })?;

    let about = About {
        role: Role::Master,
        name: config.name.clone(),
        dir: config.dir.clone(),
    };
    let exporter = Exporter::start(config.metrics, about, endpoint.bell())?;

    // Mark the directory as initialized only after its log exists.
    dir.mark_initialized()?;
    let entries = recovered.entries.len();
    let snapshot_bytes = recovered.snapshot.as_ref().map_or(0, Vec::len);
    let build = programs::own_build().clone();
    tracing::info!(node = %dir.identity.node, %build, entries, snapshot_bytes, dir = %config.dir.display(), "starting");

    let own = AdmittedKey {
        key: public_key,
        node,
        role: Role::Master as u8,
        ..AdmittedKey::default()
    };
    let seeds = endpoint.certified().into_iter().chain([own]).collect();
    let core_config = CoreConfig {
        node: dir.identity.node,
        boot: dir.identity.boot,
        build,
        next_build: report.next_build,
        program_trouble: report.trouble,
        server_keys: node::program::server_keys(),
        members: dir.initial_masters.clone(),
        seed: dir.identity.boot.0,
        name: config.name.clone(),
        endpoint: control.clone(),
        raft_endpoint,
        public_key,
        secret_key,
        seeds,
        starter: config.starter.clone(),
        pid: std::process::id(),
        receipt_key,
        replicas: config.replicas,
        budget_stop_percent: config.budget_stop_percent,
        genesis: config.ledger.clone(),
        timings: config.timings.clone(),
        retention: config.retention.clone(),
        settings: config.text.clone(),
        limits: Limits {
            segment_chunks: config.records.segment_chunks,
            record_bytes_max: config.records.bytes_max,
            journal_bytes_max: config.records.journal_bytes.get(),
            ..Limits::default()
        },
    };

    let segments = SegmentStore::start(
        dir.identity.node,
        dir.identity.boot,
        own_certificate,
        &endpoint.bell(),
    )
    .map_err(|error| format!("cannot start a thread: {error}"))?;
    let backups = config
        .backup_dir
        .clone()
        .map(|dir| DailyBackups::start(dir, &config.name, &endpoint.bell()));
    let backups = backups
        .transpose()
        .map_err(|error| format!("cannot start a thread: {error}"))?;

    let clock = Clock::new();
    let now = clock.now();
    let core = Core::new(core_config, recovered, now).map_err(|source| match source {
        RecoverError::Snapshot(_) | RecoverError::Log(_) => {
            damaged(node, &format!("{}: {source}", config.dir.display()))
        }
        RecoverError::NoMember { .. } | RecoverError::OtherBuild(_) => {
            format!("{}: {source}", config.dir.display())
        }
    })?;

    let shell = Shell {
        dir: config.dir.clone(),
        checks: BuildChecks::new(&config.dir, &endpoint.bell()),
        endpoint,
        disk,
        segments,
        core,
        clock,
        now,
        gone: Vec::new(),
        masters,
        incoming: BTreeMap::new(),
        unreachable: BTreeSet::new(),
        ending: None,
        actions: Vec::new(),
    };
    shell.run_until_stopped(&stop, &exporter, backups.as_ref(), &control)
}

/// Binds the socket for nodes and clients, and the one for other masters if it is configured.
fn open_endpoint(
    config: &Config,
    dir: &DataDir,
    certificate: Certificate,
) -> Result<Endpoint, Box<dyn Error>> {
    let mut binds = vec![Bind {
        address: config.bind.clone(),
        class: PeerClass::Control,
    }];
    binds.extend(config.raft_bind.clone().map(|address| Bind {
        address,
        class: PeerClass::Raft,
    }));

    let endpoint = Endpoint::open(EndpointConfig {
        binds,
        certificates_dir: config.certificates_dir.clone(),
        address: config.address.clone(),
        answers_revoked: true,
        ..EndpointConfig::new(dir.identity.node, dir.identity.boot, certificate)
    })?;
    Ok(endpoint)
}

/// Connects to the other masters that the settings name.
fn connect_masters(
    config: &Config,
    endpoint: &mut Endpoint,
) -> Result<BTreeMap<NodeId, MemberConnection>, Box<dyn Error>> {
    let mut masters = BTreeMap::new();
    for other in &config.masters {
        let peer = endpoint.connect(
            &other.endpoint,
            Some(other.key),
            Role::Master,
            PeerClass::Raft,
        )?;
        endpoint.admit(other.key, Role::Master, other.node);
        masters.insert(
            other.node,
            MemberConnection {
                peer,
                endpoint: other.endpoint.clone(),
                key: other.key,
            },
        );
    }
    Ok(masters)
}

/// The error message for a damaged log or snapshot.
fn damaged(node: NodeId, what: &dyn Display) -> String {
    format!(
        "{what}. This master may have lost acknowledged requests and cannot start. If other masters are running, \
             replace it: zg node remove-master {node}, then zg invite master. If it was the only master, use \
             zg restore with a backup; requests acknowledged since then are lost"
    )
}

/// A connection to another master.
struct MemberConnection {
    peer: PeerId,
    endpoint: String,
    key: ClientKey,
}

/// The reason why a core has ended.
enum CoreEnd {
    Halted(String),
    NeedsBuild(BuildName),
    RefusedEntry(EntryError),
}

struct Shell {
    dir: PathBuf,
    checks: BuildChecks,
    endpoint: Endpoint,
    disk: DiskThreads,
    segments: SegmentStore,
    core: Core,
    clock: Clock,
    /// Time at which the current turn started.
    now: Instant,
    /// Connections that were found closed while sending.
    gone: Vec<PeerId>,
    /// Connections to the other masters.
    masters: BTreeMap<NodeId, MemberConnection>,
    /// Connections from the other masters. Used for replies to masters that `masters` does not
    /// contain yet.
    incoming: BTreeMap<NodeId, PeerId>,
    /// Masters that could not be reached in this turn.
    unreachable: BTreeSet<NodeId>,
    /// Set if this master must stop.
    ending: Option<CoreEnd>,
    actions: Vec<Action>,
}

impl Shell {
    /// Runs turns until a signal arrives or the core ends. `control` is the address to print.
    fn run_until_stopped(
        mut self,
        stop: &signal::Stop,
        exporter: &Exporter,
        backups: Option<&DailyBackups>,
        control: &str,
    ) -> Result<(), Box<dyn Error>> {
        let mut is_announced = false;
        while !stop.requested() {
            self.turn();
            if let Some(backups) = backups {
                self.serve_backups(backups);
            }
            exporter.publish(|to| {
                metrics::write(&self.core, self.now, &self.disk.log_writes, to);
                self.endpoint.traffic().write_metrics(to);
            });
            if let Some(ending) = self.ending.take() {
                return Err(self.end(ending));
            }
            if !is_announced && (self.core.is_ready() || self.core.follows()) {
                println!("ready: {control}");
                is_announced = true;
            }
        }

        tracing::info!("stopping");
        self.hand_over();
        self.endpoint.close(LINGER);
        self.disk.close();
        Ok(())
    }

    fn turn(&mut self) {
        self.endpoint.wait(self.core.next_deadline());
        self.now = self.clock.now();

        let mut messages = Vec::new();
        self.endpoint
            .drain(EVENTS_PER_TURN_MAX, &mut |from, identity, frames| {
                messages.push((from, *identity, frames));
            });
        for (from, identity, frames) in messages {
            self.on_frames(from, &identity, &frames);
        }

        while let Some(event) = self.disk.next_event() {
            match event {
                DiskEvent::Persisted(ticket) => self.step(Event::Persisted { ticket }),
                DiskEvent::SnapshotSaved(ticket) => self.step(Event::SnapshotSaved { ticket }),
                DiskEvent::Full => self.step(Event::DiskFull),
                DiskEvent::Low(is_low) => self.step(Event::DiskLow { is_low }),
            }
        }
        while let Some((ticket, file)) = self.segments.next_done() {
            match &file {
                Some(file) => self.step(Event::SegmentStored { ticket, file }),
                None => self.step(Event::SegmentNotStored { ticket }),
            }
        }
        while let Ok((ticket, refusal)) = self.checks.done.try_recv() {
            self.step(Event::BuildChecked {
                ticket,
                refusal: refusal.as_deref(),
            });
        }

        self.step(Event::Tick);
        while let Some(peer) = self.gone.pop() {
            self.step(Event::PeerGone { peer });
        }
        while let Some(node) = self.unreachable.pop_first() {
            self.step(Event::MasterUnreachable { node });
        }
        self.disk.forward();
    }

    /// Returns the error from which `node::program` decides what to do next.
    fn end(self, ending: CoreEnd) -> Box<dyn Error> {
        let dir = self.dir.display();
        match ending {
            CoreEnd::Halted(why) => {
                let advice =
                    format!("move its directory {dir} away. To replace it: zg invite master");
                Removed(format!("{why}. This master cannot run again: {advice}")).into()
            }
            CoreEnd::RefusedEntry(error) => {
                let (EntryError::OtherBuild { index, .. } | EntryError::Unreadable { index }) =
                    error;
                let advice = format!(
                    "If other masters run, replace this one: zg node remove-master NAME. If all stop here, drop the log from \
                     this entry on: zg restore {dir} --before {index}"
                );
                format!("{error}, so this master stops. {advice}").into()
            }
            CoreEnd::NeedsBuild(build) => {
                self.endpoint.close(LINGER);
                self.disk.close();
                if snapshot::header(&self.dir).is_none()
                    && let Err(source) = programs::set_first_build(&self.dir, &build)
                {
                    return LoadError::Io {
                        path: self.dir,
                        source,
                    }
                    .into();
                }
                StartAfresh("the log continues with another build").into()
            }
        }
    }

    fn serve_backups(&mut self, daily: &DailyBackups) {
        if !self.core.is_up_to_date() {
            return;
        }
        match daily.news.try_recv() {
            // The thread is waiting for the backup, so the channel is not full.
            Ok(BackupNews::Wanted) => drop(daily.backups.try_send(self.core.backup().encode())),
            Ok(BackupNews::Exists(at)) => self.step(Event::BackedUp { at }),
            Err(_) => {}
        }
    }

    /// Transfers leadership before the process ends, so that no election timeout is needed.
    fn hand_over(&mut self) {
        let until = self.clock.now() + HAND_OVER_TIMEOUT;
        self.step(Event::Stop);
        while !self.masters.is_empty() && self.core.is_ready() && self.clock.now() < until {
            self.turn();
        }
    }

    fn on_frames(&mut self, peer: PeerId, identity: &Identity, frames: &[Frame]) {
        let Some(frame) = frames.first() else { return };
        match identity.class {
            PeerClass::Raft => {
                // The endpoint has already checked the node in the header against the connection's
                // key.
                let Some(from) = identity.node.filter(|_| identity.role == Role::Master) else {
                    return;
                };
                let payload = frames.get(1).map_or(&[][..], |payload| payload);
                self.incoming.insert(from, peer);
                self.step(Event::FromMaster {
                    peer,
                    from,
                    frame,
                    payload,
                });
            }
            PeerClass::Control | PeerClass::Bulk => {
                // A local socket has no key: access to it is restricted by file permissions.
                let role: Option<Role> =
                    (identity.key != ClientKey::default()).then_some(identity.role);
                self.step(Event::Received {
                    from: peer,
                    role,
                    key: identity.account_key(),
                    frame,
                });
            }
        }
    }

    fn send_to_master(&mut self, to: NodeId, frame: Vec<u8>, payload: Vec<u8>) {
        let made = self.masters.get(&to).map(|reached| reached.peer);
        // Fall back to the incoming connection: a master that has moved connects to this master
        // before its new address is in the log.
        let open = made.filter(|peer| self.endpoint.is_connected(*peer));
        let Some(peer) = open.or_else(|| self.incoming.get(&to).copied()).or(made) else {
            return;
        };

        let mut frames = vec![Frame::from(frame)];
        if !payload.is_empty() {
            frames.push(payload.into());
        }
        if self.endpoint.send(peer, frames).is_err() {
            self.unreachable.insert(to);
        }
    }

    /// Connects to a master, unless it is connected with the same address and key.
    fn connect_master(&mut self, node: NodeId, endpoint: String, key: ClientKey) {
        let is_same =
            |reached: &MemberConnection| reached.endpoint == endpoint && reached.key == key;
        if self.masters.get(&node).is_some_and(is_same) {
            return;
        }
        match self
            .endpoint
            .connect(&endpoint, Some(key), Role::Master, PeerClass::Raft)
        {
            Ok(peer) => {
                tracing::info!(%node, endpoint, "connecting to master");
                self.endpoint.admit(key, Role::Master, node);
                if let Some(before) = self.masters.insert(
                    node,
                    MemberConnection {
                        peer,
                        endpoint,
                        key,
                    },
                ) {
                    self.endpoint.disconnect(before.peer);
                }
            }
            Err(error) => tracing::error!(%node, %error, "cannot connect to master"),
        }
    }

    fn step(&mut self, event: Event<'_>) {
        let mut actions = std::mem::take(&mut self.actions);
        if let Err(panic) = panics::caught(|| {
            self.core
                .step(event, self.now, self.clock.wall(), &mut actions)
        }) {
            let state = self.core.state();
            let cause = state
                .applying
                .map(|account| panics::poisoned(state.index, account) + "\n")
                .unwrap_or_default();
            node::log::print(
                tracing::Level::ERROR,
                &format!("{cause}{}\npanicked at {}", panic.message, panic.place),
            );
            std::process::abort();
        }

        for action in actions.drain(..) {
            self.perform(action);
        }
        self.actions = actions;
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Send { to, frame } => match self.endpoint.send(to, frame) {
                Ok(()) => {}
                Err(SendError::Unreachable) => self.gone.push(to),
                // The client repeats its request if it still needs the answer.
                Err(SendError::Full) => {
                    tracing::warn!(?to, "dropped a reply: the queue to this peer is full")
                }
            },
            Action::ToMaster { to, frame, payload } => self.send_to_master(to, frame, payload),
            Action::ConnectMaster {
                node,
                endpoint,
                key,
            } => self.connect_master(node, endpoint, key),
            Action::DisconnectMaster { node } => {
                if let Some(gone) = self.masters.remove(&node) {
                    self.endpoint.disconnect(gone.peer);
                }
            }
            Action::Admit { keys } => self.endpoint.admit_listed(&keys),
            Action::Halt { why } => self.ending = Some(CoreEnd::Halted(why)),
            Action::RunBuild { build } => self.ending = Some(CoreEnd::NeedsBuild(build)),
            Action::RefuseEntry { error } => self.ending = Some(CoreEnd::RefusedEntry(error)),
            Action::CheckBuild {
                ticket,
                build,
                snapshot,
            } => self.checks.start(ticket, build, snapshot),
            // The core has ended, so this write delays nothing but the next build.
            Action::KeepBackup { index, bytes } => {
                if let Err(error) = builds::keep_backup(&self.dir, index, &bytes) {
                    tracing::error!(%error, "cannot keep a backup of the switch");
                }
            }
            Action::Persist(persist) => self.disk.persist(persist),
            Action::SaveSnapshot {
                ticket,
                index,
                bytes,
                ..
            } => self.disk.save_snapshot(ticket, index, bytes),
            Action::StoreSegment {
                ticket,
                bytes,
                nodes,
            } => self.segments.store(ticket, bytes, nodes),
            Action::Compact { index } => {
                self.disk.compact(index);
                node::memory::release_unused();
            }
            Action::Log {
                level: LogLevel::Debug,
                line,
            } => tracing::debug!("{line}"),
            Action::Log {
                level: LogLevel::Info,
                line,
            } => tracing::info!("{line}"),
            Action::Log {
                level: LogLevel::Warn,
                line,
            } => tracing::warn!("{line}"),
        }
    }
}
