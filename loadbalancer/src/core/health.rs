//! Prevents a broken worker from failing a large part of the work.
//!
//! After five consecutive failures in any jobs of an account, a worker is *failing* for that
//! account. It then gets one chunk of the account at a time, a *probe*, with a growing pause. Other
//! accounts are not affected, so no account can take a worker away from the others. A job is slowed
//! only if it has an alternative: a worker that fits and is not failing.
//!
//! A job that has not succeeded anywhere is *blamed* once it has failed on three workers, or on all
//! workers that fit it, and is not running on any other. Its failures then do not count against any
//! worker.
//!
//! These two exceptions must not hide a broken worker. So a worker is still slowed if it keeps
//! failing while chunks of the job continue to run elsewhere.
//!
//! Workers report failures together with the credit that the failures free up, because the log
//! would show them too late.

use std::collections::{BTreeMap, BTreeSet};

use wire::credit::{FAILING_STREAK, StreakFailure};
use wire::{AccountId, Instant, JobId, NodeId};

use super::LoadBalancer;
use super::failure_window::{FailureWindow, Verdict};
use super::log_view::JobView;
use super::worker_view::WorkerView;

/// Number of workers on which a job must fail to be blamed.
const BLAMING_WORKERS: usize = 3;
/// Maximum number of failing workers that the search for a healthy worker for a job examines.
pub(super) const FAILING_LOOKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Health {
    /// The failure windows that are long enough to slow a job. Some entries may be stale.
    pub failing: BTreeSet<(AccountId, NodeId)>,
    /// When and where a chunk of each account has last finished.
    pub last_success: BTreeMap<AccountId, (Instant, NodeId)>,
}

impl Health {
    /// The workers in `failing` for one account.
    pub fn failing_of(&self, account: AccountId) -> impl Iterator<Item = NodeId> {
        let pairs = self.failing.range((account, NodeId::NIL)..);
        pairs.map_while(move |(of, node)| (*of == account).then_some(*node))
    }
}

/// True if the job's chunks keep failing on the worker, and the job itself is not blamed for the
/// failures.
pub(super) fn is_to_blame(worker: &WorkerView, view: &JobView) -> bool {
    let window = worker.windows.get(&view.owner.account);
    window.is_some_and(|it| it.fails(view.id)) && !matches!(view.verdict, Verdict::Blamed)
}

fn failing_accounts(worker: &WorkerView) -> Vec<AccountId> {
    let failing = worker.windows.iter().filter(|(_, it)| it.is_failing());
    failing.map(|(account, _)| *account).collect()
}

impl LoadBalancer {
    /// Updates a worker's failure windows from its credit.
    pub(super) fn read_streaks(&mut self, node: NodeId) {
        let worker = self.worker(node);
        let Some(streaks) = worker.credit.as_ref().map(|credit| credit.streaks.clone()) else {
            return;
        };
        let failing_before = failing_accounts(worker);
        worker
            .windows
            .retain(|account, _| streaks.contains_key(account));

        for (account, streak) in streaks {
            let window = self.worker(node).windows.entry(account).or_default();
            window.follow(&streak.failures);
            for failure in streak.failures {
                self.on_failure(node, account, failure);
            }

            let window = &self.workers[&node].windows[&account];
            if window.failures.len() < FAILING_STREAK {
                self.health.failing.remove(&(account, node));
                continue;
            }

            self.health.failing.insert((account, node));
            let until = window.paused_until(self.config.timings.pause_max);
            if self.now < until {
                self.indexes.pause_ends.insert((until, node));
            }
        }

        if failing_accounts(&self.workers[&node]) != failing_before {
            self.review_soon();
        }
    }

    /// Counts a failure, unless it was reported before.
    fn on_failure(&mut self, node: NodeId, account: AccountId, mut failure: StreakFailure) {
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        let view = self.log.jobs.get_mut(&failure.job);
        let view = view.filter(|view| view.owner.account == account && worker.serves(view));

        let window = worker.windows.entry(account).or_default();
        if failure.number <= window.last_number {
            return;
        }
        window.last_number = failure.number;

        if let Some(view) = view {
            match &mut view.verdict {
                Verdict::Blamed => failure.is_excused = true,
                Verdict::Succeeded => {}
                Verdict::Open {
                    failed_on,
                    holding_there,
                } => {
                    if failed_on.insert(node) {
                        *holding_there += u64::from(worker.load.holding(failure.job));
                    }
                }
            }
            window.buyer = view.buyer_on(&worker.kind);
        }
        window.push(failure, self.now);
        self.consider_blame(failure.job);

        // Other workers may have been slowed because this one looked better.
        if self.health.failing_of(account).next().is_some() {
            self.indexes.order.freshen_account(account);
        }
    }

