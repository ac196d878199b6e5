//! Decides which job is served next, which worker gets its chunks, and how many.
//!
//! A chunk is *held* while it is assigned to a worker, whether queued or running. A *held job* is something else: a job
//! that is on hold or has not reached its start time.
//!
//! - **Job**: the highest priority first, where priority rises with the waiting time. Among equals, the job with the
//!   fewest held chunks, then the oldest.
//! - **Worker**: the least loaded one that has room and can run the chunk.
//! - **Number of chunks**: the worker's share of the remaining ones, so that all workers finish the job at about the
//!   same time. If a worker still becomes idle while another has a queue, the tail of that queue is retracted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use wire::{ChunkRange, Duration, Instant, JobId, NodeId};

use super::log_view::JobView;
use super::worker_view::{HeldState, UNANSWERED_MAX, WorkerView};
use super::{LoadBalancer, QUIET_AFTER, Timer};

/// Maximum number of jobs that are considered in one round.
const CANDIDATES_MAX: usize = 256;

/// The priority of a waiting job rises by one after each such period, in seconds.
const AGEING_STEP_S: u64 = 30;
/// A job with no chunk on any worker counts as starved after this time. A queue normally holds a tenth of a second of
/// work, so it should have drained twice by then.
const STARVED_AFTER: Duration = Duration::from_millis(250);
/// A queue counts as long if it has more than this many chunks per slot. A worker that has no estimate of the chunks'
/// run time requests up to three per slot.
const LONG_QUEUE_PER_SLOT: u64 = 4;

/// After this much silence, a worker is ignored when deciding whether the cluster can run containers.
const CONTAINERS_TIMEOUT: Duration = Duration::from_secs(3_600);

/// One CPU, in thousandths of a CPU.
const ONE_CPU: u32 = 1000;

/// The workers that may get new chunks.
struct Usable {
    nodes: Vec<NodeId>,
    /// True if any worker of the cluster runs containers, even if it is not usable now.
    has_containers: bool,
}

/// Sort key of a job: priority (reversed), held chunks, job number, uuid. The smallest key is served first.
type Rank = (Reverse<i64>, u64, u64, JobId);

impl LoadBalancer {
    /// Assigns as many chunks as there is room for.
    pub(super) fn dispatch(&mut self) {
        // Each assignment carries a seal (a MAC), and the key for it arrives in `node_welcome`.
        if self.primary.is_none() || !self.masters.is_registered() {
            return;
        }
        self.retract_from_leaving();
        self.retract_held();
        self.end_delays();
        let runs_containers =
            |worker: &WorkerView| !worker.lacks_containers && self.now.since(worker.last_received) < CONTAINERS_TIMEOUT;
        let usable = Usable {
            nodes: self.workers.iter().filter(|(_, it)| self.is_usable(it)).map(|(node, _)| *node).collect(),
            has_containers: self.workers.values().any(runs_containers),
        };
        // Reserved containers do not wait for room.
        let may_take = |node: &NodeId| self.workers[node].room() > 0 || !self.workers[node].services.is_empty();
        if !usable.nodes.iter().any(may_take) {
            return;
        }
        while self.dispatch_candidates(&usable) {}
        self.retract_for_idle(&usable.nodes);
    }

    /// Assigns chunks of the best candidates. Returns false if nothing was assigned.
    fn dispatch_candidates(&mut self, usable: &Usable) -> bool {
        let mut candidates = self.candidates(usable);
        let mut has_assigned = false;
        while let Some((priority, held, number, job)) = candidates.pop_first() {
            let view = self.log.jobs.get_mut(&job).expect("a candidate has not ended");
            let allowance = view.allowance();
            let Some(node) = least_loaded(&self.workers, usable, view).filter(|_| allowance > 0) else { continue };
            let share = share(&self.workers, usable, view, node, allowance);
            let count_max = share.min(self.workers[&node].room_for(view)).min(u64::from(u32::MAX)) as u32;
            let Some((range, attempt)) = view.take_unheld(count_max) else { continue };
            view.last_assigned_at = self.now;
            self.assign(node, job, range, attempt);
            candidates.insert((priority, held + u64::from(range.count), number, job));
            has_assigned = true;
        }
        has_assigned
    }

    /// The best jobs with chunks that may be assigned now to at least one worker.
    fn candidates(&self, usable: &Usable) -> BTreeSet<Rank> {
        let epoch = self.epoch();
        let is_all_known = self.workers.values().all(|worker| !worker.may_hold);
        let rank = |(job, view): (&JobId, &JobView)| {
            let age = self.now.since(view.last_assigned_at).as_secs() / AGEING_STEP_S;
            (Reverse(i64::from(view.control.priority).saturating_add(age as i64)), view.held(), view.number, *job)
        };
        let is_open = |view: &JobView| {
            // A silent worker may hold chunks of older jobs, but none of a job that was accepted in our epoch: to
            // assign them, another load balancer would have had to read the log past the entry that made us primary.
            (is_all_known || Some(view.accepted_in_epoch) == epoch)
                && !view.unheld.is_empty()
                && view.allowance() > 0
                && least_loaded(&self.workers, usable, view).is_some()
        };
        let mut ranks: Vec<Rank> = self.log.jobs.iter().filter(|(_, view)| is_open(view)).map(rank).collect();
        if ranks.len() > CANDIDATES_MAX {
            ranks.select_nth_unstable(CANDIDATES_MAX);
            ranks.truncate(CANDIDATES_MAX);
        }
        ranks.into_iter().collect()
    }

