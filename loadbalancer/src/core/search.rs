//! The two searches of a dispatch: the first job in order for a worker, and the best worker for a
//! job.

use std::ops::Bound;
use std::rc::Rc;

use wire::credit::WorkerRoom;
use wire::job::{JobDemand, JobShape, WorkerKind};
use wire::{AccountId, Duration, JobId, NodeId};

use super::LoadBalancer;
use super::job_data::NEGLIGIBLE_BYTES;
use super::log_view::JobView;
use super::order::{JobRank, PlaceInLine, ShapeView, Tier};
use super::reservation::Opening;
use super::rooms::{KindView, RoomKey};
use super::worker_view::WorkerView;

/// If only some time limits fit, the number of jobs that are tried at the head of a queue, and
/// among the shortest ones.
const QUEUE_LOOKS_MAX: usize = 16;
const SHORT_LOOKS_MAX: usize = 64;
/// Number of workers of a kind that are tried for a job that already has a worker.
const WORKER_LOOKS_MAX: usize = 16;

/// The room that a worker has for new chunks.
pub(super) struct Vacancy<'a> {
    pub worker: &'a WorkerView,
    /// Replaces the worker's free resources.
    pub assumed_room: Option<WorkerRoom>,
    /// Set if the worker is kept for a waiting chunk.
    pub opening: Option<Opening>,
}

/// The time limits with which a chunk may start. `None` sorts first, and stands for no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct AllowedLimits {
    first: Option<Duration>,
    last: Duration,
}

impl AllowedLimits {
    const ALL: Self = Self {
        first: None,
        last: Duration::MAX,
    };
}

/// The reasons to avoid a worker that outweigh its data. The smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    has_failed: bool,
    is_suspect: bool,
    wastes_gpus: bool,
}

/// The merits of a worker for a chunk.
#[derive(Clone, Copy)]
struct Preference {
    drawbacks: Drawbacks,
    missing_bytes: u64,
    room: RoomKey,
}

/// The best of these workers: the best fit among those with the fewest drawbacks that lack about
/// the fewest bytes.
fn best_of(found: &[Preference]) -> Option<&Preference> {
    let (drawbacks, least) = found
        .iter()
        .map(|it| (it.drawbacks, it.missing_bytes))
        .min()?;
    let is_close = |it: &&Preference| {
        it.drawbacks == drawbacks && it.missing_bytes - least <= NEGLIGIBLE_BYTES
    };
    found.iter().filter(is_close).min_by_key(|it| it.room)
}

impl Vacancy<'_> {
    fn room(&self, is_service: bool) -> &WorkerRoom {
        self.assumed_room
            .as_ref()
            .unwrap_or_else(|| self.worker.load.room_for(is_service))
    }
}

