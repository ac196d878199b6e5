//! This load balancer's view of one worker: the chunks it holds, unanswered commands, and its
//! credit.
//!
//! A view may be stale. A range counts as held from the moment it is sent until the log shows that
//! its chunks ended or that the worker lost them, or until a newer inventory does not list it. A
//! report of credit does not release any range.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use job::{WorkerFacts, WorkerKind};
use node::core::range_map::RangeMap;
use wire::credit::{ChunkNeed, Credit};
use wire::file_systems::Machine;
use wire::record::ChunkItem;
use wire::{
    AccountId, BootNonce, ChunkRange, Duration, Instant, Inventory, JobId, NodeId, PeerId,
    Resources, RetractAnswer,
};

use super::capacity_index::ListedCapacity;
use super::failure_window::FailureWindow;
use super::load::{Freeing, JobLoad, LoadCapacity, SentRange, WorkerLoad};
use super::log_view::{JobRefusal, JobView, LogView};

/// Maximum number of unanswered commands per worker. At this limit, the worker gets no new
/// commands.
pub const UNANSWERED_MAX: usize = 64;
const _: () = assert!(UNANSWERED_MAX <= wire::credit::REFUSED_MAX);
/// Maximum number of unanswered kills per worker. Further ones are dropped; the next inventory
/// shows which chunks still have to be killed.
pub const KILLS_MAX: usize = 4096;

/// The reason why a range counts as held.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Claim {
    /// The worker reported the range.
    Reported,
    /// The range was assigned with this sequence number of the current epoch.
    Assigned { sequence: u64 },
}

/// State of a held range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldState {
    pub claim: Claim,
    pub attempt: u32,
    /// True if the worker reported that the chunks are running or have ended, so they cannot be
    /// retracted.
    pub is_started: bool,
}

/// Ranges that one boot of a worker holds.
#[derive(Clone, Debug, Default)]
pub struct HeldChunks {
    jobs: BTreeMap<JobId, RangeMap<HeldState>>,
    count: u64,
}

impl HeldChunks {
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Number of held chunks.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn job(&self, job: JobId) -> Option<&RangeMap<HeldState>> {
        self.jobs.get(&job)
    }

    pub fn jobs(&self) -> impl Iterator<Item = (JobId, &RangeMap<HeldState>)> {
        self.jobs.iter().map(|(job, map)| (*job, map))
    }

    /// All held ranges, by job.
    pub fn ranges(&self) -> impl Iterator<Item = (JobId, ChunkRange, HeldState)> {
        self.jobs()
            .flat_map(|(job, map)| map.iter().map(move |(range, state)| (job, range, state)))
    }