    /// True if the worker may get new chunks, provided that it has room.
    fn is_usable(&self, worker: &WorkerView) -> bool {
        !worker.is_leaving() && self.is_responsive(worker)
    }

    fn is_responsive(&self, worker: &WorkerView) -> bool {
        worker.peer.is_some()
            && Some(worker.inventory_epoch) == self.epoch()
            && self.now.since(worker.last_received) < QUIET_AFTER
            && worker.unanswered.len() < UNANSWERED_MAX
    }

    /// Retracts unstarted chunks from workers that are being drained or have a full disk.
    fn retract_from_leaving(&mut self) {
        let leaving = self
            .workers
            .iter()
            .filter(|(_, worker)| worker.is_leaving() && may_retract(worker, self.now) && self.is_responsive(worker));
        let retracts: Vec<(NodeId, JobId, ChunkRange)> = leaving
            .filter_map(|(node, worker)| self.newest_queued(worker, worker).map(|(job, range)| (*node, job, range)))
            .collect();
        for (node, job, range) in retracts {
            self.retract(node, job, range);
        }
    }

    /// Releases failed chunks whose retry delay has passed.
    fn end_delays(&mut self) {
        while let Some((until, job)) = self.log.delays.first().copied() {
            if until > self.now {
                return self.timers.set_earlier(Timer::Dispatch, until);
            }
            self.log.delays.pop_first();
            self.log.jobs.get_mut(&job).into_iter().for_each(|view| view.end_delays(until));
        }
    }

    /// Retracts unstarted chunks of held jobs, and chunks that a reserved worker should not start.
    fn retract_held(&mut self) {
        let is_reserved = |worker: &WorkerView| worker.is_reserved || !worker.services.is_empty();
        if !self.log.jobs.values().any(JobView::is_on_hold) && !self.workers.values().any(is_reserved) {
            return;
        }
        let is_unwanted = |worker: &WorkerView, job: &JobId| {
            self.log.jobs.get(job).is_some_and(|view| view.is_on_hold() || !worker.has_size(view))
        };
        let workers = self.workers.iter().filter(|(_, it)| may_retract(it, self.now) && self.is_responsive(it));
        let unwanted =
            |worker| queued(worker).find(|(job, ..)| is_unwanted(worker, job)).map(|(job, range, _)| (job, range));
        let retracts: Vec<(NodeId, JobId, ChunkRange)> =
            workers.filter_map(|(node, worker)| unwanted(worker).map(|(job, range)| (*node, job, range))).collect();
        for (node, job, range) in retracts {
            self.retract(node, job, range);
        }
    }

    /// Retracts half of a long queue if it starves another job.
    ///
    /// Workers offer room for a tenth of a second of work, estimated from earlier chunks. After many short chunks, the
    /// long chunks of another job can fill their queues for a long time.
    pub(super) fn retract_for_starved(&mut self) {
        let queue_max = |worker: &WorkerView| LONG_QUEUE_PER_SLOT * worker.slots(ONE_CPU);
        let is_full = |worker: &WorkerView| {
            worker.held.count() > queue_max(worker)
                && worker.room() == 0
                && may_retract(worker, self.now)
                && self.is_usable(worker)
        };
        let full = self.workers.iter().filter(|(_, worker)| is_full(worker));
        let longest = |worker| queued(worker).max_by_key(|(_, range, _)| range.count);
        let queues: Vec<(NodeId, JobId, ChunkRange)> =
            full.filter_map(|(node, worker)| longest(worker).map(|(job, range, _)| (*node, job, range))).collect();
        for (node, job, range) in queues {
            let (worker, Some(queued)) = (&self.workers[&node], self.log.jobs.get(&job)) else { continue };
            let is_starved = |view: &JobView| {
                view.held() == 0
                    && view.allowance() > 0
                    // If the queued job had a higher priority, it would get the freed room back at once.
                    && view.control.priority >= queued.control.priority
                    && self.now.since(view.last_assigned_at) >= STARVED_AFTER
                    && worker.fits(view)
            };
            if u64::from(range.count) > queue_max(worker) && self.log.jobs.values().any(is_starved) {
                self.retract(node, job, tail(range, range.count / 2));
            }
        }
    }

    /// Retracts queued chunks from busy workers, so that they can go to workers that still have a free slot.
    fn retract_for_idle(&mut self, usable: &[NodeId]) {
        let is_idle = |worker: &WorkerView| worker.room() > 0 && worker.held.count() < worker.slots(ONE_CPU);
        let idle: Vec<NodeId> = usable.iter().filter(|node| is_idle(&self.workers[node])).copied().collect();
        for node in idle {
            let Some((from, job, range)) = self.surplus_for(node, usable) else { continue };
            self.retract(from, job, range);
        }
    }

