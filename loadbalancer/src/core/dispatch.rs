//! Assigns chunks to workers on which they can start at once.
//!
//! A chunk is *held* while it is assigned to a worker, whether queued or running. A *held job* is
//! something else: a job that is on hold or has not reached its start time.
//!
//! A job gets resources on a worker only if it is the first job in order (`order.rs`) that fits
//! there. It goes to the best of the workers that have enough free resources (`search.rs`). Jobs
//! that it overtakes get their reservations first (`reservation.rs`). `precedence.rs` describes an
//! exception. When nothing more fits, short chunks are prefetched (`prefetch.rs`).

use std::collections::BTreeSet;

use wire::{Duration, JobId, NodeId};

use super::order::{PlaceInLine, Tier};
use super::reservation::SEARCH_INTERVAL;
use super::{LoadBalancer, Timer};

/// Maximum number of decisions in one turn of the shell's loop. A decision either starts chunks or
/// finds that nothing can start for a worker or shape.
const DECISIONS_MAX: usize = 256;
/// Maximum number of times that a start may move to a better worker, and from there to the job that
/// is first in order for that worker.
const MOVES_MAX: usize = 3;

/// A job, and a worker that has enough free resources for it.
#[derive(Clone, Copy, Debug)]
struct Placing {
    place: PlaceInLine,
    node: NodeId,
}

impl LoadBalancer {
    pub(super) fn dispatch(&mut self) {
        // Each assignment carries a seal (a MAC), and the key for it arrives in `node_welcome`.
        if self.primary.is_none() || !self.masters.is_registered() {
            return self.refresh();
        }
        self.end_delays();
        self.refresh();
        self.release_reservations();
        self.renew_precedence();
        let mut full = BTreeSet::new();
        let mut decisions = 0;
        while decisions < DECISIONS_MAX && self.decide(&mut full) {
            decisions += 1;
        }
        for node in full {
            self.prefetch(node);
        }
        self.refresh();

        self.timers.stop(Timer::Dispatch);
        let wakes = [
            // Yield, so that messages that have arrived in the meantime are handled first.
            (decisions == DECISIONS_MAX).then(|| self.now + Duration::from_micros(1)),
            self.has_reservations().then(|| self.now + SEARCH_INTERVAL),
            self.log.delays.first().map(|(until, _)| *until),
            self.indexes.pause_ends.first().map(|(until, _)| *until),
        ];
        if let Some(at) = wakes.into_iter().flatten().min() {
            self.timers.set(Timer::Dispatch, at);
        }
    }

    /// Releases failed chunks whose retry delay has passed, and workers whose pause has passed.
    fn end_delays(&mut self) {
        while let Some((until, job)) = self
            .log
            .delays
            .first()
            .copied()
            .filter(|(until, _)| *until <= self.now)
        {
            self.log.delays.pop_first();
            if let Some(view) = self.log.jobs.get_mut(&job) {
                view.end_delays(until);
            }
            self.touch_job(job);
        }

        while let Some((_, node)) = self
            .indexes
            .pause_ends
            .first()
            .copied()
            .filter(|(until, _)| *until <= self.now)
        {
            self.indexes.pause_ends.pop_first();
            self.touch_worker(node);
        }
    }

    /// Makes one decision about a fresh worker or shape. Returns false if no worker or shape is
    /// fresh. A worker on which nothing more fits is added to `full`.
    fn decide(&mut self, full: &mut BTreeSet<NodeId>) -> bool {
        if let Some(node) = self.indexes.fresh_workers.first().copied() {
            match self.placing_on(node) {
                Some(placing) => self.start_or_reserve(placing),
                None => {
                    self.indexes.fresh_workers.remove(&node);
                    full.insert(node);
                }
            }
        } else if let Some(shape) = self.indexes.order.fresh_shapes.first().cloned() {
            match self
                .worker_for_shape(&shape)
                .and_then(|node| self.placing_on(node))
            {
                Some(placing) => self.start_or_reserve(placing),
                None => drop(self.indexes.order.fresh_shapes.remove(&shape)),
            }
        } else if !self.indexes.preemptible_in_pools.is_empty()
            && let Some(first) = self.next_reserver(None)
        {
            // Preemptible chunks that hold part of a pool are stopped only for a job that reserves
            // the pool.
            self.reserve(first);
        } else {
            return false;
        }
        true
    }

    fn placing_on(&self, node: NodeId) -> Option<Placing> {
        Some(Placing {
            place: self.first_job(&self.vacancy(node)?, None)?,
            node,
        })
    }

    /// Starts chunks of this job, unless a job that it would overtake can start or needs a
    /// reservation.
    fn start_or_reserve(&mut self, mut placing: Placing) {
        let mut has_reserved = false;
        let place_now = |this: &Self| {
            this.indexes
                .order
                .place(placing.place.account.account, placing.place.job)
        };
        while let Some(first) = self.next_reserver(Some(place_now(self))) {
            if let Some(node) = self.best_worker(first.job.job, None) {
                return self.start(first.job.job, node);
            }
            self.reserve(first);
            has_reserved = true;
        }
        if has_reserved {
            return;
        }

        for _ in 0..MOVES_MAX {
            let better = self
                .best_worker(placing.place.job.job, Some(placing.node))
                .filter(|it| *it != placing.node);
            let Some(node) = better else { break };
            let first = self
                .placing_on(node)
                .filter(|first| first.place < placing.place);
            placing = first.unwrap_or(Placing { node, ..placing });
            if first.is_none() {
                break;
            }
        }

        self.start(placing.place.job.job, placing.node);
    }

    /// Assigns as many chunks of a job as fit on the worker, but none that should go to another
    /// job.
    fn start(&mut self, job: JobId, node: NodeId) {
        // Another stage of the job's pipeline may take its turn.
        self.indexes.precedence.on_served(job);
        let job = self.stage_for(job, node);
        let view = &self.log.jobs[&job];
        if view.shape.has_members() {
            return self.start_gang(job, node);
        }

        let account = view.owner.account;
        let vacancy = self.vacancy(node).expect("the worker has free resources");
        let order = &self.indexes.order;

        let mut count = self.count_for(&vacancy, view).min(view.allowance());
        // Another worker may have idle resources, or younger chunks to preempt.
        count = count.min(vacancy.count_idle(view).max(1));

        let without_backfill = self.count_without_backfill(&vacancy, view);
        if without_backfill > 0 {
            count = count.min(without_backfill);
        }

        let rank = view.listed.as_ref().expect("the job waits").rank;
        if rank.tier == Tier::Overdue {
            count = 1;
        }
        // Starting its first chunk moves the job behind the account's jobs that hold no resources.
        if count > 1 && view.holding == 0 && order.queues(account).flatten().nth(1).is_some() {
            count = 1;
        }

        if count > 1
            && let Some(rival) = self.first_job(&vacancy, Some(account))
        {
            let own = order.place(account, rank).account;
            if rival.account.tier <= own.tier {
                let kind = &vacancy.worker.kind;
                let each = order.share_of(account, kind.worth_of(&view.need_on(kind).resources));
                let lead = rival.account.share.saturating_sub(own.share) / each.max(1);
                count = lead.clamp(1, count.into()) as u64;
            }
        }

        self.assign(node, job, count, None, without_backfill == 0);
        self.refresh();
    }
}
