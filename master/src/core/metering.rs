//! The leader's reports to the meter, built from heartbeats: the progress of long runs, and workers
//! that have become suspect. The same reports carry the changes from `cover.rs`.

use std::collections::{BTreeMap, BTreeSet};

use wire::running::RunningChunk;
use wire::suspicion::Suspicion;
use wire::{Instant, JobId, Kind, NodeId, WallTime};

use super::Core;
use super::backlog::RequestKey;
use super::entry::{MeterReport, RunProgress};
use super::state::day_of;

/// Maximum number of runs in one request.
const REPORT_RUNS_MAX: usize = 8_192;
/// Maximum number of runs that wait for a request. Further runs become due again at their next
/// heartbeat.
const DUE_MAX: usize = 16 * REPORT_RUNS_MAX;
/// Runs that are paid, or near the end of a budget, are reported this many times more often than
/// other runs.
const URGENT_FACTOR: u32 = 5;

/// The leader's next reports.
#[derive(Debug, Default)]
pub(super) struct DueReports {
    /// The progress of the runs that are due, keyed by job, worker and chunk.
    runs: BTreeMap<(JobId, NodeId, u32), RunProgress>,
    /// The suspicions at the last tick. A worker that is admitted again meanwhile stays admitted.
    suspicions: BTreeSet<Suspicion>,
}

impl Core {
    /// Queues a report for each of a worker's runs that has accumulated too much unmetered time.
    pub(super) fn note_progress(&mut self, worker: NodeId, running: &[RunningChunk]) {
        // A worker's runs cannot hold more CPUs than the worker has.
        let mut cpus_milli = self
            .state
            .nodes
            .get(&worker)
            .map_or(0, |node| node.cpus_milli);
        for &RunningChunk {
            job: id,
            chunk,
            attempt,
            age,
            load,
        } in running
        {
            let job = &self.state.jobs[&id];
            let Some(rest) = cpus_milli.checked_sub(job.settings.limits.cpus_milli) else {
                continue;
            };
            cpus_milli = rest;

            let is_urgent = job.payer.is_some() || self.lacks_cover(id);
            let interval = self.config.timings.meter_ms / if is_urgent { URGENT_FACTOR } else { 1 };
            if age < interval
                || !job.range().contains(chunk)
                || attempt > job.tries.of(chunk).attempt
            {
                continue;
            }

            let age_us = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
            let uncounted_us =
                age_us.saturating_sub(self.state.meter.counted_us(id, worker, attempt, chunk));
            if u128::from(uncounted_us) >= interval.as_micros()
                && self.due_reports.runs.len() < DUE_MAX
            {
                let cpu_us = self.presence.cpu_us(worker, id, chunk);
                let memory = load.map_or(0, |load| load.memory);
                let progress = RunProgress {
                    job: id,
                    chunk,
                    attempt,
                    worker,
                    age_us,
                    cpu_us,
                    memory,
                };
                self.due_reports.runs.insert((id, worker, chunk), progress);
            }
        }
    }

    /// Proposes the reports that are due. A budget that is in use also needs a log entry at the
    /// start of each day.
    pub(super) fn consider_meter(&mut self, now: Instant, wall: WallTime) {
        if !self.is_ready() || self.is_disk_full || self.backlog.contains(RequestKey::Meter) {
            return;
        }

        let mut report = MeterReport::default();
        let half_life = self.config.timings.half_life_ms;
        if half_life != self.state.recent_use.half_life() {
            report.half_life_ms = Some(half_life.as_millis() as u64);
        }
        if let Some(primary) = self.presence.primary(&self.state.epoch) {
            let reported = &mut self.due_reports.suspicions;
            report.suspicions = primary.suspicions.difference(reported).copied().collect();
            reported.clone_from(&primary.suspicions);
        }
        report.runs = std::iter::from_fn(|| Some(self.due_reports.runs.pop_first()?.1))
            .take(REPORT_RUNS_MAX)
            .collect();
        report.covers = self.plan_cover(now);

        let is_new_day = day_of(wall) > self.state.usage.day
            && self.state.usage.budgets().any(|record| record.used_us > 0);
        if is_new_day || report != MeterReport::default() {
            self.propose_own(RequestKey::Meter, Kind::WorkerStatus, report.frame());
        }
    }
}
