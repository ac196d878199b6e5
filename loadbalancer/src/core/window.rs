//! The failures that count against a worker or against a job. `health.rs` has the rules.

use std::collections::BTreeSet;

use wire::credit::{FAILING_STREAK, StreakFailure};
use wire::job::JobPayment;
use wire::{Duration, Instant, NodeId};

/// The first pause, and the factor by which it grows with each probe.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 4;

/// The failures in a row of one account on one worker, without those of blamed jobs.
#[derive(Clone, Debug, Default)]
pub struct FailureWindow {
    pub failures: Vec<StreakFailure>,
    /// The number of the last failure that was reported.
    pub last_number: u64,
    /// The arrival of the first and of the last report.
    pub first_at: Instant,
    pub last_at: Instant,
    /// See `JobView::buyer_on`.
    pub buyer: Option<JobPayment>,
    /// Number of chunks that were sent one at a time, and have failed.
    pub failed_probes: u32,
    /// True if such a chunk was sent since the last failure.
    pub is_probed: bool,
}

impl FailureWindow {
    pub fn is_failing(&self) -> bool {
        self.failures.len() >= FAILING_STREAK
    }

    pub fn push(&mut self, failure: StreakFailure, now: Instant) {
        if self.failures.is_empty() {
            self.first_at = now;
        }
        if !self.is_failing() {
            self.failed_probes = 0;
            self.is_probed = false;
        }

        self.failed_probes += u32::from(std::mem::take(&mut self.is_probed));
        self.failures.push(failure);
        self.last_at = now;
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
        /// Number of its chunks that hold resources on these workers.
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
