//! The masters' log, as far as this load balancer has read it.
//!
//! The log is authoritative: it records which chunks have not ended, their current attempts, and
//! which load balancer is primary. Reports of workers are checked against it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use job::{JobShape, WorkerKind};
use node::core::range_map::{RangeMap, complement};
use wire::credit::ChunkNeed;
use wire::job::{JobBody, JobControl, JobPayment};
use wire::owner::{JobOwner, UserRefusal};
use wire::quota::Quotas;
use wire::resources::WHOLE;
use wire::{
    AccountId, BootNonce, ChunkRange, ChunkSet, DecodeError, Duration, Instant, JobId, Message,
    NodeId,
};

use super::failure_window::Verdict;
use super::holders::ChunkHolders;
use super::job_data::JobData;
use super::order::{Turn, WaitingJob};
use super::quota_usage::Claimant;

/// Maximum number of ranges that are examined to find chunks that have not failed on a worker.
const UNTRIED_LOOKS_MAX: usize = 64;

/// The last workers on which a chunk has failed or was lost, the latest first.
type FailedOn = [Option<NodeId>; 3];

/// The log up to `index`.
#[derive(Debug, Default)]
pub struct LogView {
    /// Index of the last entry in this view.
    pub index: u64,
    /// Jobs that have not ended.
    pub jobs: BTreeMap<JobId, JobView>,
    /// Times at which chunks of a job may start again after a failure.
    pub delays: BTreeSet<(Instant, JobId)>,
    /// The current primary.
    pub grant: Option<KnownEpoch>,
    pub quotas: Quotas,
    /// For each node, the reserved containers and the exclusive jobs that are placed on it.
    pub claims: BTreeMap<NodeId, BTreeSet<JobId>>,
}

impl LogView {
    fn claims_on(&self, node: NodeId) -> impl Iterator<Item = (JobId, &JobView)> {
        self.claims
            .get(&node)
            .into_iter()
            .flatten()
            .map(|job| (*job, &self.jobs[job]))
    }

    /// The reserved containers that are placed on a worker, and that it can run.
    pub fn services_on<'a>(
        &'a self,
        node: NodeId,
        kind: &'a WorkerKind,
    ) -> impl Iterator<Item = (JobId, &'a JobView)> {
        let fits = move |view: &JobView| {
            kind.runs_containers && kind.total.covers(&view.shape.resources())
        };
        self.claims_on(node)
            .filter(move |(_, view)| view.is_service && fits(view))
    }

    /// False if the node is rented to an exclusive job, unless jobs of this shape are placed on
    /// this node only.
    pub fn admits(&self, node: NodeId, shape: &JobShape) -> bool {
        let is_for_it = shape
            .placement
            .as_ref()
            .is_some_and(|nodes| nodes.len() == 1)
            && shape.admitted.is_empty();
        is_for_it || !self.claims_on(node).any(|(_, view)| view.is_exclusive)
    }
}

/// The log entry that made a boot of a load balancer the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownEpoch {
    pub load_balancer: NodeId,
    pub boot: BootNonce,
    pub epoch: u64,
}

/// The workers on which a job fits soonest, best first.
#[derive(Debug, Default)]
pub struct Shortlist {
    pub nodes: Vec<NodeId>,
    /// The time at which the search for the workers is repeated.
    pub search_at: Instant,
}

impl Shortlist {
    /// Makes `node` the best worker, and keeps at most `count_max` workers.
    pub fn put_first(&mut self, node: NodeId, count_max: usize) {
        self.nodes.retain(|other| *other != node);
        self.nodes.insert(0, node);
        self.nodes.truncate(count_max);
    }
}

/// A worker's report that it cannot run a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobRefusal {
    /// The boot that reported the refusal. The next boot may have another release or other
    /// settings.
    pub boot: wire::BootNonce,
    /// The reason why the worker cannot run as the job's user; `None` if the worker cannot decode
    /// the job.
    pub user: Option<UserRefusal>,
}

