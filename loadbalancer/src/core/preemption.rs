//! Stops preemptible chunks that hold a part of a cluster pool which another chunk needs.
//!
//! For all other resources, the worker that gets the new chunk stops preemptible chunks itself.

use std::cmp::Reverse;

use wire::credit::PreemptibleRun;
use wire::{Instant, JobId, NodeId, RequeueChunk};

use super::LoadBalancer;
use super::quota_usage::{Quota, QuotaNeed};
use super::worker_view::WorkerView;

#[derive(Clone, Copy)]
struct Victim {
    node: NodeId,
    job: JobId,
    run: PreemptibleRun,
    /// The amount of the pool that the run holds.
    amount: u64,
}

impl WorkerView {
    /// Returns the start time of the worker's youngest preemptible run that is not already ending.
    pub(super) fn youngest_preemptible(&self) -> Option<Instant> {
        let runs = self
            .credit
            .as_ref()?
            .jobs
            .iter()
            .flat_map(|job| &job.preemptible);
        runs.filter(|run| !run.is_ending)
            .map(|run| run.started_at)
            .max()
    }
}

impl LoadBalancer {
    /// Stops the youngest preemptible runs that hold the pools in `needs`, if a chunk of the job
    /// then fits. Each dispatch repeats this until those runs are stopping.
    pub(super) fn preempt_for_pools(&mut self, job: JobId, needs: &[QuotaNeed]) {
        let view = &self.log.jobs[&job];
        if view.is_preemptible() || self.indexes.preemptible_in_pools.is_empty() {
            return;
        }

        let victims: Option<Vec<_>> = needs.iter().map(|need| self.victims_for(need)).collect();
        let Some(victims) = victims else { return };
        let mut with_capacity = self.workers_for(view).filter(|worker| {
            self.vacancy(worker.node)
                .is_some_and(|vacancy| self.count_on(&vacancy, view) > 0)
        });
        let has_workers = with_capacity.nth(view.shape.width() as usize - 1).is_some();
        drop(with_capacity);
        if !has_workers {
            return;
        }

        for Victim { node, job, run, .. } in victims.into_iter().flatten() {
            let requeue = RequeueChunk {
                job_uuid: job,
                chunk: run.chunk,
                attempt: run.attempt,
                ..RequeueChunk::DEFAULT
            };
            if let Some(to) = self.workers[&node].peer.filter(|_| !run.is_ending) {
                self.send(to, &requeue, &[]);
            }
        }
    }

    /// The runs to stop in order to free enough of a quota. `None` if stopping all preemptible runs
    /// would not be enough.
    fn victims_for(&self, need: &QuotaNeed) -> Option<Vec<Victim>> {
        let mut shortfall = self.indexes.order.quota_usage.shortfall(need);
        let mut holders = match &need.quota {
            Quota::Pool(name) if shortfall > 0 => self.preemptible_holders(name),
            Quota::Pool(_) | Quota::Account(..) => Vec::new(),
        };
        holders.sort_by_key(|it| Reverse((it.run.is_ending, it.run.started_at)));

        let mut victims = Vec::new();
        let mut holders = holders.into_iter();
        while shortfall > 0 {
            let victim = holders.next()?;
            shortfall = shortfall.saturating_sub(victim.amount);
            victims.push(victim);
        }
        Some(victims)
    }

    fn preemptible_holders(&self, pool: &str) -> Vec<Victim> {
        let mut holders = Vec::new();
        for &(node, job) in &self.indexes.preemptible_in_pools {
            let credit = self.workers.get(&node).and_then(|it| it.credit.as_ref());
            let of_job = credit.and_then(|it| it.jobs.iter().find(|it| it.job == job));
            let view = self.log.jobs.get(&job);
            let amount = view.and_then(|view| view.shape.requirements.named.get(pool));

            if let Some((of_job, &amount)) = of_job.zip(amount) {
                let runs = of_job.preemptible.iter();
                holders.extend(runs.map(|&run| Victim {
                    node,
                    job,
                    run,
                    amount,
                }));
            }
        }
        holders
    }
}
