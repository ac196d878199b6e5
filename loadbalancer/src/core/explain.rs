//! Explains why a job is waiting, using the same views and checks as a dispatch.

use std::collections::{BTreeMap, BTreeSet};

use job::recent_use;
use wire::explanation::{Explanation, Obstacle, OccupiedWorker, PausedWorker, RefusingWorker};
use wire::resources::{ResourceName, WHOLE};
use wire::{
    AccountId, Duration, ErrorCode, ExplainJob, JobExplained, JobId, Kind, NodeId, PeerId, Record,
    Resources, error_frame,
};

use super::indexes::rank_of;
use super::log_view::JobView;
use super::order::{JobRank, PlaceInLine, WaitingJob};
use super::quota_usage::Quota;
use super::worker_view::WorkerView;
use super::{Action, LoadBalancer, backfill};

/// Maximum number of workers in each list of an answer.
const PAUSED_MAX: usize = 16;
/// Maximum number of workers of each kind that an answer is based on. Every waiting `zg run` sends
/// this query, so its cost must not grow with the cluster.
const LOOKS_MAX: usize = 32;

/// The waiting jobs that go before a job.
#[derive(Default)]
struct Ahead {
    /// The other accounts that have such jobs.
    accounts: BTreeSet<AccountId>,
    /// Number of such jobs of the job's own account.
    own_jobs: u64,
}

impl LoadBalancer {
    pub(super) fn on_explain_job(&mut self, from: PeerId, request: &ExplainJob) {
        let ExplainJob {
            request,
            job_uuid: job,
            ..
        } = *request;
        if !self.masters.contains(from) {
            let detail = "ask the masters to explain a job";
            let frame = error_frame(
                self.config.node,
                ErrorCode::NotAllowed,
                Some(Kind::ExplainJob),
                request,
                job,
                detail,
            );
            return self.actions.push(Action::Send { to: from, frame });
        }

        self.refresh();
        let explanation = self.explain(job);
        self.send(
            from,
            &JobExplained {
                request,
                ..JobExplained::DEFAULT
            },
            &explanation.to_record(),
        );
    }

    /// Explains why no further chunk of a job starts.
    pub fn explain(&self, job: JobId) -> Explanation {
        if self.primary.is_none() {
            return Explanation {
                obstacle: Obstacle::TakeOver,
                ..Explanation::default()
            };
        }
        let Some(view) = self.log.jobs.get(&job) else {
            return Explanation::default();
        };

        let order = &self.indexes.order;
        let account = view.owner.account;
        let place = order.place_without_kept(account, rank_of(view));
        let ahead = self.ahead_of(place);

        let suspects = self.suspects_of(account);
        let failing = self.health.failing_of(account);
        let paused = failing.take(LOOKS_MAX).filter_map(|node| {
            let worker = self
                .workers
                .get(&node)
                .filter(|it| self.may_run(it, view))?;
            Some(PausedWorker {
                name: worker.full_name(),
                failures: self.slowing(worker, view)?.failures.len() as u32,
                is_suspect: suspects.iter().any(|it| it.node == node),
            })
        });
        let refusing = view
            .refusals
            .keys()
            .filter_map(|node| self.workers.get(node));
        let unreadable_on = refusing
            .clone()
            .filter(|worker| worker.refusal_of(view).is_some_and(|it| it.user.is_none()))
            .map(|worker| worker.full_name());
        let refused_by = refusing.filter_map(|worker| user_refusal(worker, view));

        let mut explanation = Explanation {
            obstacle: self.obstacle(view),
            accounts_ahead: ahead.accounts.len() as u64,
            jobs_ahead: ahead.own_jobs,
            share: recent_use::share_of(order.recent_use(), account),
            weight: order.quota_usage.quotas.weight(account),
            holding: view.holding_chunks(),
            backfilled: view.backfilled.div_ceil(view.shape.width()),
            kept_worker: None,
            open_ended_worker: None,
            capacity_in_ms: None,
            paused_workers: paused.take(PAUSED_MAX).collect(),
            unreadable_on: unreadable_on.take(PAUSED_MAX).collect(),
            refused_by: refused_by.take(PAUSED_MAX).collect(),
            occupied_workers: Vec::new(),
        };

        if matches!(
            explanation.obstacle,
            Obstacle::Scarce { .. } | Obstacle::Occupied { .. }
        ) {
            let samples = self.sample_workers(view);
            let workers = samples.iter().filter_map(|node| self.workers.get(node));
            explanation.occupied_workers = workers
                .filter(|worker| self.may_run(worker, view))
                .filter_map(|worker| occupation(worker, view))
                .take(PAUSED_MAX)
                .collect();
        }

        if matches!(
            explanation.obstacle,
            Obstacle::Scarce { .. } | Obstacle::KeptForGpus { .. }
        ) {
            let kept = self
                .indexes
                .reservations
                .workers_of(job)
                .filter_map(|node| self.workers.get(&node));
            let kept =
                kept.min_by_key(|worker| self.opening(worker, view).map(|opening| opening.key()));
            let soonest = kept.or_else(|| self.workers.get(self.soonest_workers(job).first()?));

            let at = soonest.and_then(|worker| self.opening(worker, view)?.at);
            let time = at
                .filter(|_| kept.is_some() || !view.shape.has_members())
                .map(|at| at.since(self.now))
                .filter(|time| self.stays_first(place, *time));

            explanation.kept_worker = kept.map(|worker| worker.full_name());
            explanation.capacity_in_ms = time.map(|time| time.as_millis() as u64);
            if kept.is_none() && (soonest.is_none() || view.shape.has_members()) {
                explanation.open_ended_worker = self.open_ended_worker(view);
            }
        }
        explanation
    }

