//! Re-evaluates two properties of waiting jobs that can change without any event for the job.
//!
//! A job spares GPUs only while it fits on a worker without GPUs. A failing worker does not count
//! if the resources set aside for GPUs exclude the job from a GPU worker, which may be the only
//! healthy worker.
//!
//! The order of accounts alone could starve a job: an account that keeps many otherwise idle CPUs
//! busy may never be first in line for a GPU. So a job that has held no resources for a half-life
//! becomes *overdue*, and its next chunk goes before the ordinary jobs of all accounts. Each
//! account gets one such start per half-life, so shares hardly change.

use std::collections::BTreeMap;

use wire::{AccountId, Duration, Instant, JobId, NodeId};

use super::health::{FAILING_LOOKS_MAX, is_to_blame};
use super::log_view::JobView;
use super::order::Tier;
use super::{LoadBalancer, Timer};

/// Time from the arrival or departure of a worker to the review, which visits all jobs.
const REVIEW_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct OverdueSearch {
    searched_at: Instant,
    /// For each account, the time from which another of its jobs may become overdue.
    allowed_at: BTreeMap<AccountId, Instant>,
}

impl LoadBalancer {
    /// A worker without GPUs that fits the job, if the job has to spare GPUs. A gang job needs one
    /// such worker per member.
    pub(super) fn worker_without_gpus(&self, view: &JobView) -> Option<NodeId> {
        if !view.may_spare_gpus() {
            return None;
        }

        if view.shape.has_members() {
            let plain = self.workers_among(view, |kind| kind.total.gpus_milli == 0);
            let mut healthy = plain.filter(|worker| !is_to_blame(worker, view));
            return Some(healthy.nth(view.shape.width() as usize - 1)?.node);
        }

        let known = view.plain_worker.and_then(|node| self.workers.get(&node));
        let known = known.filter(|it| it.is_listed_without_gpus() && self.may_run(it, view));
        let others = self.workers_among(view, |kind| kind.total.gpus_milli == 0);

        let mut failing = None;
        for worker in known.into_iter().chain(others).take(FAILING_LOOKS_MAX) {
            if !is_to_blame(worker, view) {
                return Some(worker.node);
            }
            failing = failing.or(Some(worker.node));
        }

        let mut shut = self.workers_among(view, |kind| !view.fits_beside_gpus(kind));
        failing.filter(|_| shut.all(|worker| is_to_blame(worker, view)))
    }

    pub(super) fn review_soon(&mut self) {
        self.timers
            .set_earlier(Timer::Review, self.now + REVIEW_DELAY);
    }

    /// Re-evaluates the jobs whose placement rules depend on workers other than the one they are
    /// assigned to.
    pub(super) fn review_jobs(&mut self) {
        for (account, _) in &self.health.failing {
            self.indexes.order.freshen_account(*account);
        }

        for (job, view) in &self.log.jobs {
            if view.listed.is_none() || !view.may_spare_gpus() {
                continue;
            }
            let known = view.plain_worker.and_then(|node| self.workers.get(&node));
            let is_settled = !view.shape.has_members()
                && known.is_some_and(|it| {
                    it.is_listed_without_gpus() && it.ends_at().is_none() && !is_to_blame(it, view)
                });
            if !is_settled && self.worker_without_gpus(view) != view.plain_worker {
                self.indexes.stale_jobs.insert(*job);
            }
        }
        self.dispatch_soon();
    }

    /// Marks each account's longest-waiting job as overdue, if it has waited for at least a
    /// half-life.
    pub(super) fn find_overdue(&mut self) {
        let recent = self.indexes.order.recent_use();
        let half_life = recent.half_life();
        if self.primary.is_none()
            || self.now < self.overdue.searched_at + job::recent_use::step(recent)
        {
            return;
        }
        self.overdue.searched_at = self.now;
        self.overdue.allowed_at.retain(|_, at| self.now < *at);

        let mut waiting: Vec<(Instant, u64, JobId)> = Vec::new();
        for (job, view) in &self.log.jobs {
            let rank = view.listed.as_ref().map(|listed| listed.rank);
            if let Some(since) = view.waiting_since
                && since + half_life <= self.now
                && rank.is_some_and(|rank| rank.tier == Tier::Ordinary)
            {
                waiting.push((since, view.number, *job));
            }
        }
        waiting.sort_unstable();

        for (_, _, job) in waiting {
            let view = &self.log.jobs[&job];
            let account = view.owner.account;
            if self.overdue.allowed_at.contains_key(&account)
                || self.workers_for(view).next().is_none()
            {
                continue;
            }

            self.overdue
                .allowed_at
                .insert(account, self.now + half_life);
            self.log
                .jobs
                .get_mut(&job)
                .expect("listed above")
                .is_overdue = true;
            self.touch_job(job);
        }
    }
}
