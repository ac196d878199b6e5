//! The decisions of a load balancer: which worker runs which chunk.
//!
//! The log of the masters (`log_view`) records which chunks have not ended and which load balancer
//! is primary. Workers (`worker_view`) report which chunks they hold and which resources are free.
//! A load balancer starts without state and requests both. Until it has them, it assigns only
//! chunks that no worker can hold.
//!
//! `dispatch` chooses chunks and workers, with the help of `indexes` that are derived from both
//! views. `placement` prefers the workers that have the data of a chunk.

#![warn(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

mod backfill;
mod capacity_index;
mod data_table;
mod dispatch;
mod epoch;
mod explain;
mod failure_window;
mod gang;
mod health;
mod holders;
mod indexes;
mod invariant;
mod job_data;
mod load;
mod log_event;
mod log_view;
mod master_link;
mod membership;
mod open_ended;
mod order;
mod placement;
mod precedence;
mod preemption;
mod prefetch;
mod quota_usage;
mod report;
mod reservation;
mod review;
mod search;
mod sending;
mod snapshot;
mod watch;
mod worker_view;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use node::core::{Contacts, MasterAction, MasterLink, TimerTable};
use wire::credit::Credit;
use wire::{
    BootNonce, ChunkRange, ChunkSet, ClientKey, DecodeError, Duration, ErrorCode, FixedPart,
    Instant, JobId, Kind, MasterAddress, NodeId, PeerId, ToLoadBalancer, error_frame, refusal,
};

use data_table::DataTable;
use health::Health;
use indexes::Indexes;
use log_view::LogView;
use review::OverdueSearch;
use watch::LogWatch;
use worker_view::WorkerView;

pub use crate::config::Timings;
pub use reservation::KeptFor;

/// The identity of this load balancer, its masters, and its timings.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub node: NodeId,
    pub boot: BootNonce,
    pub name: String,
    /// Address of the load balancer's control socket.
    pub endpoint: String,
    pub public_key: ClientKey,
    pub pid: u32,
    /// The masters in the settings and the connections to them, in the order of the settings.
    pub masters: Vec<(PeerId, MasterAddress)>,
    /// The highest generation of the cluster that an earlier boot has seen.
    pub generation: u64,
    pub timings: Timings,
}

/// An input of the core.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// The first frame of a message. The sender's identity and its right to send this kind have
    /// been checked.
    Received { from: PeerId, frame: &'a [u8] },
    /// A connection has closed. Its id is never used again.
    PeerGone { peer: PeerId },
    /// The answer to `Action::Connect`: the id of the new connection, which may not be established
    /// yet.
    Connecting {
        peer: PeerId,
        address: &'a MasterAddress,
    },
    /// A deadline has passed, or the shell has delivered all pending messages.
    Tick,
}

/// An output of the core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Send a message.
    Send { to: PeerId, frame: Vec<u8> },
    /// Connect to a master. The answer is `Event::Connecting`.
    Connect { address: MasterAddress },
    /// Close the connection to a master.
    Disconnect { peer: PeerId },
    /// Admit exactly the keys in `contacts`, and save the contacts for the next start.
    Remember { contacts: Contacts },
    /// Write a line to the log of the process.
    Note(String),
}

