//! Keeps a broken worker from failing much of the work.
//!
//! After five failures in a row, a worker is *failing* for that account, whatever the jobs. It then
//! gets one chunk of the account at a time, a *probe*, with a growing pause. Other accounts are not
//! affected, so none can take a worker from the others. A job is slowed only if it has somewhere
//! else to go: a worker that fits and is not failing.
//!
//! A job that has succeeded nowhere is *blamed* once it has failed on three workers, or on all that
//! fit it, and runs on no other. Its failures then count against no worker.
//!
//! A broken worker must not hide behind these two exceptions. So it is slowed all the same if it
//! keeps failing while chunks of the job run on elsewhere.
//!
//! Workers report their failures with the credit that these free. The log would show them too late.

use std::collections::{BTreeMap, BTreeSet};

use wire::credit::{FAILING_STREAK, StreakFailure};
use wire::{AccountId, Instant, JobId, NodeId};

use super::LoadBalancer;
use super::log_view::JobView;
use super::window::{FailureWindow, Verdict};
use super::worker_view::WorkerView;

/// A job is blamed after failures on so many workers.
const BLAMING_WORKERS: usize = 3;
/// If so many workers that fit a job are all failing, no further one is looked at.
pub(super) const FAILING_LOOKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Health {
    /// The windows that are long enough to slow a job. Some may be gone.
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

/// True if the worker keeps failing for the job, and the job is not blamed for that.
pub(super) fn is_to_blame(worker: &WorkerView, view: &JobView) -> bool {
    let window = worker.windows.get(&view.owner.account);
    window.is_some_and(|it| it.fails(view.id)) && !matches!(view.verdict, Verdict::Blamed)
}

fn failing_accounts(worker: &WorkerView) -> Vec<AccountId> {
    let failing = worker.windows.iter().filter(|(_, it)| it.is_failing());
    failing.map(|(account, _)| *account).collect()
}

impl LoadBalancer {
    /// Brings the windows of a worker up to date with its credit.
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

    /// The window of the job's account, if this worker gets the job's chunks only as probes.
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
        // A chunk that has failed here is left to the workers on which the job runs.
        let is_left = view.holding > 0 && view.untried_range(worker.node).is_none();

        u64::from(!is_trying && !is_paused && !is_left)
    }

    /// The workers that are failing for the account, if they are at most half of all, and more speaks
    /// against them: the account's chunks have succeeded elsewhere since, or a probe has failed. Only
    /// the first counts for a sold worker, which loses its admission by it.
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
