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
//! Workers report their failures with the credit that these free. The log would show them too late.

use std::collections::{BTreeMap, BTreeSet};

use wire::credit::StreakFailure;
use wire::{AccountId, Instant, JobId, NodeId};

use super::LoadBalancer;
use super::log_view::JobView;
use super::window::{FailureWindow, Verdict};
use super::worker_view::WorkerView;

/// A job is blamed after failures on so many workers.
const BLAMING_WORKERS: usize = 3;
/// If so many workers that fit a job are all failing, no further one is looked at.
const FAILING_LOOKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Health {
    /// It has all pairs that are failing, and may have some that no longer are.
    pub failing: BTreeSet<(NodeId, AccountId)>,
    /// When and where a chunk of each account has last finished.
    pub last_success: BTreeMap<AccountId, (Instant, NodeId)>,
}

impl LoadBalancer {
    /// Brings the windows of a worker up to date with its credit.
    pub(super) fn read_streaks(&mut self, node: NodeId) {
        let worker = self.worker(node);
        let Some(streaks) = worker.credit.as_ref().map(|credit| credit.streaks.clone()) else {
            return;
        };
        worker
            .windows
            .retain(|account, _| streaks.contains_key(account));

        for (account, streak) in streaks {
            let window = self.worker(node).windows.entry(account).or_default();
            window.failures.retain(|it| streak.failures.contains(it));
            for failure in streak.failures {
                self.on_failure(node, account, failure);
            }

            let Some(window) = self.workers[&node].failing_for(account) else {
                self.health.failing.remove(&(node, account));
                continue;
            };
            let until = window.paused_until(self.config.timings.pause_max);
            if self.now < until {
                self.indexes.pause_ends.insert((until, node));
            }
            if self.health.failing.insert((node, account)) {
                // It may have been the last worker that was not failing.
                self.indexes.order.freshen_account(account);
            }
        }
    }

    /// Counts a failure, unless it was reported before.
    fn on_failure(&mut self, node: NodeId, account: AccountId, failure: StreakFailure) {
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
                Verdict::Blamed => return,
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
                .workers_for(view)
                .all(|it| failed_on.contains(&it.node));
        if !have_enough_tried || *holding_there < view.holding {
            return;
        }

        for node in failed_on {
            let worker = self.workers.get_mut(node);
            if let Some(window) = worker.and_then(|it| it.windows.get_mut(&view.owner.account)) {
                window.failures.retain(|failure| failure.job != job);
            }
        }
        self.indexes.order.freshen_account(view.owner.account);
        self.log.jobs.get_mut(&job).expect("found above").verdict = Verdict::Blamed;
    }

    /// The window of the job's account, if this worker gets the job's chunks only as probes.
    pub(super) fn slowing<'a>(
        &self,
        worker: &'a WorkerView,
        view: &JobView,
    ) -> Option<&'a FailureWindow> {
        let account = view.owner.account;
        let window = worker.failing_for(account)?;
        if matches!(view.verdict, Verdict::Blamed) {
            return None;
        }

        let mut others = self.workers_for(view).take(FAILING_LOOKS_MAX);
        others
            .any(|other| other.failing_for(account).is_none())
            .then_some(window)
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
        let is_trying = streak.is_some_and(|streak| streak.is_trying)
            || worker
                .unanswered_ranges()
                .any(|sent| sent.need.account == account);
        let is_paused = self.now < window.paused_until(self.config.timings.pause_max);
        // A chunk that has failed here is left to the workers on which the job runs.
        let is_left = view.holding > 0 && view.untried_range(worker.node).is_none();

        u64::from(!is_trying && !is_paused && !is_left)
    }

    /// True if the worker is failing for the account, and more than that speaks against it: the
    /// account's chunks have succeeded elsewhere since, or a probe has failed. Only the first counts
    /// for a sold worker, which loses its admission by it.
    pub(super) fn is_suspect(&self, worker: &WorkerView, account: AccountId) -> bool {
        let Some(window) = worker.failing_for(account) else {
            return false;
        };

        let success = self.health.last_success.get(&account);
        let succeeds_elsewhere = success.is_some_and(|(at, node)| {
            let other = self.workers.get(node);
            window.first_at < *at && other.is_none_or(|it| it.failing_for(account).is_none())
        });
        succeeds_elsewhere || window.buyer.is_none() && window.failed_probes > 0
    }
}