/// The data that dispatch needs about a job that has not ended.
#[derive(Debug)]
pub struct JobView {
    pub id: JobId,
    pub number: u64,
    pub owner: JobOwner,
    /// The `submit_job` message. Its body is forwarded to workers.
    frame: Box<[u8]>,
    body_start: usize,
    pub program_length: u64,
    pub num_input_files: u64,
    pub chunk_count: u32,
    /// The job's shape, which uses the memory requirement from `control`.
    pub shape: Rc<JobShape>,
    pub control: JobControl,
    /// True if the nodes on which the job is placed start no other job while it is live.
    pub is_exclusive: bool,
    /// The fund that pays for the job.
    pub payment: Option<JobPayment>,
    /// True for a reserved container, whose nodes keep resources free for it.
    pub is_service: bool,
    /// See `job::is_leased`.
    pub is_leased: bool,
    /// The time limit in the spec that workers have, in milliseconds; `None` = no limit.
    pub submitted_time_limit_ms: Option<u64>,
    /// Chunks that have not ended and are only waiting for a worker.
    pub pending: ChunkSet,
    /// Pending chunks that no worker is known to hold.
    pub unheld: ChunkSet,
    /// Chunks that wait after a failure, by the time at which they may start. They are not pending.
    delayed: BTreeMap<Instant, ChunkSet>,
    /// The current attempt of each chunk that is past its first attempt.
    pub attempts: RangeMap<u32>,
    /// The epoch of this load balancer in which the job was accepted; 0 = it was accepted before we
    /// became primary.
    pub accepted_in_epoch: u64,
    pub holders: ChunkHolders,
    /// The last attempt of each chunk whose gang the log has started.
    pub started_gangs: RangeMap<u32>,
    pub data: JobData,
    /// The workers that may have the job in their `bodies`.
    pub has_body: BTreeSet<NodeId>,
    failed_on: RangeMap<FailedOn>,
    /// Numbers of the job's chunks that hold resources and that are prefetched, over all workers.
    pub holding: u64,
    pub prefetched: u64,
    /// See `JobCredit::backfilled`.
    pub backfilled: u64,
    pub verdict: Verdict,
    pub turn: Turn,
    /// The time since which the job has been waiting in the order without holding any resources.
    pub waiting_since: Option<Instant>,
    /// See `review.rs`.
    pub is_overdue: bool,
    /// A worker without GPUs that fits the job. While there is one, the job's shape spares GPUs.
    pub plain_worker: Option<NodeId>,
    /// The workers that cannot run the job.
    pub refusals: BTreeMap<NodeId, JobRefusal>,
    pub shortlist: Shortlist,
    /// The job's entry in the order, while it is waiting.
    pub listed: Option<WaitingJob>,
}

impl JobView {
    /// Returns the project or researcher whose fund pays for the job.
    pub fn funded(&self) -> Option<AccountId> {
        self.payment.map(|payment| payment.researcher)
    }

    /// The fund that buys the time of a worker of this kind for the job. `None` if such a worker
    /// serves the job's owner anyway.
    pub fn buyer_on(&self, kind: &WorkerKind) -> Option<JobPayment> {
        let is_sold = kind.account.is_some_and(|it| it != self.owner.account);
        self.payment.filter(|_| is_sold)
    }