impl LoadBalancer {
    /// `None` if the worker gets no chunks now.
    pub(super) fn vacancy(&self, node: NodeId) -> Option<Vacancy<'_>> {
        self.count_step();
        let worker = self
            .workers
            .get(&node)
            .filter(|worker| worker.listed.is_some() && worker.load.chunks > 0)?;
        let kept_for = self
            .indexes
            .reservations
            .job_of(node)
            .and_then(|job| self.log.jobs.get(&job));
        Some(Vacancy {
            worker,
            assumed_room: None,
            opening: kept_for.and_then(|view| self.opening(worker, view)),
        })
    }

    pub(super) fn demand<'a>(&'a self, view: &'a JobView) -> JobDemand<'a> {
        JobDemand {
            time_limit: view.time_limit(),
            ..self.demand_of(&view.shape, view.owner.account)
        }
    }

    fn demand_of<'a>(&'a self, shape: &'a JobShape, owner: AccountId) -> JobDemand<'a> {
        JobDemand {
            shape,
            owner,
            time_limit: None,
            pools: &self.log.quotas.pools,
        }
    }

    /// True if the worker may run chunks of the job whenever it has room.
    pub(super) fn may_run(&self, worker: &WorkerView, view: &JobView) -> bool {
        self.demand(view).fits(worker.facts(self.now))
            && self.log.admits(worker.node, &view.shape)
            && worker.refusal_of(view).is_none()
    }

    /// Number of the job's chunks that may be sent to this worker now, if it has so many.
    pub(super) fn count_for(&self, vacancy: &Vacancy<'_>, view: &JobView, job: JobId) -> u64 {
        let worker = vacancy.worker;
        let mut count =
            self.count_for_account(vacancy, &view.shape, view.owner.account, view.is_service);
        if count == 0 || !self.may_run(worker, view) {
            return 0;
        }
        // Checkups count towards no share or limit, so many of them could take all slots.
        if view.shape.is_checkup() && self.has_checkup(worker) {
            return 0;
        }

        if let Some(opening) = &vacancy.opening
            && view
                .end_after(self.now)
                .zip(opening.at)
                .is_none_or(|(end, at)| end > at)
        {
            count = count.min(opening.count_beside(&view.need_on(&worker.kind)));
        }

        if let Some(until) = view.trials.paused_until(worker.node) {
            // A chunk that has failed here is left to the workers on which the job runs.
            let is_left = view.holding > 0 && view.untried_range(worker.node).is_none();
            count = count.min(u64::from(
                until <= self.now && worker.load.holding(job) == 0 && !is_left,
            ));
        }

        count
            .min(worker.load.chunks)
            .min(self.count_admitted(worker, view))
    }

    fn has_checkup(&self, worker: &WorkerView) -> bool {
        worker.load.jobs.iter().any(|(job, load)| {
            let view = self.log.jobs.get(job);
            load.holding > 0 && view.is_some_and(|view| view.shape.is_checkup())
        })
    }

    /// Number of further chunks that fit into the CPUs for which the job's project has admitted
    /// this worker.
    pub(super) fn count_admitted(&self, worker: &WorkerView, view: &JobView) -> u64 {
        let Some(admitted) = view.shape.admitted.get(&worker.node) else {
            return u64::MAX;
        };

        let is_of_project = |job: &JobId| {
            self.log
                .jobs
                .get(job)
                .is_some_and(|other| other.funded() == view.funded())
        };
        let of_project = worker
            .load
            .jobs
            .iter()
            .filter(|(job, _)| is_of_project(job));
        let held = of_project.map(|(job, load)| {
            u64::from(load.holding) * self.log.jobs[job].shape.billed_cpus_on(&worker.kind)
        });
        admitted.saturating_sub(held.sum()) / view.shape.billed_cpus_on(&worker.kind).max(1)
    }

    /// The part of `count_for` that is the same for all jobs of a queue.
    fn count_for_account(
        &self,
        vacancy: &Vacancy<'_>,
        shape: &JobShape,
        account: AccountId,
        is_service: bool,
    ) -> u64 {
        self.count_step();
        let need = shape.need_on(&vacancy.worker.kind, account);
        let count = vacancy.room(is_service).count_of(&need);
        if count == 0 || is_service {
            return count;
        }
        let order = &self.indexes.order;
        count
            .min(order.count_within_limits(account, &need.resources))
            .min(order.count_within_pools(shape))
    }

    /// `None` if no job of this shape fits, whatever its account and its time limit.
    fn allowed_limits(&self, vacancy: &Vacancy<'_>, shape: &JobShape) -> Option<AllowedLimits> {
        self.count_step();
        let worker = vacancy.worker;
        let free = &vacancy.room(true).free;
        if free.cpus_milli < shape.cpus_milli || free.gpus_milli < shape.requirements.gpus_milli {
            return None;
        }

        let owner = worker.kind.account.unwrap_or_default();
        let need = shape.need_on(&worker.kind, owner);
        if !free.covers(&need.resources) {
            return None;
        }

        let facts = worker.facts(self.now);
        let mut limits = AllowedLimits {
            first: None,
            last: facts.time_left.unwrap_or(Duration::MAX),
        };
        if let Some(opening) = vacancy
            .opening
            .as_ref()
            .filter(|opening| opening.count_beside(&need) == 0)
        {
            limits.first = Some(Duration::ZERO);
            limits.last = limits
                .last
                .min(opening.at?.since(self.now).checked_sub(shape.grace)?);
        }

        let may_run =
            self.demand_of(shape, owner).fits(facts) && self.log.admits(worker.node, shape);
        (may_run && self.indexes.order.count_within_pools(shape) > 0).then_some(limits)
    }

    /// The first job of a queue that fits.
    fn first_of_queue(
        &self,
        vacancy: &Vacancy<'_>,
        account: AccountId,
        shape: &JobShape,
        limits: AllowedLimits,
    ) -> Option<PlaceInLine> {
        let order = &self.indexes.order;
        let is_service = order.queue(account, shape).next()?.tier == Tier::Service;
        let is_served = shape.placement.is_some()
            || vacancy
                .worker
                .kind
                .account
                .is_none_or(|only| only == account);
        if !is_served || self.count_for_account(vacancy, shape, account, is_service) == 0 {
            return None;
        }

        let looks = if limits == AllowedLimits::ALL {
            usize::MAX
        } else {
            QUEUE_LOOKS_MAX
        };
        order
            .queue(account, shape)
            .take(looks)
            .find_map(|rank| self.place_if_fits(vacancy, account, *rank))
    }

    fn place_if_fits(
        &self,
        vacancy: &Vacancy<'_>,
        account: AccountId,
        rank: JobRank,
    ) -> Option<PlaceInLine> {
        let fits = self.count_for(vacancy, &self.log.jobs[&rank.job], rank.job) > 0;
        fits.then(|| self.indexes.order.place(account, rank))
    }

    /// Tries the jobs of one shape. Each try yields an item, so that the caller can stop at any
    /// time.
    fn tries_of_shape<'a>(
        &'a self,
        vacancy: &'a Vacancy<'_>,
        shape: &'a JobShape,
        jobs: &'a ShapeView,
        skipped: Option<AccountId>,
    ) -> impl Iterator<Item = Option<PlaceInLine>> {
        let limits = self.allowed_limits(vacancy, shape);
        let only = vacancy
            .worker
            .kind
            .account
            .filter(|_| shape.placement.is_none());

        let of_queues = limits
            .filter(|limits| *limits == AllowedLimits::ALL)
            .into_iter()
            .flat_map(move |limits| {
                let bound = only.map_or(Bound::Unbounded, Bound::Included);
                let accounts = jobs
                    .accounts
                    .range((bound, bound))
                    .filter(move |account| Some(**account) != skipped);
                accounts.map(move |account| self.first_of_queue(vacancy, *account, shape, limits))
            });

        let of_shortest = limits
            .filter(|limits| *limits != AllowedLimits::ALL)
            .into_iter()
            .flat_map(move |limits| {
                let first = (
                    limits.first,
                    JobRank::first_of(Tier::Service),
                    AccountId::First,
                );
                let short = jobs
                    .by_limit
                    .range(first..)
                    .take_while(move |(limit, ..)| *limit <= Some(limits.last));
                let is_wanted = move |account: &AccountId| {
                    Some(*account) != skipped
                        && only.is_none_or(|only| only == *account)
                        && jobs.accounts.contains(account)
                };
                let wanted = short
                    .filter(move |(_, _, account)| is_wanted(account))
                    .take(SHORT_LOOKS_MAX);
                wanted.map(move |(_, rank, account)| self.place_if_fits(vacancy, *account, *rank))
            });

        std::iter::once(None).chain(of_queues).chain(of_shortest)
    }

    /// The first job in order that fits, except those of the account `skipped`.
    ///
    /// A search in order is quick if many jobs fit, and one over the shapes that fit is quick if
    /// few do. The two take turns, and the first to end has the answer.
    pub(super) fn first_job(
        &self,
        vacancy: &Vacancy<'_>,
        skipped: Option<AccountId>,
    ) -> Option<PlaceInLine> {
        let order = &self.indexes.order;
        let mut in_order = order
            .line()
            .filter(|rank| Some(rank.account) != skipped)
            .flat_map(|rank| {
                order.heads(rank).map(|(_, shape)| {
                    self.first_of_queue(
                        vacancy,
                        rank.account,
                        shape,
                        self.allowed_limits(vacancy, shape)?,
                    )
                })
            });

        let cpus_milli = vacancy.room(true).free.cpus_milli;
        let narrow = order
            .shapes
            .iter()
            .take_while(|(shape, _)| shape.cpus_milli <= cpus_milli);
        let by_shape =
            narrow.flat_map(|(shape, jobs)| self.tries_of_shape(vacancy, shape, jobs, skipped));

        let mut best = None;
        for found in by_shape {
            best = best.into_iter().chain(found).min();
            if let Some(Some(first)) = in_order.next() {
                return best.into_iter().chain([first]).min();
            }
        }
        best
    }

    /// The workers of each kind that have room for this shape, the best fit first. A placed job has
    /// its nodes instead.
    fn with_room<'a>(
        &'a self,
        shape: &'a JobShape,
        kinds: impl Iterator<Item = (&'a Rc<WorkerKind>, &'a KindView)>,
    ) -> impl Iterator<Item = Box<dyn Iterator<Item = NodeId> + 'a>> {
        let placed = shape
            .placement
            .iter()
            .map(|nodes| Box::new(nodes.iter().copied()) as Box<dyn Iterator<Item = _>>);

        let of_kinds =
            kinds
                .take_while(|_| shape.placement.is_none())
                .filter_map(move |(kind, workers)| {
                    self.count_step();
                    let owner = kind.account.unwrap_or_default();
                    let may_run = self
                        .demand_of(shape, owner)
                        .misfits_of(kind)
                        .next()
                        .is_none();
                    let nodes = may_run
                        .then(|| workers.with_room(&shape.need_on(kind, owner).resources))?;
                    Some(Box::new(nodes) as Box<dyn Iterator<Item = _>>)
                });

        placed.chain(of_kinds)
    }

    /// Any worker on which a job of this shape fits.
    pub(super) fn worker_for_shape(&self, shape: &JobShape) -> Option<NodeId> {
        let jobs = self
            .indexes
            .order
            .shapes
            .get(shape)
            .filter(|jobs| !jobs.accounts.is_empty())?;
        if self.indexes.order.count_within_pools(shape) == 0 {
            return None;
        }

        let waits = |account: AccountId| jobs.accounts.contains(&account);
        let kinds = self
            .indexes
            .rooms
            .kinds
            .iter()
            .filter(|(kind, _)| kind.account.is_none_or(waits));
        let has_job = |vacancy: Vacancy<'_>| {
            self.tries_of_shape(&vacancy, shape, jobs, None)
                .any(|it| it.is_some())
        };
        self.with_room(shape, kinds)
            .flatten()
            .find(|node| self.vacancy(*node).is_some_and(has_job))
    }

    /// The best worker that has room for the job's next chunk. `known` is one that has room.
    pub(super) fn best_worker(&self, job: JobId, known: Option<NodeId>) -> Option<NodeId> {
        let view = &self.log.jobs[&job];
        let preference = |node: NodeId| {
            let vacancy = self
                .vacancy(node)
                .filter(|vacancy| self.count_for(vacancy, view, job) > 0)?;
            let drawbacks = Drawbacks {
                has_failed: view.has_next_failed_on(node) || view.trials.failures(node) > 0,
                is_suspect: self
                    .blames
                    .is_suspect(node, view.buyer_on(&vacancy.worker.kind)),
                wastes_gpus: view.shape.requirements.gpus_milli == 0
                    && vacancy.worker.kind.total.gpus_milli > 0,
            };
            let room = RoomKey::new(&vacancy.room(view.is_service).free, node);
            Some(Preference {
                drawbacks,
                missing_bytes: self.missing_bytes(view, node),
                room,
            })
        };

        let mut found: Vec<Preference> = known.and_then(preference).into_iter().collect();
        for nodes in self.with_room(&view.shape, self.indexes.rooms.serving(view.owner.account)) {
            for (looks, node) in nodes.enumerate() {
                if !found.is_empty() && looks >= WORKER_LOOKS_MAX {
                    break;
                }
                let Some(next) = preference(node) else {
                    continue;
                };
                found.push(next);
                if !next.drawbacks.has_failed
                    && !next.drawbacks.is_suspect
                    && view.shape.placement.is_none()
                {
                    break;
                }
            }
        }

        let best = *best_of(&found)?;
        if best.missing_bytes > NEGLIGIBLE_BYTES {
            found.extend(
                self.workers_with_data(view, best.room.node)
                    .into_iter()
                    .filter_map(preference),
            );
        }
        best_of(&found).map(|best| best.room.node)
    }
}