    /// Finds the waiting jobs that go before the job at `place`.
    fn ahead_of(&self, place: PlaceInLine) -> Ahead {
        let order = &self.indexes.order;
        let account = place.account.account;
        let tier = place.job.tier;
        let has_precedence = self.indexes.precedence.includes(place.job.job);

        let mut ahead = Ahead::default();
        for rank in order.line().take_while(|rank| **rank < place.account) {
            if rank.account != account && (rank.tier < tier || !has_precedence) {
                ahead.accounts.insert(rank.account);
            }
        }

        let bound = if has_precedence {
            JobRank::first_of(tier)
        } else {
            place.job
        };
        for queue in order.queues(account) {
            ahead.own_jobs += queue.range(..bound).count() as u64;
        }

        for job in self.preceding(place.job) {
            if job.account != account {
                ahead.accounts.insert(job.account);
            } else if bound <= job.rank {
                ahead.own_jobs += 1;
            }
        }
        ahead
    }

    /// The jobs of the same tier that have precedence over this job.
    fn preceding(&self, rank: JobRank) -> impl Iterator<Item = &WaitingJob> {
        self.jobs_with_precedence()
            .take_while(move |it| it.rank.job != rank.job)
            .filter(move |it| it.rank.tier == rank.tier)
    }

    /// The name of a worker that could be reserved for the job, but for its old runs.
    fn open_ended_worker(&self, view: &JobView) -> Option<String> {
        let samples = self.sample_workers(view);
        let mut workers = samples.iter().filter_map(|node| self.workers.get(node));
        let worker = workers.find(|worker| {
            let without_old_runs = self.opening_beside(worker, view, &Resources::default());
            without_old_runs.is_some() && self.opening(worker, view).is_none()
        })?;
        Some(worker.full_name())
    }

    /// True if no job that is waiting now can overtake the job at `place` within `time`.
    fn stays_first(&self, place: PlaceInLine, time: Duration) -> bool {
        let order = &self.indexes.order;
        if self.preceding(place.job).next().is_some() {
            return false;
        }
        if self.indexes.precedence.includes(place.job.job) {
            return !order.has_jobs_before(place.job.tier);
        }

        let queues = order.queues(place.account.account);
        let mut others = queues.flatten().filter(|it| it.job != place.job.job);

        order.stays_ahead(place.account, time)
            && others.all(|other| {
                let mut idle = *other;
                if std::mem::take(&mut idle.holds_some) {
                    idle.turn = self.log.jobs[&other.job].turn;
                }
                place.job < idle
            })
    }

