//! Decides whether the worker is healthy, and what an unhealthy worker gives back.
//!
//! An unhealthy worker starts no chunks, and load balancers retract its queued ones. A fault that
//! also keeps started chunks from ending would still hold up their jobs, so:
//!
//! - Without the masters, the worker cannot report results. The primary load balancer then treats
//!   it like a lost worker.
//! - Without storage, it returns the chunks that wait for an input or for the upload of their
//!   outputs, once they have waited as long as they had run. It does not while all storage nodes or
//!   the masters are down, because no other worker could do better.

use std::collections::{BTreeMap, BTreeSet};

use wire::capability_report::FAULT_TIME_MAX;
use wire::{Cause, Duration, Instant};

use super::Worker;
use super::event::{Action, HealthCheck, Parcel};
use super::job::WorkerJob;
use super::result::ResultState;
use super::slots::SlotRun;
use super::stop_reason::StopReason;

#[derive(Debug)]
struct Fault {
    since: Instant,
    error: String,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    faults: BTreeMap<HealthCheck, Fault>,
    /// The fault that makes the worker unhealthy, if any.
    failed: Option<HealthCheck>,
    /// The last time at which the cluster had no leader or no live storage node.
    pub(super) outage_at: Instant,
}

impl Health {
    /// See `CapabilityReport::health_failure`.
    pub(super) fn failure(&self) -> Option<&String> {
        Some(&self.faults.get(&self.failed?)?.error)
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.failed == Some(HealthCheck::Masters)
    }

    /// How long this worker has been without storage while the cluster was working. `None` until
    /// that makes it unhealthy.
    pub(super) fn time_without_storage(&self, now: Instant) -> Option<Duration> {
        let since = self.faults.get(&HealthCheck::Storage)?.since;
        Some(now.since(since.max(self.outage_at))).filter(|time| *time >= FAULT_TIME_MAX)
    }
}

impl Worker {
    /// The error that makes this worker unhealthy, if any.
    pub fn health_failure(&self) -> Option<&String> {
        self.health.failure()
    }

    pub(super) fn on_health_checked(
        &mut self,
        check: HealthCheck,
        failure: Option<String>,
        now: Instant,
    ) {
        let before = self.health.failure().cloned();

        let earlier = self.health.faults.remove(&check);
        if let Some(error) = failure {
            let since = earlier.map_or(now, |fault| fault.since);
            self.health.faults.insert(check, Fault { since, error });
        }

        let mut lasting = self.health.faults.iter().filter(|(check, fault)| {
            **check == HealthCheck::Command || now.since(fault.since) >= FAULT_TIME_MAX
        });
        self.health.failed = lasting.next().map(|(check, _)| *check);

        if self.health.failure() != before.as_ref() {
            self.capability_report.send_again();
        }
    }

    /// Checks the connection to the masters, and how long all faults have lasted. It is called with
    /// each heartbeat, and when the leader changes.
    pub(super) fn review_health(&mut self, now: Instant) {
        let is_leaderless = self.masters.leader().is_none() && !self.settings.masters.is_empty();
        if is_leaderless {
            self.health.outage_at = now;
        }
        let failure = is_leaderless.then(|| "cannot reach the masters".to_owned());
        self.on_health_checked(HealthCheck::Masters, failure, now);

        if let Some(waited) = self.health.time_without_storage(now) {
            self.return_unstored_results(waited, now);
        }
    }

    /// Gives up the outputs that wait for their upload, so that their chunks run again elsewhere.
    fn return_unstored_results(&mut self, waited: Duration, now: Instant) {
        let mut parcels = Vec::new();
        for (&(job, chunk), ended) in &mut self.results.ended {
            let is_due = ended.state == ResultState::Uploading
                && Duration::from_micros(ended.result.duration_us) <= waited
                && self.jobs.at(job).is_some_and(may_run_again)
                && !self.members.awaits_others(job, chunk);
            let Some(run) = ended.kept.filter(|_| is_due) else {
                continue;
            };

            if ended.result.cause != Cause::Canceled {
                ended.result.cause = Cause::Interrupted;
            }
            parcels.push(Parcel {
                run,
                bundle: None,
                is_refused: false,
            });
        }
        self.results.on_uploaded(None, None, &parcels, now);
    }

    pub(super) fn on_inputs_awaited(
        &mut self,
        runs: &BTreeSet<u64>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(waited) = self.health.time_without_storage(now) else {
            return;
        };

        let mut due = Vec::new();
        for (slot, run) in self.slots.runs() {
            if runs.contains(&run.run)
                && has_waited_longer(run, waited, now)
                && self.jobs.at(run.job).is_some_and(may_run_again)
            {
                due.push(slot);
            }
        }
        for slot in due {
            self.end_run(slot, StopReason::Requeued, now, actions);
        }
    }
}

/// True if the run is still going, and the fault has taken up at least half of its time.
fn has_waited_longer(run: &SlotRun, waited: Duration, now: Instant) -> bool {
    !run.is_ending() && now.since(run.started_at) <= waited * 2
}

/// False if a second run is forbidden, or would certainly find the files of the first one.
fn may_run_again(job: &WorkerJob) -> bool {
    !job.runs_once && !job.shares_paths
}
