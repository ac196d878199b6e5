//! Stops preemptible runs to free resources for other chunks.
//!
//! A load balancer assigns other chunks as if the preemptible ones were not here. These chunks hold
//! their resources from their arrival, so nothing else can take the resources that are freed for
//! them. Runs are stopped only when such a chunk has its files and its lease.

use std::collections::BTreeSet;

use wire::credit::WorkerCapacity;
use wire::{Instant, JobId};

use super::Worker;
use super::event::Action;
use super::job::WorkerJob;
use super::stop_reason::StopReason;

impl Worker {
    /// Stops the youngest preemptible runs, as many as needed for the queued chunks of the
    /// `waiting` jobs to fit.
    pub(super) fn preempt_for(
        &mut self,
        waiting: &BTreeSet<JobId>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let mut ending = BTreeSet::new();
        let mut candidates = BTreeSet::new();
        for (_, run) in self.slots.runs() {
            if !self.slots.need_of(run.run).is_preemptible {
                continue;
            }
            if run.is_ending() {
                ending.insert(run.run);
            } else {
                candidates.insert(run.run);
            }
        }

        let mut gone = &ending | &candidates;
        let starts_max = self.starts_without(waiting, &gone);
        if self.starts_without(waiting, &ending) >= starts_max {
            return;
        }

        // The oldest run has the lowest number, and the first chance to stay.
        for run in candidates {
            gone.remove(&run);
            if self.starts_without(waiting, &gone) < starts_max {
                gone.insert(run);
            }
        }

        let victims = &gone - &ending;
        self.end_runs(
            |run| victims.contains(&run.run),
            StopReason::Requeued,
            now,
            actions,
        );
    }

    /// Returns how many queued chunks of the `waiting` jobs could start if the runs in `gone` had
    /// ended.
    fn starts_without(&self, waiting: &BTreeSet<JobId>, gone: &BTreeSet<u64>) -> u64 {
        let mut capacity = self.slots.capacity_beside(|run| !gone.contains(&run));
        let mut starts = 0;
        for job in waiting.iter().filter_map(|job| self.jobs.at(*job)) {
            let count = capacity
                .count_of(&job.need)
                .min((job.holding - job.running).into());
            capacity.take(&job.need, count as u32);
            starts += count;
        }
        starts
    }

    /// The free resources available to chunks of this job. Preemptible chunks cannot use the
    /// resources that the waiting chunks of other jobs hold.
    pub(super) fn capacity_for(&self, job: &WorkerJob) -> WorkerCapacity {
        let mut capacity = self.slots.capacity();
        if !job.need.is_preemptible {
            return capacity;
        }

        for (_, job) in self.jobs.all() {
            if !job.need.is_preemptible {
                capacity.take(&job.need, job.holding - job.running);
            }
        }
        capacity
    }

    /// The resources that would be free if all preemptible runs were stopped. `None` if there is no
    /// preemptible chunk here.
    pub(super) fn capacity_if_preempted(&self) -> Option<WorkerCapacity> {
        let mut jobs = self.jobs.all();
        jobs.any(|(_, job)| job.need.is_preemptible && job.holding > 0)
            .then(|| {
                self.slots
                    .capacity_beside(|run| !self.slots.need_of(run).is_preemptible)
            })
    }
}