    fn obstacle(&self, view: &JobView) -> Obstacle {
        if view.unheld.is_empty() || view.is_on_hold() {
            return Obstacle::None;
        }
        if view.allowance() == 0 {
            return Obstacle::RunningMax;
        }
        if !self.is_known_enough(view) {
            return Obstacle::TakeOver;
        }

        let samples = self.sample_workers(view);
        let usable = || {
            samples
                .iter()
                .filter_map(|node| self.workers.get(node))
                .filter(|it| it.listed.is_some())
        };

        let demand = self.demand(view);
        let fitting: Vec<&WorkerView> = usable()
            .filter(|worker| demand.fits(worker.facts(self.now)))
            .collect();
        if fitting.is_empty() {
            let mut unfit = self
                .workers
                .values()
                .filter(|it| it.is_unfit && it.peer.is_some());
            if let Some(worker) = unfit.find(|it| self.may_run(it, view)) {
                let name = worker.full_name();
                let why = format!("{name} could run it, but is unhealthy or has a full disk");
                return Obstacle::NoWorker { why };
            }

            let why = demand.refusal(usable().map(|worker| worker.facts(self.now)));
            let none = || {
                format!(
                    "no worker that may run jobs of {} is accepting chunks",
                    view.owner.account
                )
            };
            return Obstacle::NoWorker {
                why: why.unwrap_or_else(none),
            };
        }

        let example = fitting.iter().find_map(|worker| user_refusal(worker, view));
        let fitting: Vec<&WorkerView> = fitting
            .into_iter()
            .filter(|worker| worker.refusal_of(view).is_none())
            .collect();
        if fitting.is_empty() {
            let why = match example {
                Some(RefusingWorker { name, why }) => {
                    format!("no worker can run as its Unix user: {name} {why}")
                }
                None => {
                    "the workers that fit cannot decode the job: upgrade them to the masters' release".into()
                }
            };
            return Obstacle::NoWorker { why };
        }

        if let Some(why) = demand.missing_workers(fitting.len()) {
            return Obstacle::NoWorker { why };
        }

        self.exceeded_quota(view, &fitting)
            .or_else(|| occupied_resource(view, &fitting))
            .unwrap_or_else(|| self.missing_capacity(view, &fitting))
    }

    /// The workers that are most likely to run the job next.
    fn sample_workers(&self, view: &JobView) -> BTreeSet<NodeId> {
        if let Some(placed) = &view.shape.placement {
            return placed.clone();
        }
        // Workers of one kind differ in their names and file systems.
        let looks = if view.shape.requirements.nodes.is_empty() && view.shape.file_systems.is_none()
        {
            LOOKS_MAX.max(2 * view.shape.width() as usize)
        } else {
            usize::MAX
        };
        let kinds = self.indexes.capacity_index.serving(view.owner.account);
        kinds
            .flat_map(|(_, workers)| workers.most_promising(looks))
            .chain(self.soonest_workers(view.id))
            .collect()
    }

    fn exceeded_quota(&self, view: &JobView, fitting: &[&WorkerView]) -> Option<Obstacle> {
        let quota_usage = &self.indexes.order.quota_usage;
        let kinds = fitting.iter().map(|worker| &*worker.kind);
        let cheapest = kinds.min_by_key(|kind| view.shape.billed_cpus_on(kind));

        self.quota_needs(view, cheapest)
            .into_iter()
            .find_map(|need| {
                let kept = quota_usage
                    .kept_from(&need.quota, &view.shape, view.time_limit(), self.now)
                    .take_while(|kept| kept.job != view.id)
                    .fold(0_u64, |sum, kept| sum.saturating_add(kept.amount));
                if need.each <= need.free().saturating_sub(kept) {
                    return None;
                }

                Some(match need.quota {
                    Quota::Account(_, kind) => Obstacle::Quota {
                        kind,
                        held: need.held,
                        limit: need.size,
                        each: need.each,
                        kept,
                    },
                    Quota::Pool(name) => Obstacle::Pool {
                        name,
                        held: need.held,
                        size: need.size,
                        kept,
                    },
                })
            })
    }

