//! Keeps the indexes equal to the views of workers and jobs.
//!
//! Code that changes a view marks it as stale, and `refresh` derives the rest. If a waiting chunk
//! fits on a worker, then that worker or the chunk's shape is *fresh*, so a dispatch looks at
//! nothing else.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use wire::{Instant, JobId, NodeId, Resources};

use super::load::{JobLoad, WorkerLoad, freeings};
use super::log_view::JobView;
use super::order::{JobRank, Order, Tier, WaitingJob};
use super::reservation::KeptWorkers;
use super::rooms::{ListedRoom, RoomKey, Rooms};
use super::trials::Trials;
use super::worker_view::{Silence, UNANSWERED_MAX};
use super::{LoadBalancer, Timer};

/// Everything that a primary derives in order to choose chunks and workers.
#[derive(Debug, Default)]
pub struct Indexes {
    pub order: Order,
    pub rooms: Rooms,
    pub reservations: KeptWorkers,
    /// Workers whose room may fit a waiting chunk.
    pub fresh_workers: BTreeSet<NodeId>,
    /// The ends of pauses (see `trials.rs`), at which workers become fresh.
    pub pause_ends: BTreeSet<(Instant, NodeId)>,
    pub stale_workers: BTreeSet<NodeId>,
    pub stale_jobs: BTreeSet<JobId>,
    /// True if the jobs were listed when no worker could hold unknown chunks.
    is_all_known: bool,
}

impl LoadBalancer {
    pub(super) fn touch_worker(&mut self, node: NodeId) {
        self.indexes.stale_workers.insert(node);
        self.timers.set_earlier(Timer::Dispatch, self.now);
    }