    /// Creates the view of a new job from the `submit_job` in `frame`.
    pub fn new(
        number: u64,
        owner: JobOwner,
        frame: &[u8],
    ) -> Result<(JobId, JobView), DecodeError> {
        let Ok(Message::SubmitJob(fixed, body)) = Message::decode(frame) else {
            return Err(DecodeError::Body {
                what: "a job in the log is not a submit_job",
            });
        };

        let program_length = fixed.program_length;
        let num_input_files = fixed.num_input_files;
        let decoded = JobBody::decode(body, program_length, num_input_files)?;
        let (spec, additions) = decoded.read()?;
        let chunk_count = fixed.chunk_count;
        // With dependencies, the masters release chunks later.
        let pending = ChunkSet::full(if spec.start.after.is_empty() {
            chunk_count
        } else {
            0
        });

        let mut shape = JobShape::of(&spec);
        shape.set_owner(&owner, job::has_host_options(&spec));

        let view = JobView {
            id: fixed.job_uuid,
            number,
            owner: owner.of_job(job::has_host_options(&spec)),
            body_start: frame.len() - body.len(),
            frame: frame.into(),
            program_length,
            num_input_files,
            chunk_count,
            shape: Rc::new(shape),
            control: spec.control(),
            is_exclusive: false,
            payment: spec.payment,
            is_service: additions.service.is_some(),
            is_leased: job::is_leased(&spec, &additions),
            submitted_time_limit_ms: spec.limits.time_limit_ms,
            unheld: pending.clone(),
            delayed: BTreeMap::new(),
            pending,
            attempts: RangeMap::default(),
            accepted_in_epoch: 0,
            holders: ChunkHolders::default(),
            started_gangs: RangeMap::default(),
            data: JobData::of(fixed.job_uuid, chunk_count, &spec, decoded.inputs),
            has_body: BTreeSet::new(),
            failed_on: RangeMap::default(),
            holding: 0,
            prefetched: 0,
            backfilled: 0,
            verdict: Verdict::default(),
            turn: Turn::of(number),
            waiting_since: None,
            is_overdue: false,
            plain_worker: None,
            refusals: BTreeMap::new(),
            shortlist: Shortlist::default(),
            listed: None,
        };
        Ok((fixed.job_uuid, view))
    }

    /// The job body, as `worker_request` carries it.
    pub fn body(&self) -> &[u8] {
        &self.frame[self.body_start..]
    }

    /// The time limit to send in `worker_request`, in milliseconds.
    pub fn time_limit_ms(&self) -> u64 {
        self.control.time_limit_ms.unwrap_or(u64::MAX)
    }

    pub fn time_limit(&self) -> Option<Duration> {
        self.control.time_limit_ms.map(Duration::from_millis)
    }

    /// Returns the time by which a chunk that starts at `start` has ended, or `None` if the chunk
    /// has no time limit.
    pub fn end_after(&self, start: Instant) -> Option<Instant> {
        self.time_limit()
            .map(|limit| start + limit + self.shape.grace)
    }

    pub fn need_on(&self, kind: &WorkerKind) -> ChunkNeed {
        self.shape.need_on(kind, self.owner.account)
    }

    /// Describes a chunk of the job on a worker of this kind, for counting against quotas and
    /// pools.
    pub fn claimant<'a>(&'a self, kind: Option<&'a WorkerKind>) -> Claimant<'a> {
        Claimant {
            account: self.owner.account,
            shape: &self.shape,
            kind,
        }
    }

    pub fn is_preemptible(&self) -> bool {
        self.shape.requirements.is_preemptible
    }

    /// False if the job may always use the resources that are set aside for free GPUs, regardless
    /// of which workers exist.
    pub fn may_spare_gpus(&self) -> bool {
        self.shape.requirements.gpus_milli == 0
            && !self.is_preemptible()
            && !self.is_service
            && !self.shape.is_self_test()
    }

    /// True if a chunk fits on a worker of this kind alongside the resources that are set aside for
    /// all its GPUs.
    pub fn fits_beside_gpus(&self, kind: &WorkerKind) -> bool {
        let mut need = self.need_on(kind).resources;
        need.add(&kind.kept_per_gpu, kind.total.gpus_milli / WHOLE);
        kind.total.covers(&need)
    }

    /// False if a reservation on a worker of this kind would keep GPUs idle for a job that fits
    /// elsewhere.
    pub fn may_reserve(&self, kind: &WorkerKind) -> bool {
        !self.shape.spares_gpus || kind.total.gpus_milli == 0
    }

    pub fn set_plain_worker(&mut self, node: Option<NodeId>) {
        self.plain_worker = node;
        if self.shape.spares_gpus != node.is_some() {
            Rc::make_mut(&mut self.shape).spares_gpus = node.is_some();
        }
    }

    pub fn set_control(&mut self, control: JobControl) {
        if self.shape.memory != control.memory || self.control.is_local != control.is_local {
            Rc::make_mut(&mut self.shape).set_control(&control);
        }
        self.control = control;
    }