impl From<MasterAction> for Action {
    fn from(action: MasterAction) -> Self {
        match action {
            MasterAction::Send { to, frame } => Self::Send { to, frame },
            MasterAction::Connect { address } => Self::Connect { address },
            MasterAction::Disconnect { peer } => Self::Disconnect { peer },
            MasterAction::Remember { contacts } => Self::Remember { contacts },
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    /// Send a heartbeat to the masters.
    Heartbeat,
    /// Resend the watch, which has not been answered yet.
    Watch,
    /// The earliest entry of `LoadBalancer::checks` is due.
    Check,
    /// The grace period has passed, or the leader has not answered the query that follows it.
    Grace,
    /// Workers have joined or left: review the waiting jobs.
    Review,
    /// Assign chunks. Every event that adds chunks or capacity sets this timer to now, so that a
    /// turn of the shell's loop dispatches once.
    Dispatch,
}

/// Time between repeated inventory requests, kills and proposed losses.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The size of the load balancer's state, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateSize {
    pub workers: usize,
    /// Jobs that have not ended.
    pub jobs: usize,
    /// Chunks that no worker holds.
    pub waiting: u64,
    /// Chunks held by workers.
    pub held: u64,
}

/// An epoch in which this load balancer is primary.
#[derive(Debug)]
struct OwnEpoch {
    number: u64,
    /// The time at which the view of the log reached the start of the epoch.
    since: Instant,
    grace_period: GracePeriod,
}

/// The wait for workers that may hold chunks from earlier epochs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum GracePeriod {
    /// Workers may still send their inventories.
    Running,
    /// The period has passed, and the leader was asked for its log index.
    QueryingIndex { request: u64 },
    /// The view of the log has to reach `index`.
    CatchingUp { index: u64 },
    /// All chunks that no worker is known to hold may be assigned.
    Over,
}

/// The state machine of a load balancer.
#[derive(Debug)]
pub struct LoadBalancer {
    config: CoreConfig,
    timers: TimerTable<Timer>,
    /// Number of the next request. Numbers are never reused within a boot.
    next_request: u64,
    masters: MasterLink,
    watch: LogWatch,
    log: LogView,
    workers: BTreeMap<NodeId, WorkerView>,
    /// The connection of each connected worker.
    peers: BTreeSet<(PeerId, NodeId)>,
    /// Workers that have a connection and are not silent.
    connected: BTreeSet<NodeId>,
    /// Workers that may hold chunks from earlier epochs that no inventory has listed yet.
    unknown: BTreeSet<NodeId>,
    /// Workers that may have a deferred report.
    deferring: BTreeSet<NodeId>,
    /// The time at which each worker is checked next.
    checks: BTreeSet<(Instant, NodeId)>,
    indexes: Indexes,
    health: Health,
    overdue: OverdueSearch,
    data: DataTable,
    /// See `LoadBalancer::steps`.
    steps: Cell<u64>,
    /// Set while this load balancer is primary.
    primary: Option<OwnEpoch>,
    /// Time of the current event.
    now: Instant,
    /// Actions caused by the current event.
    actions: Vec<Action>,
}

impl LoadBalancer {
    pub fn new(config: CoreConfig, now: Instant) -> Self {
        assert!(!config.masters.is_empty(), "a load balancer needs masters");

        let mut timers = TimerTable::default();
        for timer in [Timer::Heartbeat, Timer::Watch] {
            timers.set(timer, now);
        }

        let masters = master_link::link(&config, now);
        // Answers to the previous boot may still arrive, so its numbers must not be used again.
        let next_request = ((config.boot.0 ^ config.boot.0 >> 32) << 32) + 1;

        Self {
            config,
            timers,
            next_request,
            masters,
            watch: LogWatch::default(),
            log: LogView::default(),
            workers: BTreeMap::new(),
            peers: BTreeSet::new(),
            connected: BTreeSet::new(),
            unknown: BTreeSet::new(),
            deferring: BTreeSet::new(),
            checks: BTreeSet::new(),
            indexes: Indexes::default(),
            health: Health::default(),
            overdue: OverdueSearch::default(),
            data: DataTable::default(),
            steps: Cell::new(0),
            primary: None,
            now,
            actions: Vec::new(),
        }
    }

    /// Applies one event, and appends the resulting actions in order.
    pub fn step(&mut self, event: Event<'_>, now: Instant, actions: &mut Vec<Action>) {
        self.now = now;
        match event {
            Event::Received { from, frame } => self.on_frame(from, frame),
            Event::PeerGone { peer } => self.on_peer_gone(peer),
            Event::Connecting { peer, address } => {
                self.masters
                    .on_connecting(peer, address.clone(), &mut self.actions)
            }
            Event::Tick => {
                while let Some(timer) = self.timers.pop_due(now) {
                    self.on_timer(timer);
                }
                self.masters.tick(now, &mut self.actions);
            }
        }

        if self.masters.target() != self.watch.to {
            // The open watch may have gone to a master that is not the leader, so send it to the
            // new target.
            self.send_watch();
        }
        actions.append(&mut self.actions);
    }

