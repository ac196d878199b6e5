//! Keeps the indexes consistent with the views of workers and jobs.
//!
//! Code that changes a view marks it as stale, and `refresh` updates the indexes. If a waiting
//! chunk fits on a worker, then that worker or the chunk's shape is *fresh*, so a dispatch only
//! needs to examine fresh workers and shapes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use wire::{Instant, JobId, NodeId};

use super::capacity_index::{CapacityIndex, CapacityKey, ListedCapacity};
use super::failure_window::Verdict;
use super::load::{JobLoad, WorkerLoad, freeings};
use super::log_view::JobView;
use super::order::{JobRank, Order, Tier, Turn, WaitingJob};
use super::precedence::Precedence;
use super::reservation::KeptWorkers;
use super::worker_view::{Silence, UNANSWERED_MAX};
use super::{LoadBalancer, Timer};

/// Everything that a primary derives in order to choose chunks and workers.
#[derive(Debug, Default)]
pub struct Indexes {
    pub order: Order,
    pub capacity_index: CapacityIndex,
    pub reservations: KeptWorkers,
    pub precedence: Precedence,
    /// Workers whose free resources may fit a waiting chunk.
    pub fresh_workers: BTreeSet<NodeId>,
    /// The ends of pauses (see `health.rs`), at which workers become fresh.
    pub pause_ends: BTreeSet<(Instant, NodeId)>,
    /// The preemptible jobs that hold part of a cluster pool, each with the worker on which it
    /// runs.
    pub preemptible_in_pools: BTreeSet<(NodeId, JobId)>,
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