    /// The held parts of `range`.
    pub fn pieces(
        &self,
        job: JobId,
        range: ChunkRange,
    ) -> impl Iterator<Item = (ChunkRange, HeldState)> + '_ {
        self.jobs
            .get(&job)
            .into_iter()
            .flat_map(move |map| map.pieces(range))
    }

    pub fn set(&mut self, job: JobId, range: ChunkRange, state: HeldState) {
        self.remove(job, range);
        self.jobs.entry(job).or_default().insert(range, state);
        self.count += u64::from(range.count);
    }

    /// Removes `range` and returns the parts that were held.
    pub fn remove(&mut self, job: JobId, range: ChunkRange) -> Vec<(ChunkRange, HeldState)> {
        let Some(map) = self.jobs.get_mut(&job) else {
            return Vec::new();
        };
        let removed = map.remove(range);
        if map.is_empty() {
            self.jobs.remove(&job);
        }
        self.count -= removed
            .iter()
            .map(|(piece, _)| u64::from(piece.count))
            .sum::<u64>();
        removed
    }

    /// Removes the held parts of `range` up to `attempt_max`, and returns them.
    pub fn remove_attempts(
        &mut self,
        job: JobId,
        range: ChunkRange,
        attempt_max: u32,
    ) -> Vec<ChunkRange> {
        let old = self
            .pieces(job, range)
            .filter(|(_, state)| state.attempt <= attempt_max);
        let old: Vec<ChunkRange> = old.map(|(piece, _)| piece).collect();
        for piece in &old {
            self.remove(job, *piece);
        }
        old
    }

    /// Removes all chunks of a job. Returns false if there were none.
    pub fn remove_job(&mut self, job: JobId) -> bool {
        let Some(map) = self.jobs.remove(&job) else {
            return false;
        };
        self.count -= map
            .iter()
            .map(|(range, _)| u64::from(range.count))
            .sum::<u64>();
        true
    }

    /// Marks held chunks as started. Chunks that were assigned again since this attempt stay as
    /// they are.
    pub fn mark_started(&mut self, job: JobId, range: ChunkRange, attempt: u32) {
        let Some(map) = self.jobs.get_mut(&job) else {
            return;
        };
        for (piece, state) in map.pieces(range).collect::<Vec<_>>() {
            map.insert(
                piece,
                HeldState {
                    is_started: state.is_started || state.attempt <= attempt,
                    ..state
                },
            );
        }
    }

    /// Turns all assigned ranges into reported ones: sequence numbers have no meaning after their
    /// epoch.
    pub fn forget_sequences(&mut self) {
        for map in self.jobs.values_mut() {
            for (range, state) in map.iter().collect::<Vec<_>>() {
                map.insert(
                    range,
                    HeldState {
                        claim: Claim::Reported,
                        ..state
                    },
                );
            }
        }
    }
}

/// A command that was sent with a sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NumberedCommand {
    Assign(SentRange),
    Retract {
        job: JobId,
        range: ChunkRange,
    },
    /// Sets the time limit of running chunks.
    Limit {
        job: JobId,
    },
}

/// A credit that has arrived.
#[derive(Clone, Debug)]
pub struct NumberedCredit {
    /// See `CreditReport::number`.
    pub number: u64,
    /// The credit; `None` if it equals the credit that the view already has.
    pub credit: Option<Credit>,
}

/// A message that lists chunks, and that is ahead of our view of the log.
#[derive(Clone, Debug)]
pub struct DeferredList<T> {
    pub fixed: T,
    pub credit: NumberedCredit,
    pub items: Vec<ChunkItem>,
}

/// Classifies the time since a worker's last message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Silence {
    #[default]
    No,
    /// The worker has been silent long enough to get no new chunks.
    Quiet,
    /// The grace period has passed.
    Lost,
}

/// A retract whose `retract_answer` has not arrived yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnansweredRetract {
    pub sequence: u64,
    pub job: JobId,
    pub range: ChunkRange,
}

/// A kill whose answer has not arrived yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnansweredKill {
    pub job: JobId,
    pub range: ChunkRange,
    /// The log index by which the chunks had ended.
    pub index: u64,
    /// Commands up to this sequence number may still assign the range, so an answer counts only
    /// after they are processed.
    pub after: u64,
    pub resend_at: Instant,
}