    /// Returns the time at which `step` needs the next `Event::Tick`.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers
            .next_deadline()
            .into_iter()
            .chain(self.masters.next_deadline())
            .min()
    }

    /// The current epoch, if this load balancer is primary.
    pub fn epoch(&self) -> Option<u64> {
        self.primary.as_ref().map(|own| own.number)
    }

    /// Index of the last log entry in the view.
    pub fn index(&self) -> u64 {
        self.log.index
    }

    pub fn totals(&self) -> StateSize {
        let jobs = self.log.jobs.len();
        let workers = self.workers.len();
        let sum = |count: fn(&log_view::JobView) -> u64| self.log.jobs.values().map(count).sum();
        StateSize {
            workers,
            jobs,
            waiting: sum(|job| job.unheld.len()),
            held: sum(|job| job.held()),
        }
    }

    /// Chunks that count as held by any boot of the worker. For tests and the simulator.
    pub fn held_by(&self, worker: NodeId, job: JobId) -> ChunkSet {
        let held = self
            .workers
            .get(&worker)
            .into_iter()
            .flat_map(|view| view.all_held());
        held.filter_map(|held| held.job(job))
            .flat_map(|map| map.iter().map(|(range, _)| range))
            .collect()
    }

    /// The reservation on a worker, unless its job has since reached a quota. For tests and the
    /// simulator.
    pub fn kept_for(&self, worker: NodeId) -> Option<KeptFor> {
        let kept = self.indexes.reservations.on(worker)?;
        self.opening(self.workers.get(&worker)?, self.log.jobs.get(&kept.job)?)
            .map(|_| kept)
    }

    /// If workers are reserved for a gang of the job, returns when the last one has enough free
    /// resources, if that is known. For the simulator.
    pub fn gang_time(&self, job: JobId) -> Option<Option<Instant>> {
        self.indexes.reservations.gang_time(job)
    }

    /// True if part of a quota or pool that the job needs is reserved for another job. For the
    /// simulator.
    pub fn is_behind_kept_quota(&self, job: JobId) -> bool {
        let quota_usage = &self.indexes.order.quota_usage;
        self.log.jobs.get(&job).is_some_and(|view| {
            quota_usage.needs(view.claimant(None)).any(|need| {
                let mut kept =
                    quota_usage.kept_from(&need.quota, &view.shape, view.time_limit(), self.now);
                kept.any(|kept| kept.job != job)
            })
        })
    }

    /// The last credit of a worker, and the sequence number that it reflects. For the simulator.
    pub fn credit_of(&self, worker: NodeId) -> Option<(&Credit, u64)> {
        let view = self.workers.get(&worker)?;
        Some((view.credit.as_ref()?, view.acked))
    }

    /// Returns the total number of workers, kinds, shapes and jobs that searches have examined so
    /// far. For tests and benchmarks.
    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    fn count_step(&self) {
        self.steps.set(self.steps.get() + 1);
    }

    fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Heartbeat => self.send_heartbeat(),
            Timer::Watch => self.on_watch_timeout(),
            Timer::Check => self.check_workers(),
            Timer::Grace => self.check_grace_period(),
            Timer::Review => self.review_jobs(),
            Timer::Dispatch => self.dispatch(),
        }
    }

    fn on_frame(&mut self, from: PeerId, frame: &[u8]) {
        if !self.masters.screen(from, frame, &mut self.actions) {
            return;
        }

        let message = match ToLoadBalancer::decode(frame) {
            Ok(message) => message,
            Err(error) => {
                let refusal = refusal(self.config.node, frame, error);
                return self
                    .actions
                    .extend(refusal.map(|frame| Action::Send { to: from, frame }));
            }
        };

        let sender = message.header().sender();
        match message {
            ToLoadBalancer::WorkerStatus(status, body) => {
                self.on_worker_status(from, sender, &status, body)
            }
            ToLoadBalancer::Inventory(inventory, body) => {
                self.on_inventory(from, sender, &inventory, body)
            }
            ToLoadBalancer::RetractAnswer(answer, body) => {
                self.on_retract_answer(from, sender, &answer, body)
            }
            ToLoadBalancer::Killed(killed, _) => self.on_killed(from, sender, &killed),
            ToLoadBalancer::Error(error, detail) => self.on_error(from, sender, &error, detail),
            ToLoadBalancer::NodeWelcome(welcome, body) => {
                self.on_node_welcome(from, &welcome, body)
            }
            ToLoadBalancer::LeaderHeartbeat(heartbeat, body) => {
                self.on_leader_heartbeat(from, &heartbeat, body)
            }
            ToLoadBalancer::WatchBatch(batch, _) => self.on_watch_batch(from, frame, &batch),
            ToLoadBalancer::Answer(answer, _) => self.on_answer(from, &answer),
            ToLoadBalancer::ExplainJob(request, _) => self.on_explain_job(from, &request),
            // This confirms a `lost` request. Its effects arrive as events through the watch.
            ToLoadBalancer::Committed(..) => {}
        }
    }

    fn send(&mut self, to: PeerId, message: &impl FixedPart, body: &[u8]) {
        self.actions.push(Action::Send {
            to,
            frame: message.frame(self.config.node, body),
        });
    }

    fn note(&mut self, line: String) {
        self.actions.push(Action::Note(line));
    }

    fn note_malformed(&mut self, error: &DecodeError) {
        self.note(format!("malformed log events from a master: {error}"));
    }

    fn refuse(&mut self, to: PeerId, kind: Kind, code: ErrorCode, detail: &str) {
        let frame = error_frame(self.config.node, code, Some(kind), 0, JobId::NIL, detail);
        self.actions.push(Action::Send { to, frame });
    }

    fn number_request(&mut self) -> u64 {
        let request = self.next_request;
        self.next_request += 1;
        request
    }

    fn dispatch_soon(&mut self) {
        if self.primary.is_some() {
            self.timers.set_earlier(Timer::Dispatch, self.now);
        }
    }

    /// The view of a worker whose boot has been registered.
    fn worker(&mut self, node: NodeId) -> &mut WorkerView {
        self.workers
            .get_mut(&node)
            .expect("the worker is registered")
    }

    /// Handles ranges that a worker no longer holds: the pending chunks that no other worker holds
    /// become available again.
    fn release(&mut self, job: JobId, ranges: &[ChunkRange]) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        for range in ranges {
            let mut free = ChunkSet::new();
            free.insert(*range);
            let holders = view
                .holders
                .of(*range)
                .into_iter()
                .filter_map(|node| self.workers.get(&node));
            for held in holders.flat_map(|worker| worker.all_held()) {
                for (piece, _) in held.pieces(job, *range) {
                    free.remove(piece);
                }
            }

            for range in free.ranges() {
                view.holders.remove(range);
                for pending in view.pending.ranges_in(range) {
                    view.unheld.insert(pending);
                }
            }
        }
        self.touch_job(job);
    }

    /// The workers whose current boot holds chunks of the job.
    fn holders_of(&self, job: JobId) -> Vec<NodeId> {
        let nodes = self
            .log
            .jobs
            .get(&job)
            .map(|view| view.holders.of(ChunkRange::new(0, view.chunk_count)));
        let holds = |node: &NodeId| {
            self.workers
                .get(node)
                .is_some_and(|worker| worker.held.job(job).is_some())
        };
        nodes.into_iter().flatten().filter(holds).collect()
    }
}