    /// Drops all derived data, after a snapshot or a change of epoch.
    pub(super) fn reset_indexes(&mut self) {
        self.indexes = Indexes {
            order: self.indexes.order.emptied(),
            ..Indexes::default()
        };
        self.indexes.order.set_quotas(self.log.quotas.clone());
        for worker in self.workers.values_mut() {
            worker.load = WorkerLoad::default();
            worker.listed = None;
        }
        for view in self.log.jobs.values_mut() {
            if let Verdict::Open { holding_there, .. } = &mut view.verdict {
                *holding_there = 0;
            }
            view.turn = Turn::of(view.number);
            view.backfilled = 0;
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
        let mut load = credit
            .map(|credit| worker.compute_load(credit, &self.log))
            .unwrap_or_else(|| worker.leased_load(&self.log));
        load.appraise(&worker.kind, &self.log.quotas);
        if worker.unanswered.len() >= UNANSWERED_MAX {
            load.chunks = 0;
        }
        let is_usable = credit.is_some() && !worker.is_leaving() && self.is_responsive(worker);

        let worker = self.workers.get_mut(&node).expect("found above");
        let before = std::mem::replace(&mut worker.load, load);
        worker.freeings = worker
            .credit
            .as_ref()
            .map(|credit| freeings(credit, worker.unanswered_ranges(), &worker.load))
            .unwrap_or_default();

        let holding: usize = worker
            .load
            .jobs
            .values()
            .map(|job| job.holding as usize)
            .sum();
        let capacity = worker.load.capacity_for(false);
        let listed = is_usable.then(|| ListedCapacity {
            kind: worker.kind.clone(),
            key: CapacityKey::new(&capacity.idle.free, node),
            key_if_preempted: capacity
                .if_preempted
                .as_ref()
                .map(|it| CapacityKey::new(&it.free, node)),
            drained_at: worker
                .freeings
                .last()
                .map(|last| last.at)
                .filter(|_| worker.freeings.len() >= holding),
        });
        let has_come_or_gone = worker.listed.is_some() != is_usable;
        if worker.listed != listed {
            if let Some(capacity) = &worker.listed {
                self.indexes.capacity_index.remove(capacity);
            }
            if let Some(capacity) = &listed {
                self.indexes.capacity_index.insert(capacity);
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

        if has_come_or_gone {
            self.review_soon();
        }
        self.count_load(node, &before);
        self.read_streaks(node);
        self.drop_or_schedule(node);
    }

    /// Updates the totals that include this worker's load.
    fn count_load(&mut self, node: NodeId, before: &WorkerLoad) {
        let after = &self.workers[&node].load;
        let mut changes = BTreeMap::<JobId, [Option<JobLoad>; 2]>::new();
        for (position, (one, other)) in [(before, after), (after, before)].into_iter().enumerate() {
            for (job, load) in one
                .jobs
                .iter()
                .filter(|(job, load)| other.jobs.get(job) != Some(load))
            {
                changes.entry(*job).or_default()[position] = Some(load.clone());
            }
        }

        for (job, [old, new]) in changes {
            let account = old.as_ref().or(new.as_ref()).expect("one is set").account;
            let old = old.unwrap_or_default();
            let new = new.unwrap_or_default();
            self.indexes
                .order
                .change_load(account, &old, &new, self.now);

            if new.is_preemptible && !new.held.named.is_empty() {
                self.indexes.preemptible_in_pools.insert((node, job));
            } else {
                self.indexes.preemptible_in_pools.remove(&(node, job));
            }
            self.count_job_load(node, job, &old, &new);
        }
    }

    fn count_job_load(&mut self, node: NodeId, job: JobId, old: &JobLoad, new: &JobLoad) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };

        let facts = |view: &JobView| [view.holding > 0, view.allowance() > 0];
        let before = facts(view);
        view.holding = view.holding - u64::from(old.holding) + u64::from(new.holding);
        view.prefetched = view.prefetched - old.prefetched + new.prefetched;
        view.backfilled = view.backfilled - u64::from(old.backfilled) + u64::from(new.backfilled);
        if before != facts(view) {
            self.indexes.stale_jobs.insert(job);
        }

        if new.has_succeeded {
            view.verdict = Verdict::Succeeded;
        }
        if let Verdict::Open {
            failed_on,
            holding_there,
        } = &mut view.verdict
            && failed_on.contains(&node)
        {
            *holding_there = *holding_there - u64::from(old.holding) + u64::from(new.holding);
        }
    }

    fn refresh_job(&mut self, job: JobId) {
        let Some(view) = self.log.jobs.get(&job) else {
            return;
        };
        let is_waiting = view.allowance() > 0 && self.is_known_enough(view);
        let plain_worker = self.worker_without_gpus(view);

        let view = self.log.jobs.get_mut(&job).expect("found above");
        view.set_plain_worker(plain_worker);
        view.waiting_since =
            (is_waiting && view.holding == 0).then(|| view.waiting_since.unwrap_or(self.now));
        let listed = is_waiting.then(|| WaitingJob {
            account: view.owner.account,
            number: view.number,
            rank: rank_of(view),
            shape: view.shape.clone(),
            time_limit: view.time_limit(),
        });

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
        // entry that made us primary. The silent worker's chunks may use up quotas and pools,
        // though.
        let quota_usage = &self.indexes.order.quota_usage;
        let is_bounded = || {
            quota_usage.quotas.is_limited(view.owner.account) || quota_usage.uses_pool(&view.shape)
        };
        self.unknown.is_empty() || Some(view.accepted_in_epoch) == self.epoch() && !is_bounded()
    }

    /// Panics unless the indexes match the views that are not stale.
    pub(super) fn check_indexes(&self) {
        let mut cpus = BTreeMap::new();
        let mut holding = BTreeMap::<JobId, u64>::new();
        for (node, worker) in &self.workers {
            for (job, load) in &worker.load.jobs {
                if !load.is_preemptible {
                    *cpus.entry(load.account).or_default() += load.billed_cpus;
                }
                *holding.entry(*job).or_default() += u64::from(load.holding);
            }
            if !self.indexes.stale_workers.contains(node) && worker.listed.is_some() {
                assert!(
                    !worker.is_leaving() && self.is_responsive(worker),
                    "{node} is listed, but gets no chunks"
                );
                let credit = worker.credit.as_ref().expect("a listed worker has credit");
                let load = worker.compute_load(credit, &self.log);
                assert_eq!(
                    worker.load.capacity_for(false),
                    load.capacity_for(false),
                    "the load of {node} is outdated"
                );
            }
        }

        assert_eq!(
            self.indexes.capacity_index.len(),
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
                let rank =
                    (view.allowance() > 0 && self.is_known_enough(view)).then(|| rank_of(view));
                assert_eq!(
                    view.listed.as_ref().map(|listed| listed.rank),
                    rank,
                    "job {job} is listed wrongly"
                );
            }
        }
    }
}

pub(super) fn rank_of(view: &JobView) -> JobRank {
    let tier = if view.is_service {
        Tier::Service
    } else if view.is_preemptible() {
        Tier::Preemptible
    } else if view.control.is_urgent {
        Tier::Urgent
    } else if view.is_overdue {
        Tier::Overdue
    } else {
        Tier::Ordinary
    };

    let holds_some = view.holding > 0;
    JobRank {
        tier,
        priority: Reverse(view.control.priority),
        holds_some,
        turn: if holds_some {
            Turn::of(view.number)
        } else {
            view.turn
        },
        job: view.id,
    }
}