/// The load balancer's view of one worker.
#[derive(Clone, Debug, Default)]
pub struct WorkerView {
    pub node: NodeId,
    /// The worker's connection, if it has one.
    pub peer: Option<PeerId>,
    pub boot: BootNonce,
    /// The newest boot whose registration is in our view of the log.
    pub registered: BootNonce,
    /// The name with which the worker registered.
    pub name: String,
    pub kind: Rc<WorkerKind>,
    pub machine: Machine,
    /// True if an operator is draining or restarting the worker.
    pub is_draining: bool,
    /// True while the worker's disk is almost full, or the worker is unhealthy.
    pub is_unfit: bool,
    /// See `WorkerStatus::is_leaderless`.
    pub is_leaderless: bool,
    /// Time of the last message, or of registration if there was none.
    pub last_received: Instant,
    pub silence: Silence,
    /// The epoch of the last applied inventory; 0 = this boot has sent none in our epoch.
    pub inventory_epoch: u64,
    /// The next sequence number.
    pub next: u64,
    /// The highest sequence number that the worker has processed.
    pub acked: u64,
    /// The commands with the numbers `acked + 1 .. next`.
    pub unanswered: BTreeMap<u64, NumberedCommand>,
    /// The worker's credit after it had processed `acked`; `None` until its first inventory of our
    /// epoch.
    pub credit: Option<Credit>,
    pub credit_number: u64,
    /// Derived from `credit` and `unanswered`, like `freeings`.
    pub load: WorkerLoad,
    pub freeings: Vec<Freeing>,
    /// Each account's consecutive failures on this boot of the worker.
    pub windows: BTreeMap<AccountId, FailureWindow>,
    /// The worker's entry in the index, while it may get chunks.
    pub listed: Option<ListedCapacity>,
    /// The worker's entry in `LoadBalancer::checks`.
    pub check_at: Option<Instant>,
    /// True if the worker may have unstarted chunks that should not start there.
    pub may_hold_unwanted: bool,
    /// True if the worker may hold chunks at an outdated attempt.
    pub may_hold_outdated: bool,
    pub held: HeldChunks,
    /// Chunks of the worker's earlier boots, until the log shows that they are lost.
    pub former: BTreeMap<BootNonce, HeldChunks>,
    pub retract: Option<UnansweredRetract>,
    /// Earliest time of the next retract. Set when a retract returns no chunks.
    pub retract_not_before: Instant,
    /// Unanswered kills, by request number.
    pub kills: BTreeMap<u64, UnansweredKill>,
    /// Jobs whose body was sent to this boot, each with the sequence number of the request that
    /// carries the body.
    pub bodies: BTreeMap<JobId, u64>,
    /// If set, a new inventory is needed, which must reflect all commands up to this sequence
    /// number.
    pub inventory_wanted: Option<u64>,
    pub next_inventory_request_at: Instant,
    /// An inventory that is ahead of our view of the log.
    pub deferred_inventory: Option<DeferredList<Inventory>>,
    /// A retract answer that is ahead of our view of the log.
    pub deferred_retract_answer: Option<DeferredList<RetractAnswer>>,
    /// The time at which unanswered commands are sent again.
    pub resend_at: Option<Instant>,
    /// Current wait before a resend. It doubles with each resend.
    pub resend_wait: Duration,
    /// Boots that were stopped, and whose chunks are not all recorded as lost yet.
    pub stopped: BTreeSet<BootNonce>,
    /// Earliest time at which the leader is next asked to record the worker as lost.
    pub next_loss_at: Instant,
    /// Number of chunks whose loss was last proposed during this silence.
    pub proposed_loss: u64,
}

impl WorkerView {
    pub fn new(node: NodeId, now: Instant, resend_wait: Duration) -> Self {
        Self {
            node,
            last_received: now,
            next: 1,
            resend_wait,
            ..Self::default()
        }
    }

    /// True if the worker gets no new chunks, and its unstarted chunks are reassigned.
    pub fn is_leaving(&self) -> bool {
        self.is_draining || self.is_unfit
    }

    pub fn is_listed_without_gpus(&self) -> bool {
        self.listed.is_some() && self.kind.total.gpus_milli == 0
    }

    pub fn has_stopped(&self) -> bool {
        self.stopped.contains(&self.boot)
    }

    pub fn ends_at(&self) -> Option<Instant> {
        self.credit.as_ref()?.ends_at
    }

    /// The worker's resources, without those that other programs keep from a chunk with this need.
    /// Waiting for chunks to end cannot free more.
    pub fn total_for(&self, need: &ChunkNeed) -> Resources {
        let mut total = self.kind.total.clone();
        if let Some(Credit { occupied, .. }) = &self.credit {
            total.gpus_milli = total.gpus_milli.saturating_sub(occupied.gpus_milli);
            if need.is_memory_reserved {
                total.memory = total.memory.saturating_sub(occupied.memory);
            }
        }
        total
    }

