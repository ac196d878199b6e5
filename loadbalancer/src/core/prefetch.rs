//! Prefetching, and taking chunks back.
//!
//! A round trip to the load balancer takes longer than a short chunk. So a worker may queue 100 ms
//! of work behind the chunks of a job that hold resources there. Those resources would never become
//! free, so this stops as soon as a job that is served earlier could use the worker. Chunks that
//! are still queued after a second are taken back.

use wire::credit::{JobCredit, WorkerCapacity};
use wire::{ChunkRange, Duration, Instant, JobId, NodeId};

use super::LoadBalancer;
use super::search::Vacancy;
use super::worker_view::WorkerView;

/// Time after which a queued chunk is taken back.
const QUEUED_TIME_MAX: Duration = Duration::from_secs(1);
/// A queue is refilled when at least 1/`REFILL_DIVISOR` of it is empty, so that ranges stay long.
const REFILL_DIVISOR: u64 = 4;
/// Maximum number of ranges of a job that are prefetched at once. A refill has several ranges if
/// they are chosen by data locality.
const REFILL_RANGES_MAX: usize = 16;
/// Minimum number of waiting chunks at which chunks whose data is on another worker are prefetched.
/// With fewer, that worker may soon run them itself.
const FOREIGN_BACKLOG_MIN: u64 = 256;

impl LoadBalancer {
    /// Fills the queues of a worker on which nothing more can start.
    pub(super) fn prefetch(&mut self, node: NodeId) {
        let credit = self
            .workers
            .get(&node)
            .and_then(|worker| worker.credit.as_ref());
        let jobs = credit.into_iter().flat_map(|credit| &credit.jobs);
        let short: Vec<JobCredit> = jobs
            .filter(|job| job.prefetch_window(1) > 0)
            .cloned()
            .collect();
        for job in short {
            if let Some(count) = self.count_to_prefetch(node, &job) {
                self.refill(node, job.job, count);
            }
        }
    }

    fn refill(&mut self, node: NodeId, job: JobId, mut count: u64) {
        let ranges_max = if self.log.jobs[&job].data.per_chunk.is_some() {
            REFILL_RANGES_MAX
        } else {
            1
        };
        for _ in 0..ranges_max {
            let load = &self.workers[&node].load;
            count = count.min(load.chunks);
            let behind = load.holding(job);
            let is_nearly_done = self.log.jobs[&job].unheld.len() < FOREIGN_BACKLOG_MIN;
            if count == 0 || is_nearly_done && self.would_move_data(job, node) {
                return;
            }

            count -= self.assign(node, job, count, Some(behind), false);
            self.refresh();
        }
    }

    fn count_to_prefetch(&self, node: NodeId, credit: &JobCredit) -> Option<u64> {
        let view = self.log.jobs.get(&credit.job);
        let view = view.filter(|view| !view.shape.has_members())?;
        let rank = view.listed.as_ref()?.rank;
        let worker = self
            .vacancy(node)
            .filter(|vacancy| vacancy.opening.is_none())?
            .worker;
        let load = worker.load.jobs.get(&credit.job)?;

        let window = credit.prefetch_window(load.holding);
        let missing = window.saturating_sub(load.prefetched);
        let order = &self.indexes.order;
        // A job that waits for a pool is not among the rivals below.
        if missing == 0
            || missing < window / REFILL_DIVISOR
            || order.quota_usage.uses_pool(&view.shape)
        {
            return None;
        }

        let account = view.owner.account;
        let is_limited = order.quota_usage.quotas.is_limited(account);
        let mut needs = order.quota_usage.needs(view.claimant(None));
        let mut earlier = order.firsts(account).take_while(|first| **first < rank);
        // An account can exceed a quota after the quota was lowered.
        if needs.any(|need| need.size < need.held)
            || !self.may_run(worker, view)
            || earlier.any(|it| is_limited || self.may_run(worker, &self.log.jobs[&it.job]))
        {
            return None;
        }

        let mut preceding = self.jobs_with_precedence().map(|it| it.rank);
        if preceding.any(|it| it.tier <= rank.tier && self.may_run(worker, &self.log.jobs[&it.job]))
        {
            return None;
        }

        let mut total = worker.kind.total.clone();
        total.subtract(&worker.credit.as_ref()?.occupied, 1);
        let empty = Vacancy {
            worker,
            assumed_capacity: Some(WorkerCapacity::unused(&total, 1)),
            opening: None,
        };
        let own = order.place(account, rank).account;
        let rival = self
            .first_job(&empty, Some(account))
            .map(|rival| rival.account);
        if rival.is_some_and(|rival| rival < own) {
            return None;
        }

        // Towards the end of the job, all queues become empty at about the same time.
        let rest = u128::from(view.unheld.len()) + u128::from(view.prefetched);
        let part = (rest * u128::from(load.holding)).div_ceil(view.holding.max(1).into());
        let part = u64::try_from(part)
            .unwrap_or(u64::MAX)
            .saturating_sub(load.prefetched);
        Some(
            missing
                .min(part)
                .min(view.allowance())
                .min(worker.load.chunks),
        )
    }

    /// The next time at which `take_back` needs to run.
    pub(super) fn take_back_at(&self, worker: &WorkerView) -> Option<Instant> {
        if worker.retract.is_some() || !self.is_responsive(worker) {
            return None;
        }

        let overdue = || {
            worker
                .credit
                .as_ref()?
                .jobs
                .iter()
                .filter_map(overdue_at)
                .min()
        };
        let at = if worker.may_hold_unwanted {
            Some(self.now)
        } else {
            overdue()
        };
        at.map(|at| at.max(worker.retract_not_before))
    }

    /// Retracts the unstarted chunks of one job, if they have been queued for too long or should
    /// not start there.
    pub(super) fn take_back(&mut self, node: NodeId) {
        let worker = &self.workers[&node];
        if self.take_back_at(worker).is_none_or(|at| self.now < at) {
            return;
        }

        let is_unwanted = |job: &JobId| {
            let view = &self.log.jobs[job];
            worker.is_leaving() || view.is_on_hold() || !self.log.admits(node, &view.shape)
        };
        let unwanted = worker.held.jobs().map(|(job, _)| job).filter(is_unwanted);
        let credits = worker.credit.iter().flat_map(|credit| &credit.jobs);
        let overdue = credits
            .filter(|job| overdue_at(job).is_some_and(|at| at <= self.now))
            .map(|job| job.job);
        let found = unwanted
            .chain(overdue)
            .find_map(|job| Some((job, unstarted(worker, job)?)))
            .or_else(|| self.stranded_member(worker));
        if let Some((job, range)) = found {
            return self.retract(node, job, range);
        }

        let now = self.now;
        let worker = self.worker(node);
        if !std::mem::take(&mut worker.may_hold_unwanted) {
            // The overdue chunks have ended in the log, so a kill is on its way.
            worker.retract_not_before = now + QUEUED_TIME_MAX;
        }
    }
}

fn overdue_at(job: &JobCredit) -> Option<Instant> {
    job.queued_at.map(|at| at + QUEUED_TIME_MAX)
}

/// The smallest range with all chunks of the job that the worker may not have started.
fn unstarted(worker: &WorkerView, job: JobId) -> Option<ChunkRange> {
    let ranges = || {
        worker
            .held
            .job(job)
            .into_iter()
            .flat_map(|map| map.iter())
            .filter(|(_, held)| !held.is_started)
    };
    let first = ranges().next()?.0;
    let last = ranges().next_back()?.0;
    Some(ChunkRange::new(
        first.first,
        (last.end() - u64::from(first.first)) as u32,
    ))
}
