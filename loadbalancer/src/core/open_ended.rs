//! Bounds the time for which a reservation waits for runs without a time limit.
//!
//! Such a run may never end, and the reserved resources beside it would stay idle forever. So a
//! reservation waits only for runs that are younger than a quarter of the time that its job has
//! waited. A run that never ends soon exceeds that age, whereas runs that do end eventually all
//! stay below it. Workers do not report runs whose age is usual for their job
//! (`JobCredit::open_ended`), so a reservation always waits for those.

use job::recent_use;
use wire::{Duration, Resources};

use super::LoadBalancer;
use super::log_view::JobView;
use super::worker_view::WorkerView;

/// Divides a job's waiting time to give the maximum age of the runs that its reservation waits for.
const WAIT_DIVISOR: u32 = 4;

impl LoadBalancer {
    /// The resources of a worker's runs that are too old for the job to wait for.
    pub(super) fn held_by_old_runs(&self, worker: &WorkerView, view: &JobView) -> Resources {
        let mut held = Resources::default();
        if view.is_service || view.control.is_urgent {
            return held;
        }

        let waited = self.now.since(view.waiting_since.unwrap_or(self.now));
        let age_max = (waited / WAIT_DIVISOR).max(self.age_always_awaited(view));
        for job in worker.credit.iter().flat_map(|credit| &credit.jobs) {
            if job.preemptible.is_empty() || view.is_preemptible() {
                let starts = job.open_ended.iter();
                let old = starts.filter(|at| age_max <= self.now.since(**at));
                held.add(&job.held.part(job.holding.into()), old.count() as u64);
            }
        }
        held
    }

    /// The age up to which even a new job waits for a run: an hour by default. That would cost too
    /// much for a gang that needs most of the cluster.
    fn age_always_awaited(&self, view: &JobView) -> Duration {
        let width = view.shape.width() as usize;
        if 1 < width && self.indexes.capacity_index.len() < 2 * width {
            return Duration::ZERO;
        }
        recent_use::step(self.indexes.order.recent_use())
    }
}
