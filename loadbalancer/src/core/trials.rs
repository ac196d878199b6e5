//! Keeps a broken worker from failing a whole job.
//!
//! After three failures and no success of a job on a worker, that pair is *in trouble*: it gets one
//! chunk at a time, with a growing pause, until one succeeds. If the job has succeeded nowhere and
//! runs only on workers in trouble, and these are three or all that have tried, the job itself is
//! at fault and fails at full speed. A worker on which several jobs fail that succeed elsewhere is
//! *suspect*. On a sold worker this counts for each buyer, because a buyer can write jobs that fail
//! only there.
//!
//! Workers count the failures, and report them with the credit that they free. The log would show
//! them too late.

use std::collections::BTreeMap;

use wire::job::JobPayment;
use wire::{Duration, Instant, JobId, NodeId};

use super::load::JobLoad;

const FAILURES_MAX: u32 = 3;
/// Number of workers in trouble that put the job at fault.
const TROUBLED_MAX: usize = 3;
/// The first pause. It doubles with each failure, up to `Timings::pause_max`.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// A worker is suspect with two jobs that were in trouble there, or with three that have failed
/// since its last success.
const BLAME_OF_TROUBLE: u32 = 3;
const BLAME_OF_FAILURE: u32 = 2;
const BLAME_MAX: u32 = 6;
/// Time after which a failure no longer makes a worker suspect.
const BLAME_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Number of jobs that are remembered per worker and buyer.
const BLAMES_MAX: usize = 16;

/// How one job has fared on the workers that have ended a chunk of it.
#[derive(Debug, Default)]
pub struct Trials {
    by_worker: BTreeMap<NodeId, Trial>,
    has_succeeded: bool,
    is_at_fault: bool,
    /// Number of workers in trouble, and of the chunks that hold resources there.
    troubled: usize,
    holding_troubled: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Trial {
    failures: u32,
    /// The worker's own count, which starts again when it has forgotten the job.
    reported: u32,
    has_succeeded: bool,
    holding: u32,
    paused_until: Instant,
}

impl Trial {
    fn is_troubled(&self) -> bool {
        !self.has_succeeded && self.failures >= FAILURES_MAX
    }
}

impl Trials {
    /// Records the job's load on a worker; `None` = it has none any more. `holding` counts its
    /// chunks on all workers.
    pub fn on_load(
        &mut self,
        node: NodeId,
        load: Option<&JobLoad>,
        holding: u64,
        pause_max: Duration,
        now: Instant,
    ) {
        let has_ended_some = load.is_some_and(|load| load.failures > 0 || load.has_succeeded);
        if has_ended_some || self.by_worker.contains_key(&node) {
            let trial = self.by_worker.entry(node).or_default();
            if trial.is_troubled() {
                self.troubled -= 1;
                self.holding_troubled -= u64::from(trial.holding);
            }
            trial.holding = load.map_or(0, |load| load.holding);
            if let Some(load) = load.filter(|_| has_ended_some) {
                let new = load
                    .failures
                    .checked_sub(trial.reported)
                    .unwrap_or(load.failures);
                trial.failures = trial.failures.saturating_add(new);
                trial.reported = load.failures;
                trial.has_succeeded |= load.has_succeeded;
                if new > 0 && trial.is_troubled() {
                    trial.paused_until = now
                        + pause_max
                            .min(PAUSE_MIN * 2u32.saturating_pow(trial.failures - FAILURES_MAX));
                }
            }
            if trial.is_troubled() {
                self.troubled += 1;
                self.holding_troubled += u64::from(trial.holding);
            }
        }
        let have_enough_tried =
            self.troubled >= TROUBLED_MAX || self.troubled == self.by_worker.len();
        self.is_at_fault |= !self.has_succeeded
            && self.troubled > 0
            && have_enough_tried
            && holding == self.holding_troubled;
    }

    /// Records that a chunk has succeeded somewhere. Returns false if that was known.
    pub fn on_success(&mut self) -> bool {
        self.is_at_fault = false;
        !std::mem::replace(&mut self.has_succeeded, true)
    }

    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    pub fn is_at_fault(&self) -> bool {
        self.is_at_fault
    }

    /// The end of the pause, if the job gets one chunk at a time on this worker.
    pub fn paused_until(&self, node: NodeId) -> Option<Instant> {
        let trial = self
            .by_worker
            .get(&node)
            .filter(|trial| trial.is_troubled() && !self.is_at_fault)?;
        Some(trial.paused_until)
    }

    /// The number of failures on this worker, unless the job has succeeded there.
    pub fn failures(&self, node: NodeId) -> u32 {
        self.by_worker
            .get(&node)
            .filter(|trial| !trial.has_succeeded)
            .map_or(0, |trial| trial.failures)
    }

    /// The workers on which the job has only failed.
    pub fn failing(&self) -> impl Iterator<Item = NodeId> {
        self.by_worker
            .keys()
            .copied()
            .filter(|node| self.failures(*node) > 0)
    }
}

/// The fund that pays for jobs on a sold worker. `None` stands for all jobs that the worker serves
/// without a sale.
type Buyer = Option<JobPayment>;

/// For each worker and buyer, the jobs that have only failed there but succeed elsewhere.
#[derive(Debug, Default)]
pub struct Blames(BTreeMap<(NodeId, Buyer), BTreeMap<JobId, Blame>>);

#[derive(Clone, Copy, Debug)]
struct Blame {
    weight: u32,
    at: Instant,
}

impl Blames {
    pub fn add(&mut self, node: NodeId, buyer: Buyer, job: JobId, failures: u32, now: Instant) {
        let weight = if failures >= FAILURES_MAX {
            BLAME_OF_TROUBLE
        } else {
            BLAME_OF_FAILURE
        };
        let jobs = self.0.entry((node, buyer)).or_default();
        jobs.insert(job, Blame { weight, at: now });
        if jobs.len() > BLAMES_MAX {
            jobs.pop_first();
        }
    }

    /// Records the first success of a job on a worker.
    pub fn on_success(&mut self, node: NodeId, buyer: Buyer, job: JobId) {
        if let Some(jobs) = self.0.get_mut(&(node, buyer)) {
            jobs.retain(|other, blame| *other != job && blame.weight == BLAME_OF_TROUBLE);
        }
    }

    /// Forgets the failures on a worker that has restarted or left.
    pub fn forget(&mut self, node: NodeId) {
        self.0.retain(|(blamed, _), _| *blamed != node);
    }

    pub fn expire(&mut self, now: Instant) {
        self.0.retain(|_, jobs| {
            jobs.retain(|_, blame| now.since(blame.at) < BLAME_AGE_MAX);
            !jobs.is_empty()
        });
    }

    pub fn is_suspect(&self, node: NodeId, buyer: Buyer) -> bool {
        self.0
            .get(&(node, buyer))
            .is_some_and(|jobs| jobs.values().map(|blame| blame.weight).sum::<u32>() >= BLAME_MAX)
    }

    pub fn suspects(&self) -> impl Iterator<Item = (NodeId, Buyer)> {
        let blamed = self.0.keys().copied();
        blamed.filter(|(node, buyer)| self.is_suspect(*node, *buyer))
    }
}
