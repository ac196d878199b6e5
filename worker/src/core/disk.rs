//! Decides which run to kill when the disk is almost full, and whether the run is at fault.
//!
//! A run is blamed only for its own files: they must take up a significant part of the bytes, or of
//! the inodes, that must stay free. Outputs that are waiting for upload belong to the engine, and a
//! run that is killed because of them runs again without using a retry.

use wire::JobId;

use super::Worker;
use super::event::{Action, DiskUsage, Disturbance};
use super::job::WorkerJob;
use super::stop_reason::StopReason;

impl DiskUsage {
    /// The minimum disk usage for which a run is blamed.
    fn run_min(&self) -> u64 {
        self.free_min / 4
    }
}

impl Worker {
    pub(super) fn on_disk_low(&mut self, is_low: bool, actions: &mut Vec<Action>) {
        if is_low {
            self.remove_all_idle_jobs(actions);
        }
        self.is_disk_low = is_low;
        self.stage_queued(actions);
    }

    pub(super) fn on_copies_measured(&mut self, id: JobId, size: u64, free_bytes: u64) {
        if let Some(job) = self.jobs.at_mut(id) {
            job.copy_size = size;
            job.copy_space = free_bytes;
        }
    }

    /// True if there is disk space for another run of the job to copy its inputs. The first run
    /// that needs a copy may always start.
    pub(super) fn has_space_for_copy(&self, job: &WorkerJob) -> bool {
        if job.copy_size == 0 {
            return true;
        }

        let jobs = self
            .slots
            .runs()
            .filter_map(|(_, run)| self.jobs.at(run.job));
        let taken = jobs.map(|job| job.copy_size).fold(0, u64::saturating_add);
        taken == 0 || taken.saturating_add(job.copy_size) <= job.copy_space
    }

    /// Kills the run that uses the most disk space, without a SIGTERM, so that it cannot fill the
    /// disk further. No other run is killed until that run's files are deleted.
    pub(super) fn on_disk_measured(&mut self, usage: &DiskUsage, actions: &mut Vec<Action>) {
        if usage.free >= usage.free_min || self.slots.runs().any(|(_, held)| held.is_evicted) {
            return;
        }

        // If there would be enough disk space without the outbox, a run is killed only to keep the
        // disk from filling up completely.
        let is_engine_to_blame = usage.free.saturating_add(usage.outbox) >= usage.free_min;
        if is_engine_to_blame && usage.free >= usage.run_min() {
            return;
        }

        let running = self
            .slots
            .runs()
            .filter(|(_, held)| held.result.is_none() && held.retry.is_none());
        let sizes = running.filter_map(|(slot, held)| Some((*usage.runs.get(&held.run)?, slot)));
        let Some((amount, slot)) = sizes.max().filter(|(amount, _)| *amount >= usage.run_min())
        else {
            return;
        };

        let held = self.slots.at(slot).expect("listed above");
        held.is_evicted = true;
        if held.stop != StopReason::Canceled {
            held.stop = StopReason::Overfull;
        }
        if is_engine_to_blame {
            held.disturbance = held.disturbance.max(Some(Disturbance::Temporary));
        }
        let run = held.run;
        self.stop_timers(slot);
        actions.push(Action::Evict {
            slot,
            run,
            resource: usage.resource,
            held: amount,
            is_engine_to_blame,
        });
    }

    /// Exempts a run from blame if its program has failed on a full disk, unless the run has filled
    /// the disk itself.
    pub(super) fn on_failed_on_full_disk(&mut self, run: u64, usage: &DiskUsage) {
        let amount = usage.runs.get(&run).copied().unwrap_or(0);
        if amount < usage.run_min() || usage.outbox >= usage.free_min {
            self.slots
                .disturb(Disturbance::Temporary, |held| held.run == run);
        }
    }
}