    pub(super) fn touch_job(&mut self, job: JobId) {
        if self.primary.is_some() {
            self.indexes.stale_jobs.insert(job);
            self.timers.set_earlier(Timer::Dispatch, self.now);
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.indexes.stale_workers.extend(self.workers.keys());
        if self.primary.is_some() {
            self.indexes.stale_jobs.extend(self.log.jobs.keys());
        }
        self.timers.set_earlier(Timer::Dispatch, self.now);
    }

    /// Drops everything that is derived, after a snapshot or a change of epoch.
    pub(super) fn reset_indexes(&mut self) {
        self.indexes = Indexes::default();
        self.indexes.order.set_quotas(self.log.quotas.clone());
        for worker in self.workers.values_mut() {
            worker.load = WorkerLoad::default();
            worker.listed = None;
        }
        for view in self.log.jobs.values_mut() {
            let has_succeeded = view.trials.has_succeeded();
            view.trials = Trials::default();
            if has_succeeded {
                view.trials.on_success();
            }
            view.holding = 0;
            view.prefetched = 0;
            view.listed = None;
        }
        self.touch_all();
    }

    pub(super) fn refresh(&mut self) {
        while let Some(node) = self.indexes.stale_workers.pop_first() {
            self.refresh_worker(node);
        }
        let is_all_known = self.unknown.is_empty();
        if self.primary.is_some()
            && std::mem::replace(&mut self.indexes.is_all_known, is_all_known) != is_all_known
        {
            self.indexes.stale_jobs.extend(self.log.jobs.keys());
        }
        while let Some(job) = self.indexes.stale_jobs.pop_first() {
            self.refresh_job(job);
        }
        self.indexes
            .order
            .set_capacity(&self.indexes.rooms.capacity);
    }

    fn refresh_worker(&mut self, node: NodeId) {
        let Some(worker) = self.workers.get(&node) else {
            return;
        };

        let is_gone = worker.silence == Silence::Lost || worker.has_stopped();
        let credit = worker
            .credit
            .as_ref()
            .filter(|_| !is_gone || !worker.held.is_empty());
        let pools = &self.log.quotas.pools;
        let mut load = credit
            .map(|credit| worker.compute_load(credit, &self.log, pools))
            .unwrap_or_else(|| worker.leased_load(&self.log, pools));
        if worker.unanswered.len() >= UNANSWERED_MAX {
            load.chunks = 0;
        }
        let is_usable = credit.is_some() && !worker.is_leaving() && self.is_responsive(worker);

        let worker = self.workers.get_mut(&node).expect("found above");
        let before = std::mem::replace(&mut worker.load, load);
        worker.freeings = worker
            .credit
            .as_ref()
            .map(|credit| freeings(credit, worker.unanswered_ranges(), &worker.load.room))
            .unwrap_or_default();

        let holding: usize = worker
            .load
            .jobs
            .values()
            .map(|job| job.holding as usize)
            .sum();
        let listed = is_usable.then(|| ListedRoom {
            kind: worker.kind.clone(),
            key: RoomKey::new(&worker.load.room_for(false).free, node),
            drained_at: worker
                .freeings
                .last()
                .map(|last| last.at)
                .filter(|_| worker.freeings.len() >= holding),
        });
        if worker.listed != listed {
            if let Some(room) = &worker.listed {
                self.indexes.rooms.remove(room);
            }
            if let Some(room) = &listed {
                self.indexes.rooms.insert(room);
            }
            worker.listed = listed;
        }

        if is_usable {
            self.indexes.fresh_workers.insert(node);
        } else {
            self.indexes.fresh_workers.remove(&node);
        }
        if worker.peer.is_some() && worker.silence == Silence::No {
            self.connected.insert(node);
        } else {
            self.connected.remove(&node);
        }

        self.count_load(node, &before);
        self.drop_or_schedule(node);
    }

    /// Updates the sums in which the load of a worker counts.
    fn count_load(&mut self, node: NodeId, before: &WorkerLoad) {
        let after = &self.workers[&node].load;
        let is_moved = before.is_shared != after.is_shared;
        let mut changes = BTreeMap::<JobId, [Option<JobLoad>; 2]>::new();
        for (position, (one, other)) in [(before, after), (after, before)].into_iter().enumerate() {
            for (job, load) in one
                .jobs
                .iter()
                .filter(|(job, load)| is_moved || other.jobs.get(job) != Some(load))
            {
                changes.entry(*job).or_default()[position] = Some(load.clone());
            }
        }

        let is_shared = after.is_shared;
        let nothing = Resources::default();
        for (job, [old, new]) in changes {
            let order = &mut self.indexes.order;
            match (&old, &new) {
                (Some(old), Some(new)) if !is_moved && old.held == new.held => {}
                (Some(old), Some(new)) if !is_moved => {
                    order.change_held(new.account, &old.held, &new.held, is_shared)
                }
                _ => {
                    if let Some(old) = &old {
                        order.change_held(old.account, &old.held, &nothing, before.is_shared);
                    }
                    if let Some(new) = &new {
                        order.change_held(new.account, &nothing, &new.held, is_shared);
                    }
                }
            }
            self.count_job_load(node, job, &old.unwrap_or_default(), new.as_ref());
        }
    }

    fn count_job_load(&mut self, node: NodeId, job: JobId, old: &JobLoad, new: Option<&JobLoad>) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };

        let facts = |view: &JobView| {
            [
                view.holding > 0,
                view.allowance() > 0,
                view.trials.is_at_fault(),
            ]
        };
        let before = facts(view);
        view.holding =
            view.holding - u64::from(old.holding) + new.map_or(0, |new| u64::from(new.holding));
        view.prefetched = view.prefetched - old.prefetched + new.map_or(0, |new| new.prefetched);

        let failures = view.trials.failures(node);
        view.trials.on_load(
            node,
            new,
            view.holding,
            self.config.timings.pause_max,
            self.now,
        );
        if before != facts(view) {
            self.indexes.stale_jobs.insert(job);
        }

        let worker = self.workers.get(&node);
        let buyer = worker.and_then(|worker| view.buyer_on(&worker.kind));
        if view.trials.failures(node) > failures {
            self.indexes
                .pause_ends
                .extend(view.trials.paused_until(node).map(|at| (at, node)));
            if view.trials.has_succeeded() {
                self.blames
                    .add(node, buyer, job, view.trials.failures(node), self.now);
            }
        }

