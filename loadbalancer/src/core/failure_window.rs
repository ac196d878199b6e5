//! The failures that count against a worker or against a job. `health.rs` has the rules.

use std::collections::BTreeSet;

use wire::credit::{StreakFailure, fails_account, fails_job};
use wire::job::JobPayment;
use wire::{Duration, Instant, JobId, NodeId};

/// The first pause, and the factor by which it grows with each probe.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 4;
/// Maximum number of failures that a worker may have while a chunk of the job continues to run
/// elsewhere.
const LEAD_MAX: usize = 8;

/// The consecutive failures of one account on one worker. Failures of blamed jobs are excused.
#[derive(Clone, Debug, Default)]
pub struct FailureWindow {
    pub failures: Vec<StreakFailure>,
    /// The number of the last failure that was reported.
    pub last_number: u64,
    /// The arrival times of the first and the last report.
    pub first_at: Instant,
    pub last_at: Instant,
    /// The arrival times of the last `LEAD_MAX` reports.
    arrivals: Vec<Instant>,
    /// See `JobView::buyer_on`.
    pub buyer: Option<JobPayment>,
    /// Number of probes (chunks that were sent one at a time) that have failed.
    pub failed_probes: u32,
    /// True if a probe was sent since the last failure.
    pub is_probed: bool,
}

impl FailureWindow {
    pub fn is_failing(&self) -> bool {
        fails_account(&self.failures)
    }

    pub fn fails(&self, job: JobId) -> bool {
        fails_job(&self.failures, job)
    }

    /// True if this worker has failed many times since the last failure on another worker.
    pub fn outpaces(&self, other: Option<&Self>) -> bool {
        self.arrivals.len() == LEAD_MAX && other.is_none_or(|it| it.last_at < self.arrivals[0])
    }

    /// Drops and excuses failures to match the worker's report.
    pub fn follow(&mut self, reported: &[StreakFailure]) {
        self.failures.retain_mut(|own| {
            let same = reported.iter().find(|it| it.number == own.number);
            own.is_excused |= same.is_some_and(|it| it.is_excused);
            same.is_some()
        });
    }

    pub fn push(&mut self, failure: StreakFailure, now: Instant) {
        if self.failures.iter().all(|it| it.is_excused) {
            self.first_at = now;
        }
        if !self.fails(failure.job) {
            self.failed_probes = 0;
            self.is_probed = false;
        }

        self.failed_probes += u32::from(std::mem::take(&mut self.is_probed));
        self.failures.push(failure);
        self.last_at = now;

        if self.arrivals.len() == LEAD_MAX {
            self.arrivals.remove(0);
        }
        self.arrivals.push(now);
    }

    /// The time of the next probe.
    pub fn paused_until(&self, pause_max: Duration) -> Instant {
        let pause = PAUSE_MIN * PAUSE_FACTOR.saturating_pow(self.failed_probes);
        self.last_at + pause.min(pause_max)
    }
}

/// Whether a job itself is the cause of its failures.
#[derive(Debug)]
pub enum Verdict {
    /// No chunk has succeeded so far.
    Open {
        failed_on: BTreeSet<NodeId>,
        /// Number of the job's chunks that hold resources on the workers on which it has failed.
        holding_there: u64,
    },
    Blamed,
    Succeeded,
}

impl Default for Verdict {
    fn default() -> Self {
        Self::Open {
            failed_on: BTreeSet::new(),
            holding_there: 0,
        }
    }
}