    fn missing_capacity(&self, view: &JobView, fitting: &[&WorkerView]) -> Obstacle {
        let mut shortages = BTreeMap::<ResourceName, u64>::new();
        let mut despite_free_capacity = None;
        for worker in fitting {
            let vacancy = self.vacancy(worker.node);
            let vacancy = vacancy.as_ref();
            if vacancy.is_some_and(|vacancy| self.count_for(vacancy, view) > 0) {
                return Obstacle::None;
            }

            let capacity = worker
                .load
                .capacity_for(view.is_service)
                .for_chunk(view.is_preemptible());
            let need = view.need_on(&worker.kind);
            let opening = vacancy
                .and_then(|vacancy| vacancy.opening_for(&view.shape))
                .filter(|_| self.indexes.reservations.job_of(worker.node) != Some(view.id));
            if capacity.count_of(&need) == 0 {
                // Otherwise the free GPUs are fractions, the free memory is in use, or all slots
                // are taken.
                let hidden = match need.resources.gpus_milli {
                    1.. => ResourceName::Gpus,
                    0 if need.is_memory_reserved && capacity.slots > 0 => ResourceName::Memory,
                    0 => ResourceName::Cpus,
                };
                let name = capacity
                    .free
                    .shortages(&need.resources)
                    .into_iter()
                    .next()
                    .unwrap_or(hidden);
                *shortages.entry(name).or_default() += 1;
            } else if vacancy.is_some_and(|vacancy| vacancy.count_by_capacity(view) == 0) {
                despite_free_capacity.get_or_insert(Obstacle::KeptForGpus {
                    worker: worker.full_name(),
                });
            } else if self.slowing(worker, view).is_some() {
                despite_free_capacity.get_or_insert(Obstacle::Paused);
            } else if opening.is_some() || !self.log.admits(worker.node, &view.shape) {
                let limit = opening
                    .and_then(|it| backfill::time_limit_max(it.at, view.shape.grace, self.now));
                despite_free_capacity = Some(Obstacle::Kept {
                    worker: worker.full_name(),
                    time_limit_ms: limit.map(|limit| limit.as_millis() as u64),
                });
            }
        }

        let scarcest = shortages.into_iter().max_by_key(|(_, count)| *count);
        let scarce = scarcest.map(|(name, _)| Obstacle::Scarce {
            resource: name.to_string(),
        });
        despite_free_capacity.or(scarce).unwrap_or_default()
    }
}

/// Returns an obstacle if other programs leave too few workers for a chunk, whichever chunks end.
fn occupied_resource(view: &JobView, fitting: &[&WorkerView]) -> Option<Obstacle> {
    let mut resource = None;
    let mut usable = 0;
    for worker in fitting {
        let need = view.need_on(&worker.kind);
        match worker.total_for(&need).shortages(&need.resources).first() {
            Some(name) => resource = Some(name.to_string()),
            None => usable += 1,
        }
    }

    let resource = resource.filter(|_| usable < view.shape.width())?;
    Some(Obstacle::Occupied { resource })
}

/// Describes the resources that other programs occupy on a worker, if they keep a chunk of the job
/// from starting there, now or even on the idle worker.
fn occupation(worker: &WorkerView, view: &JobView) -> Option<OccupiedWorker> {
    let occupied = &worker.credit.as_ref()?.occupied;
    let need = view.need_on(&worker.kind);
    let wanted = &need.resources;
    let total = worker.total_for(&need);
    let capacity = worker.load.capacity_for(view.is_service);
    let capacity = capacity.for_chunk(need.is_preemptible);

    let lacks_gpus = occupied.gpus_milli > 0 && capacity.free.gpus_milli < wanted.gpus_milli;

    // The system always occupies some memory, which is mentioned only if it makes the difference.
    let free = capacity.free.memory.saturating_sub(capacity.memory_in_use);
    let free_without_others = (capacity.free.memory.saturating_add(occupied.memory))
        .saturating_sub(capacity.memory_in_use);
    let is_decisive = free < wanted.memory && wanted.memory <= free_without_others;
    let lacks_memory = need.is_memory_reserved && (is_decisive || total.memory < wanted.memory);

    (lacks_gpus || lacks_memory).then(|| OccupiedWorker {
        name: worker.full_name(),
        gpus: lacks_gpus.then_some(occupied.gpus_milli / WHOLE),
        memory_left: lacks_memory.then_some(total.memory),
    })
}

/// Returns the reason why the worker cannot run as the job's Unix user, if the worker has reported
/// one.
fn user_refusal(worker: &WorkerView, view: &JobView) -> Option<RefusingWorker> {
    Some(RefusingWorker {
        name: worker.full_name(),
        why: job::user_refusal(worker.refusal_of(view)?.user?, &view.owner),
    })
}