        if new.is_some_and(|new| new.has_succeeded) && !old.has_succeeded {
            self.blames.on_success(node, buyer, job);
            self.on_job_succeeded(job);
        }
    }

    /// Records that a chunk of the job has succeeded, which blames the workers on which it has only
    /// failed.
    pub(super) fn on_job_succeeded(&mut self, job: JobId) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        if view.trials.on_success() {
            for node in view.trials.failing() {
                let worker = self.workers.get(&node);
                let buyer = worker.and_then(|worker| view.buyer_on(&worker.kind));
                self.blames
                    .add(node, buyer, job, view.trials.failures(node), self.now);
                self.indexes
                    .pause_ends
                    .extend(view.trials.paused_until(node).map(|at| (at, node)));
            }
        }
    }

    fn refresh_job(&mut self, job: JobId) {
        let Some(view) = self.log.jobs.get(&job) else {
            return;
        };
        let listed = (view.allowance() > 0 && self.is_known_enough(view)).then(|| WaitingJob {
            account: view.owner.account,
            rank: rank_of(job, view),
            shape: view.shape.clone(),
            time_limit: view.time_limit(),
        });
        let view = self.log.jobs.get_mut(&job).expect("found above");
        let order = &mut self.indexes.order;
        if view.listed != listed {
            if let Some(job) = &view.listed {
                order.remove(job);
            }
            if let Some(job) = &listed {
                order.insert(job);
            }
            view.listed = listed;
        }
        order
            .fresh_shapes
            .extend(view.listed.as_ref().map(|job| job.shape.clone()));
    }

    /// False if the job has to wait for workers that have not reported their chunks since the
    /// take-over.
    pub(super) fn is_known_enough(&self, view: &JobView) -> bool {
        // A silent worker may hold chunks of older jobs, but none of a job that was accepted in our
        // epoch: to assign them, another load balancer would have had to read the log past the
        // entry that made us primary. Its chunks may use up limits and pools, though.
        let order = &self.indexes.order;
        let is_bounded = || order.is_limited(view.owner.account) || order.uses_pool(&view.shape);
        self.unknown.is_empty() || Some(view.accepted_in_epoch) == self.epoch() && !is_bounded()
    }

    /// Panics unless the indexes match the views that are not stale.
    pub(super) fn check_indexes(&self) {
        let mut cpus = BTreeMap::new();
        let mut holding = BTreeMap::<JobId, u64>::new();
        for (node, worker) in &self.workers {
            for (job, load) in &worker.load.jobs {
                *cpus.entry(load.account).or_default() += load.held.cpus_milli;
                *holding.entry(*job).or_default() += u64::from(load.holding);
            }
            if !self.indexes.stale_workers.contains(node) && worker.listed.is_some() {
                assert!(
                    !worker.is_leaving() && self.is_responsive(worker),
                    "{node} is listed, but gets no chunks"
                );
                let credit = worker.credit.as_ref().expect("a listed worker has credit");
                let load = worker.compute_load(credit, &self.log, &self.log.quotas.pools);
                assert_eq!(
                    worker.load.room_for(false),
                    load.room_for(false),
                    "the load of {node} is outdated"
                );
            }
        }

        assert_eq!(
            self.indexes.rooms.len(),
            self.workers
                .values()
                .filter(|worker| worker.listed.is_some())
                .count()
        );
        self.indexes.order.check_invariants(
            self.log
                .jobs
                .values()
                .filter_map(|view| view.listed.as_ref()),
            &cpus,
        );

        let is_current =
            self.primary.is_some() && self.indexes.is_all_known == self.unknown.is_empty();
        for (job, view) in &self.log.jobs {
            assert_eq!(
                view.holding,
                holding.get(job).copied().unwrap_or(0),
                "job {job} holds other resources"
            );
            if is_current && !self.indexes.stale_jobs.contains(job) {
                let rank = (view.allowance() > 0 && self.is_known_enough(view))
                    .then(|| rank_of(*job, view));
                assert_eq!(
                    view.listed.as_ref().map(|listed| listed.rank),
                    rank,
                    "job {job} is listed wrongly"
                );
            }
        }
    }
}

pub(super) fn rank_of(job: JobId, view: &JobView) -> JobRank {
    let tier = match view.control.is_urgent {
        _ if view.is_service => Tier::Service,
        true => Tier::Urgent,
        false => Tier::Ordinary,
    };
    JobRank {
        tier,
        priority: Reverse(view.control.priority),
        holds_some: view.holding > 0,
        number: view.number,
        job,
    }
}