    pub fn place(&mut self, nodes: &[NodeId], is_exclusive: bool, admitted: &[(NodeId, u64)]) {
        let shape = Rc::make_mut(&mut self.shape);
        shape.placement = Some(nodes.iter().copied().collect());
        shape.admitted = admitted.iter().copied().collect();
        self.is_exclusive = is_exclusive;
    }

    /// The nodes that set resources aside for this job. See `LogView::claims`.
    pub fn claimed_nodes(&self) -> Vec<NodeId> {
        self.shape
            .placement
            .iter()
            .flatten()
            .copied()
            .filter(|_| self.is_exclusive || self.is_service)
            .collect()
    }

    /// The pending parts of `range`, each with its current attempt, in any order.
    pub fn pending_by_attempt(&self, range: ChunkRange) -> impl Iterator<Item = (ChunkRange, u32)> {
        self.pending.ranges_in(range).flat_map(move |run| {
            let first_attempts = self.attempts.gaps(run).into_iter().map(|gap| (gap, 1));
            self.attempts.pieces(run).chain(first_attempts)
        })
    }

    /// True if the job is on hold or has not reached its start time. Unrelated to chunks that
    /// workers hold.
    pub fn is_on_hold(&self) -> bool {
        self.control.is_held || self.control.begin_at.is_some()
    }

    /// Delays the retry of the failed chunks in `range` until the given time.
    pub fn delay(&mut self, range: ChunkRange, until: Instant) {
        let free = self.block(range);
        self.delayed.entry(until).or_default().union_with(&free);
    }

    /// Blocks the unheld chunks in `range` from starting until they are released, and returns them.
    pub fn block(&mut self, range: ChunkRange) -> ChunkSet {
        let free: ChunkSet = self.unheld.ranges_in(range).collect();
        for range in free.ranges() {
            self.pending.remove(range);
            self.unheld.remove(range);
        }
        free
    }

    /// Releases the chunks whose retry delay has passed.
    pub fn end_delays(&mut self, now: Instant) {
        while let Some(due) = self.delayed.first_entry().filter(|due| *due.key() <= now) {
            for range in due.remove().ranges() {
                self.release(range);
            }
        }
    }

    /// Makes the chunks in `range` pending, because their dependencies are met or their retry delay
    /// has passed.
    pub fn release(&mut self, range: ChunkRange) {
        // A chunk that a worker held at the time of the block is still pending.
        let pending: Vec<ChunkRange> = self.pending.ranges_in(range).collect();
        for range in complement(range, pending) {
            self.pending.insert(range);
            self.unheld.insert(range);
        }
    }

    /// Number of chunks that workers hold.
    pub fn held(&self) -> u64 {
        self.pending.len() - self.unheld.len()
    }

    /// True if the gang of the chunk's current attempt has started, so that only a log entry can
    /// end the attempt.
    pub fn has_started_gang(&self, chunk: u32) -> bool {
        let (attempt, _) = self.attempts.run_at(chunk);
        let (started, _) = self.started_gangs.run_at(chunk);
        started == attempt.or(Some(1))
    }

    /// Like `holding`, but the members of a chunk count as one.
    pub fn holding_chunks(&self) -> u64 {
        self.holding.div_ceil(self.shape.width())
    }

    /// Number of chunks that may be assigned now.
    pub fn allowance(&self) -> u64 {
        let unheld = self.unheld.len();
        if self.is_on_hold() {
            return 0;
        }
        match self.control.running_max {
            None => unheld,
            // A canceled run no longer counts as held, but keeps its resources until it has ended.
            Some(max) => {
                unheld.min(u64::from(max).saturating_sub(self.held().max(self.holding_chunks())))
            }
        }
    }

    /// Records that the chunks of `range` have failed on a worker, or were lost with it.
    pub fn on_failed(&mut self, range: ChunkRange, node: NodeId) {
        let first = self
            .failed_on
            .gaps(range)
            .into_iter()
            .map(|gap| (gap, [None; 3]));
        for (piece, before) in self
            .failed_on
            .pieces(range)
            .chain(first)
            .collect::<Vec<_>>()
        {
            if !before.contains(&Some(node)) {
                self.failed_on
                    .insert(piece, [Some(node), before[0], before[1]]);
            }
        }
    }

