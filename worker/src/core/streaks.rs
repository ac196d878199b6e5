//! Counts the consecutive failed runs of each account. Load balancers evaluate these streaks.
//!
//! A run ends a streak if it succeeds, or has run for a minute. The failures of other jobs still
//! count for those jobs, because the worker may be missing something that only they need.
//!
//! A run that started before the first failed run shows only that the worker used to work. It ends
//! only a short streak, and only if a run that started between the failed runs has outlived them.

use std::collections::BTreeMap;

use wire::credit::{
    FailureStreak, STREAK_LENGTH_MAX, STREAKS_MAX, StreakFailure, fails_account, fails_job,
};
use wire::{AccountId, Cause, Duration, Instant, JobId};

use super::Worker;
use super::slots::{SlotRun, Slots};

/// A run of this age counts as a success.
pub(super) const PROVEN_AGE: Duration = Duration::from_secs(60);
/// A streak expires this long after its last failure.
const STREAK_AGE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(super) struct Streaks {
    by_account: BTreeMap<AccountId, Streak>,
    /// The number of the last failure.
    last_number: u64,
    /// Runs that reached `PROVEN_AGE` before this time have been counted.
    aged_at: Instant,
}

#[derive(Debug, Default)]
struct Streak {
    failures: Vec<StreakFailure>,
    /// The number of the run that failed first.
    first_run: u64,
    /// The highest run number at that time. Appended runs up to it may have started earlier.
    last_appended: u64,
    /// True if a run that started between the first and the last failed one has outlived them.
    has_gap: bool,
    last_at: Instant,
}

impl Streaks {
    pub(super) fn is_failing(&self, account: AccountId, job: JobId) -> bool {
        let streak = self.by_account.get(&account);
        streak.is_some_and(|streak| fails_job(&streak.failures, job))
    }

    /// Records the outcome of a run. Runs that were stopped or reused are ignored.
    pub(super) fn on_ended(
        &mut self,
        account: AccountId,
        run: &SlotRun,
        slots: &Slots,
        last_run: u64,
        now: Instant,
    ) {
        let Some(result) = run.result.filter(|result| !result.is_reused()) else {
            return;
        };
        let is_cut_short = matches!(
            result.cause,
            Cause::Canceled
                | Cause::Requeued
                | Cause::WorkerEnded
                | Cause::Interrupted
                | Cause::NotUploaded
        );
        // Programs that continue from a checkpoint all reach their time limit at the same time.
        let has_used_its_time =
            result.cause == Cause::Timeout && PROVEN_AGE <= now.since(run.started_at);

        if result.cause == Cause::None {
            self.on_success(account, run);
        } else if !is_cut_short && !has_used_its_time {
            self.on_failure(account, run, slots, last_run, now);
        }
    }

    fn on_success(&mut self, account: AccountId, run: &SlotRun) {
        let Some(streak) = self.by_account.get_mut(&account) else {
            return;
        };
        let is_doubtful = streak.has_gap && !fails_account(&streak.failures);
        let may_be_earlier = run.is_appended && run.run <= streak.last_appended;
        if may_be_earlier || run.run < streak.first_run && !is_doubtful {
            return;
        }

        streak.failures.retain(|failure| failure.job != run.job);
        for failure in &mut streak.failures {
            failure.is_excused = true;
        }
        if streak.failures.is_empty() {
            self.by_account.remove(&account);
        }
    }

    fn on_failure(
        &mut self,
        account: AccountId,
        run: &SlotRun,
        slots: &Slots,
        last_run: u64,
        now: Instant,
    ) {
        let streak = self.by_account.entry(account).or_default();
        if streak.failures.iter().all(|failure| failure.is_excused) {
            streak.first_run = run.run;
            streak.last_appended = last_run;
        }
        streak.has_gap = slots.runs().any(|(_, other)| {
            (streak.first_run..run.run).contains(&other.run)
                && !other.is_ending()
                && slots.need_of(other.run).account == account
        });

        self.last_number += 1;
        streak.last_at = now;
        streak.failures.push(StreakFailure {
            number: self.last_number,
            job: run.job,
            is_excused: false,
        });
        if streak.failures.len() > STREAK_LENGTH_MAX {
            streak.failures.remove(0);
        }

        if self.by_account.len() > STREAKS_MAX
            && let Some((&oldest, _)) = self.by_account.iter().min_by_key(|(_, it)| it.last_at)
        {
            self.by_account.remove(&oldest);
        }
    }
}

impl Worker {
    /// Ends expired streaks, and the streaks of accounts with a run that has just reached
    /// `PROVEN_AGE`.
    pub(super) fn age_streaks(&mut self, now: Instant) {
        let streaks = &mut self.streaks;
        let since = std::mem::replace(&mut streaks.aged_at, now);
        streaks
            .by_account
            .retain(|_, streak| now.since(streak.last_at) < STREAK_AGE_MAX);
        if streaks.by_account.is_empty() {
            return;
        }

        for (_, run) in self.slots.runs() {
            if !run.is_ending() && (since..now).contains(&(run.started_at + PROVEN_AGE)) {
                streaks.on_success(self.slots.need_of(run.run).account, run);
            }
        }
    }

    /// See `Credit::streaks`.
    pub(super) fn reported_streaks(&self) -> BTreeMap<AccountId, FailureStreak> {
        let mut reported = BTreeMap::new();
        for (account, streak) in &self.streaks.by_account {
            let has_new_run = self.slots.runs().any(|(_, run)| {
                streak.first_run < run.run
                    && self.streaks.aged_at <= run.started_at + PROVEN_AGE
                    && self.slots.need_of(run.run).account == *account
            });
            let is_starting = self
                .jobs
                .all()
                .any(|(_, job)| job.running < job.holding && job.need.account == *account);

            let streak = FailureStreak {
                failures: streak.failures.clone(),
                is_trying: has_new_run || is_starting,
            };
            reported.insert(*account, streak);
        }
        reported
    }
}