    /// The worker with the most chunks beyond its slots, and the part of its newest range that `idle` should get.
    fn surplus_for(&self, idle: NodeId, usable: &[NodeId]) -> Option<(NodeId, JobId, ChunkRange)> {
        let surplus = |worker: &WorkerView| worker.held.count().saturating_sub(worker.slots(ONE_CPU));
        let others = usable.iter().filter(|other| **other != idle).map(|other| (*other, &self.workers[other]));
        let mut others: Vec<(u64, NodeId)> = others
            .filter(|(_, worker)| may_retract(worker, self.now) && surplus(worker) > 0)
            .map(|(other, worker)| (surplus(worker), other))
            .collect();
        others.sort_unstable_by_key(|other| Reverse(*other));
        others.into_iter().find_map(|(_, other)| {
            let (job, range) = self.surplus_between(&self.workers[&other], &self.workers[&idle])?;
            Some((other, job, range))
        })
    }

    /// The part of the newest range of `worker` that `idle` should get.
    fn surplus_between(&self, worker: &WorkerView, idle: &WorkerView) -> Option<(JobId, ChunkRange)> {
        let (job, range) = self.newest_queued(worker, idle)?;
        let cpus_milli = self.log.jobs[&job].cpus_milli;
        let surplus = worker.held.count().saturating_sub(worker.slots(cpus_milli));
        let free_slots = idle.slots(cpus_milli).saturating_sub(idle.held.count());
        if surplus == 0 || free_slots == 0 {
            return None;
        }
        let half = surplus.div_ceil(2);
        let count = free_slots.max(half).min(surplus).min(idle.room()).min(u64::from(range.count)) as u32;
        Some((job, tail(range, count)))
    }

    /// The last assigned range of `worker` that may not have started, of a job that `taker` can run.
    fn newest_queued(&self, worker: &WorkerView, taker: &WorkerView) -> Option<(JobId, ChunkRange)> {
        let fits = |job: &JobId| self.log.jobs.get(job).is_some_and(|view| taker.fits(view));
        let newest = queued(worker).filter(|(job, _, _)| fits(job));
        newest.max_by_key(|(job, range, held)| (held.claim, *job, range.first)).map(|(job, range, _)| (job, range))
    }
}

fn may_retract(worker: &WorkerView, now: Instant) -> bool {
    worker.retract.is_none() && now >= worker.retract_not_before
}

/// The ranges that the worker may not have started.
fn queued(worker: &WorkerView) -> impl Iterator<Item = (JobId, ChunkRange, HeldState)> {
    worker.held.ranges().filter(|(_, _, held)| !held.is_started)
}

/// The last `count` chunks of `range`.
fn tail(range: ChunkRange, count: u32) -> ChunkRange {
    ChunkRange::new((range.end() - u64::from(count)) as u32, count)
}

/// The least loaded worker that has room for a chunk of the job and can run it.
fn least_loaded(workers: &BTreeMap<NodeId, WorkerView>, usable: &Usable, view: &JobView) -> Option<NodeId> {
    // Held chunks per thousand CPUs.
    let load =
        |worker: &WorkerView| worker.held.count().saturating_mul(1_000_000) / u64::from(worker.cpus_milli.max(1));
    eligible(workers, usable, view).min_by_key(|(_, worker)| load(worker)).map(|(node, _)| node)
}

/// The workers that have room for a chunk of the job and can run it. If no worker of the cluster runs containers, any
/// worker is eligible for jobs in images: it reports why the chunk fails, and the job does not wait forever.
fn eligible<'a>(
    workers: &'a BTreeMap<NodeId, WorkerView>,
    usable: &'a Usable,
    view: &'a JobView,
) -> impl Iterator<Item = (NodeId, &'a WorkerView)> {
    let is_eligible = move |worker: &WorkerView| {
        let fits = if usable.has_containers { worker.fits(view) } else { worker.has_size(view) };
        worker.room_for(view) > 0 && fits && worker.unanswered.len() < UNANSWERED_MAX
    };
    usable.nodes.iter().map(|node| (*node, &workers[node])).filter(move |(_, worker)| is_eligible(worker))
}

/// How many of the `waiting` chunks `node` should get so that all workers have the same load per CPU in the end.
fn share(workers: &BTreeMap<NodeId, WorkerView>, usable: &Usable, view: &JobView, node: NodeId, waiting: u64) -> u64 {
    let (mut chunks, mut cpus) = (u128::from(waiting), 0);
    for (_, worker) in eligible(workers, usable, view) {
        chunks += u128::from(worker.held.count());
        cpus += u128::from(worker.cpus_milli);
    }
    let worker = &workers[&node];
    let target = (chunks * u128::from(worker.cpus_milli)).div_ceil(cpus.max(1));
    u64::try_from(target).unwrap_or(u64::MAX).saturating_sub(worker.held.count()).clamp(1, waiting)
}