    /// True if the chunk has failed on any worker, or was lost with one.
    pub fn has_failed(&self, chunk: u32) -> bool {
        self.failed_on.with(chunk).is_some()
    }

    /// True if the lowest unheld chunk has failed on this worker.
    pub fn has_next_failed_on(&self, node: NodeId) -> bool {
        let failed_on = self
            .unheld
            .first()
            .and_then(|chunk| self.failed_on.with(chunk));
        failed_on.is_some_and(|(_, nodes)| nodes.contains(&Some(node)))
    }

    /// The unheld chunks in order, as ranges that have failed on the same workers.
    fn unheld_ranges(&self) -> impl Iterator<Item = (ChunkRange, Option<FailedOn>)> {
        self.unheld.ranges().flat_map(move |mut rest| {
            std::iter::from_fn(move || {
                let (failed_on, end) =
                    (rest.count > 0).then_some(self.failed_on.run_at(rest.first))?;
                let range = ChunkRange::new(
                    rest.first,
                    (end.min(rest.end()) - u64::from(rest.first)) as u32,
                );
                rest = ChunkRange::new(rest.first + range.count, rest.count - range.count);
                Some((range, failed_on))
            })
        })
    }

    /// The lowest unheld chunks that have not failed on this worker.
    pub fn untried_range(&self, node: NodeId) -> Option<ChunkRange> {
        let mut ranges = self.unheld_ranges().take(UNTRIED_LOOKS_MAX);
        ranges
            .find(|(_, nodes)| nodes.is_none_or(|nodes| !nodes.contains(&Some(node))))
            .map(|(range, _)| range)
    }

    /// Returns the lowest unheld chunks for a worker. If `is_choosy`, chunks that have failed on
    /// that worker come last.
    pub fn next_in_order(&self, node: NodeId, is_choosy: bool) -> Option<ChunkRange> {
        let untried = if is_choosy {
            self.untried_range(node)
        } else {
            None
        };
        untried.or_else(|| Some(self.unheld_ranges().next()?.0))
    }

    /// Removes and returns the beginning of an unheld range: at most `count_max` chunks of one
    /// attempt.
    pub fn take_unheld(&mut self, run: ChunkRange, count_max: u64) -> (ChunkRange, u32) {
        let (attempt, end) = self.attempts.run_at(run.first);
        let count = count_max
            .min(end - u64::from(run.first))
            .min(run.count.into());
        let range = ChunkRange::new(run.first, count as u32);
        self.unheld.remove(range);
        (range, attempt.unwrap_or(1))
    }

    /// Ends the delays of the chunks in `range` that wait for this attempt or an earlier one.
    ///
    /// Only the primary ends retry delays by its clock. A standby learns from a worker or from the
    /// log that the primary has assigned chunks which are still delayed here.
    pub fn on_attempt_assigned(&mut self, range: ChunkRange, attempt: u32) {
        let delayed = self.delayed.values().flat_map(|it| it.ranges_in(range));
        let assigned: Vec<ChunkRange> = delayed
            .flat_map(|run| self.attempts.pieces(run))
            .filter_map(|(run, awaited)| (awaited <= attempt).then_some(run))
            .collect();

        for run in assigned {
            for delayed in self.delayed.values_mut() {
                delayed.remove(run);
            }
            self.release(run);
        }
    }

    /// Sets the current attempt of the chunks in `range` that have not ended.
    pub fn set_attempt(&mut self, range: ChunkRange, attempt: u32) {
        self.on_attempt_assigned(range, attempt);
        for run in self.pending.ranges_in(range) {
            self.attempts.insert(run, attempt);
        }
    }

    /// Removes the chunks of `range`, which have ended.
    pub fn end_chunks(&mut self, range: ChunkRange) {
        for delayed in self.delayed.values_mut() {
            delayed.remove(range);
        }
        self.pending.remove(range);
        self.unheld.remove(range);
        self.attempts.remove(range);
        self.failed_on.remove(range);
        self.started_gangs.remove(range);
        self.holders.remove(range);
    }
}