    /// The name to show to people.
    pub fn full_name(&self) -> String {
        wire::NodeName::new(self.kind.account, &self.name).to_string()
    }

    pub fn facts(&self, now: Instant) -> WorkerFacts<'_> {
        let time_left = self.ends_at().map(|end| end.since(now));
        WorkerFacts {
            node: self.node,
            name: &self.name,
            kind: &self.kind,
            machine: &self.machine,
            time_left,
        }
    }

    /// Returns the held chunks of all of the worker's boots.
    pub fn all_held(&self) -> impl Iterator<Item = &HeldChunks> {
        std::iter::once(&self.held).chain(self.former.values())
    }

    /// True if the worker may run the job: it serves the job's owner, or the job was placed on it.
    /// The account that it serves is taken only from its registration.
    pub fn serves(&self, job: &JobView) -> bool {
        let is_allowed = match &job.shape.placement {
            Some(nodes) => nodes.contains(&self.node),
            None => self
                .kind
                .account
                .is_none_or(|only| only == job.owner.account),
        };
        self.registered != BootNonce::NONE && is_allowed
    }

    /// This boot's report that it cannot run the job, if there is one.
    pub fn refusal_of(&self, job: &JobView) -> Option<JobRefusal> {
        let refusal = job.refusals.get(&self.node)?;
        (refusal.boot == self.boot).then_some(*refusal)
    }

    /// Returns the account's failure window, if the worker is failing for that account.
    pub fn failing_for(&self, account: AccountId) -> Option<&FailureWindow> {
        self.windows.get(&account).filter(|it| it.is_failing())
    }

    /// The assignments that the worker has not acknowledged yet.
    pub fn unanswered_ranges(&self) -> impl Iterator<Item = &SentRange> {
        self.unanswered
            .values()
            .filter_map(|command| match command {
                NumberedCommand::Assign(sent) => Some(sent),
                NumberedCommand::Retract { .. } | NumberedCommand::Limit { .. } => None,
            })
    }

    /// Computes the load of the worker, whose last credit is `credit`.
    pub fn compute_load(&self, credit: &Credit, log: &LogView) -> WorkerLoad {
        let mut load = WorkerLoad {
            capacity: LoadCapacity {
                idle: credit.capacity.clone(),
                if_preempted: credit.capacity_if_preempted.clone(),
            },
            capacity_beside_services: None,
            chunks: credit.chunks.into(),
            jobs: BTreeMap::new(),
        };

        for job in &credit.jobs {
            // A worker cannot charge an account for a job that it does not serve. A job that has
            // ended stays charged until its programs have ended too. If the worker was lost in the
            // meantime, only an unanswered assignment still knows that job.
            let (account, is_preemptible) =
                match (self.load.jobs.get(&job.job), log.jobs.get(&job.job)) {
                    (Some(known), _) => (known.account, known.is_preemptible),
                    (None, Some(view)) if self.serves(view) => {
                        (view.owner.account, view.is_preemptible())
                    }
                    (None, _) => match self.unanswered_ranges().find(|it| it.job == job.job) {
                        Some(sent) => (sent.need.account, sent.need.is_preemptible),
                        None => continue,
                    },
                };
            let are_ends_known = job.ends_at.len() >= job.holding as usize;
            let of_job = JobLoad {
                account,
                holding: job.holding,
                prefetched: job.prefetched.into(),
                held: job.held.clone(),
                ends_at: job.ends_at.iter().copied().max().filter(|_| are_ends_known),
                is_preemptible,
                backfilled: job.backfilled,
                has_succeeded: job.has_succeeded,
                ..JobLoad::default()
            };
            load.jobs.insert(job.job, of_job);
        }
        for sent in self.unanswered_ranges() {
            load.add(sent);
        }

        let bound = Resources {
            named: log.quotas.pools.clone(),
            ..self.kind.total
        };
        for job in load.jobs.values_mut() {
            job.held.limit_to(&bound);
        }

        for (job, view) in log.services_on(self.node, &self.kind) {
            if load.jobs.get(&job).is_none_or(|of_job| of_job.holding == 0) {
                let capacity = load
                    .capacity_beside_services
                    .get_or_insert_with(|| load.capacity.clone());
                capacity.take(&view.need_on(&self.kind), 1);
            }
        }
        load
    }

    /// The load of a worker that has sent no credit in this epoch. Its leased chunks may still run
    /// for a long time, so they keep their part of quotas and pools.
    pub fn leased_load(&self, log: &LogView) -> WorkerLoad {
        let mut load = WorkerLoad::default();
        for (job, chunks) in self.held.jobs() {
            let Some(view) = log.jobs.get(&job).filter(|view| view.is_leased) else {
                continue;
            };

            let holding: u32 = chunks.iter().map(|(range, _)| range.count).sum();
            let mut held = Resources::default();
            held.add(&view.need_on(&self.kind).resources, holding.into());
            held.named
                .retain(|name, _| log.quotas.pools.contains_key(name));

            let of_job = JobLoad {
                account: view.owner.account,
                holding,
                held,
                is_preemptible: view.is_preemptible(),
                ..JobLoad::default()
            };
            load.jobs.insert(job, of_job);
        }
        load
    }

    /// Records a command as unanswered, and returns its sequence number.
    pub fn number(&mut self, command: NumberedCommand) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.unanswered.insert(sequence, command);
        sequence
    }

    /// Records that the worker has processed all commands up to `seen`, with its credit at that
    /// point. Ignores outdated reports, and numbers that were never used. Returns false if nothing
    /// has changed.
    pub fn acknowledge(&mut self, seen: u64, report: NumberedCredit) -> bool {
        let is_outdated = seen < self.acked || report.number < self.credit_number;
        let is_new = report.number > self.credit_number || self.credit.is_none();
        if is_outdated
            || seen >= self.next
            || is_new && report.credit.is_none()
            || !is_new && seen == self.acked
        {
            return false;
        }

        let credits = self.credit.as_ref().zip(report.credit.as_ref());
        let is_news =
            self.acked < seen || !credits.is_some_and(|(old, new)| has_only_aged(old, new));

        self.unanswered = self.unanswered.split_off(&(seen + 1));
        self.acked = seen;
        if is_new {
            self.credit = report.credit;
            self.credit_number = report.number;
        }
        is_news
    }

    /// Clears everything that belongs to one epoch: sequence numbers, credit, retracts and
    /// inventories.
    pub fn reset_epoch(&mut self, resend_wait: Duration) {
        let acked = self.acked;
        self.bodies.retain(|_, sequence| *sequence <= acked);
        for sequence in self.bodies.values_mut() {
            *sequence = 0;
        }
        self.inventory_epoch = 0;
        self.next = 1;
        self.acked = 0;
        self.unanswered.clear();
        self.credit = None;
        self.credit_number = 0;
        self.retract = None;
        self.inventory_wanted = None;
        self.deferred_inventory = None;
        self.deferred_retract_answer = None;
        self.resend_at = None;
        self.resend_wait = resend_wait;
    }
}

/// True if the new credit differs only in having more `open_ended` runs. That frees no resources,
/// and the reservations that depend on these runs are renewed periodically anyway.
fn has_only_aged(old: &Credit, new: &Credit) -> bool {
    let mut pairs = old.jobs.iter().zip(&new.jobs);
    if !pairs.any(|(old, new)| old.open_ended.len() < new.open_ended.len()) {
        return false;
    }

    let mut aged = old.clone();
    for (job, new) in aged.jobs.iter_mut().zip(&new.jobs) {
        job.open_ended.clone_from(&new.open_ended);
    }
    aged == *new
}