    fn consider_blame(&mut self, job: JobId) {
        let Some(view) = self.log.jobs.get(&job) else {
            return;
        };
        let Verdict::Open {
            failed_on,
            holding_there,
        } = &view.verdict
        else {
            return;
        };
        let have_enough_tried = failed_on.len() >= BLAMING_WORKERS
            || self
                .workers_among(view, |_| true)
                .all(|it| failed_on.contains(&it.node));
        if !have_enough_tried || *holding_there < view.holding {
            return;
        }

        for node in failed_on {
            let worker = self.workers.get_mut(node);
            if let Some(window) = worker.and_then(|it| it.windows.get_mut(&view.owner.account)) {
                for failure in &mut window.failures {
                    failure.is_excused |= failure.job == job;
                }
            }
        }
        self.log.jobs.get_mut(&job).expect("found above").verdict = Verdict::Blamed;
        self.touch_job(job);
    }

    /// Returns the failure window of the job's account, if this worker gets the job's chunks only
    /// as probes.
    pub(super) fn slowing<'a>(
        &self,
        worker: &'a WorkerView,
        view: &JobView,
    ) -> Option<&'a FailureWindow> {
        let account = view.owner.account;
        let window = worker
            .windows
            .get(&account)
            .filter(|it| it.fails(view.id))?;
        let is_blamed = matches!(view.verdict, Verdict::Blamed);

        for other in self.workers_among(view, |_| true).take(FAILING_LOOKS_MAX) {
            let of_other = other.windows.get(&account);
            let is_promising = !is_blamed && of_other.is_none_or(|it| !it.fails(view.id));
            let runs_on = other.load.holding(view.id) > 0 && window.outpaces(of_other);
            if is_promising || runs_on {
                return Some(window);
            }
        }
        None
    }

    /// Number of the job's chunks that the health of this worker allows now.
    pub(super) fn count_by_health(&self, worker: &WorkerView, view: &JobView) -> u64 {
        let Some(window) = self.slowing(worker, view) else {
            return u64::MAX;
        };

        let account = view.owner.account;
        let streak = worker
            .credit
            .as_ref()
            .and_then(|it| it.streaks.get(&account));
        let is_trying = if window.is_failing() {
            streak.is_some_and(|streak| streak.is_trying)
                || worker
                    .unanswered_ranges()
                    .any(|sent| sent.need.account == account)
        } else {
            worker.load.holding(view.id) > 0
        };
        let is_paused = self.now < window.paused_until(self.config.timings.pause_max);
        // A chunk that has failed here is left for the other workers that are running the job.
        let is_left = view.holding > 0 && view.untried_range(worker.node).is_none();

        u64::from(!is_trying && !is_paused && !is_left)
    }

    /// Returns the workers that are suspected of being broken for this account.
    ///
    /// A failing worker is suspect if at most half of all workers are failing and there is further
    /// evidence: the account's chunks have since succeeded elsewhere, or a probe has failed. For a
    /// worker that is paid by another account only the first kind of evidence counts, because
    /// suspicion ends its admission.
    pub(super) fn suspects_of(&self, account: AccountId) -> Vec<&WorkerView> {
        let mut failing: Vec<&WorkerView> = self
            .health
            .failing_of(account)
            .filter_map(|node| self.workers.get(&node))
            .filter(|worker| worker.failing_for(account).is_some())
            .collect();

        if failing.len() * 2 > self.connected.len() {
            return Vec::new();
        }

        let success = self.health.last_success.get(&account);
        let success = success.filter(|(_, node)| failing.iter().all(|it| it.node != *node));

        failing.retain(|worker| {
            let window = &worker.windows[&account];
            success.is_some_and(|(at, _)| window.first_at < *at)
                || window.buyer.is_none() && window.failed_probes > 0
        });
        failing
    }
}
