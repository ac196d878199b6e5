//! The two searches of a dispatch: the first job in order for a worker, and the best worker for a
//! job.

use std::cmp::Reverse;
use std::ops::Bound;
use std::rc::Rc;

use job::{JobDemand, JobShape, WorkerKind};
use wire::credit::WorkerCapacity;
use wire::{AccountId, Duration, Instant, JobId, NodeId};

use super::capacity_index::{CapacityKey, KindView};
use super::job_data::NEGLIGIBLE_BYTES;
use super::log_view::JobView;
use super::order::{JobRank, PlaceInLine, ShapeView, Tier};
use super::quota_usage::Claimant;
use super::reservation::Opening;
use super::worker_view::WorkerView;
use super::{LoadBalancer, backfill};

/// Maximum number of jobs that are tried when only some time limits fit: at the head of a queue,
/// and (`SHORT_LOOKS_MAX`) among the shortest jobs.
const QUEUE_LOOKS_MAX: usize = 16;
const SHORT_LOOKS_MAX: usize = 64;
/// Maximum number of workers of a kind that are tried for a job that already has a worker.
const WORKER_LOOKS_MAX: usize = 16;

/// The resources that a worker has available for new chunks.
pub(super) struct Vacancy<'a> {
    pub worker: &'a WorkerView,
    /// If set, these resources are used instead of the worker's actual free resources.
    pub assumed_capacity: Option<WorkerCapacity>,
    /// Set if the worker is reserved for a waiting chunk.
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

/// Reasons to avoid a worker that matter more than data locality. Smaller is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_failing: bool,
    has_failed: bool,
    /// Set if the chunk would preempt other runs. Holds the start time of the youngest one.
    preempts: Option<Reverse<Instant>>,
    wastes_gpus: bool,
}

/// How suitable a worker is for a chunk.
#[derive(Clone, Copy)]
struct Preference {
    drawbacks: Drawbacks,
    missing_bytes: u64,
    capacity: CapacityKey,
}

/// Picks the best worker. Compares drawbacks first, then the bytes to fetch (ignoring negligible
/// differences), then the tightness of the fit.
fn best_of(found: &[Preference]) -> Option<&Preference> {
    let (drawbacks, least) = found
        .iter()
        .map(|it| (it.drawbacks, it.missing_bytes))
        .min()?;
    let is_close = |it: &&Preference| {
        it.drawbacks == drawbacks && it.missing_bytes - least <= NEGLIGIBLE_BYTES
    };
    found.iter().filter(is_close).min_by_key(|it| it.capacity)
}

impl Vacancy<'_> {
    fn capacity(&self, is_service: bool, is_preemptible: bool) -> &WorkerCapacity {
        let real = || {
            self.worker
                .load
                .capacity_for(is_service)
                .for_chunk(is_preemptible)
        };
        self.assumed_capacity.as_ref().unwrap_or_else(real)
    }

    /// Returns the reservation that restricts chunks of this shape. Reservations of preemptible
    /// chunks do not restrict other chunks, and vice versa.
    pub fn opening_for(&self, shape: &JobShape) -> Option<&Opening> {
        let opening = self.opening.as_ref();
        opening.filter(|it| it.is_preemptible == shape.requirements.is_preemptible)
    }

    /// Number of chunks that fit into `capacity`, after setting resources aside for its free GPUs.
    fn count_in(&self, capacity: &WorkerCapacity, shape: &JobShape, account: AccountId) -> u64 {
        let need = shape.need_on(&self.worker.kind, account);
        let count = capacity.count_of(&need);
        if count == 0 || !shape.spares_gpus || capacity.free.gpus_milli == 0 {
            return count;
        }

        let mut rest = capacity.clone();
        rest.free.subtract(
            &self.worker.kind.kept_from(shape, capacity.free.gpus_milli),
            1,
        );
        rest.count_of(&need)
    }

    /// Number of the job's chunks that fit, if necessary by preempting others.
    pub fn count_by_capacity(&self, view: &JobView) -> u64 {
        let capacity = self.capacity(view.is_service, view.is_preemptible());
        self.count_in(capacity, &view.shape, view.owner.account)
    }

    /// Number of the job's chunks that fit without preempting any.
    pub fn count_idle(&self, view: &JobView) -> u64 {
        self.capacity(view.is_service, true)
            .count_of(&view.need_on(&self.worker.kind))
    }
}

impl LoadBalancer {
    /// Returns the resources that a worker has available, or `None` if the worker gets no chunks
    /// now.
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
            assumed_capacity: None,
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

    /// True if the worker may run chunks of the job whenever it has enough free resources.
    pub(super) fn may_run(&self, worker: &WorkerView, view: &JobView) -> bool {
        self.demand(view).fits(worker.facts(self.now))
            && self.log.admits(worker.node, &view.shape)
            && worker.refusal_of(view).is_none()
    }

    /// The workers that accept chunks, and could run a chunk of the job if they were idle.
    pub(super) fn workers_for<'a>(
        &'a self,
        view: &'a JobView,
    ) -> impl Iterator<Item = &'a WorkerView> {
        self.workers_among(view, |kind| {
            !view.shape.spares_gpus || view.fits_beside_gpus(kind)
        })
    }

    /// The workers of the selected kinds that accept chunks, and may run the job within its quotas.
    pub(super) fn workers_among<'a>(
        &'a self,
        view: &'a JobView,
        is_selected: impl Fn(&WorkerKind) -> bool + Copy,
    ) -> impl Iterator<Item = &'a WorkerView> {
        let fits = move |kind: &WorkerKind| {
            let mut needs = self
                .indexes
                .order
                .quota_usage
                .needs(view.claimant(Some(kind)));
            is_selected(kind)
                && self.demand(view).misfits_of(kind).next().is_none()
                && (view.is_service || needs.all(|need| need.each <= need.size))
        };

        let placed = view.shape.placement.iter().flatten();
        let placed = placed
            .filter_map(|node| self.workers.get(node))
            .filter(move |worker| worker.listed.is_some() && fits(&worker.kind));
        let of_kinds = self
            .indexes
            .capacity_index
            .serving(view.owner.account)
            .take_while(|_| view.shape.placement.is_none())
            .filter(move |(kind, _)| fits(kind))
            .flat_map(|(_, workers)| workers.nodes())
            .filter_map(|node| self.workers.get(&node));

        placed
            .chain(of_kinds)
            .filter(|worker| self.may_run(worker, view))
    }

    /// Number of the job's chunks that may be sent to this worker now, provided that the job has
    /// that many.
    pub(super) fn count_for(&self, vacancy: &Vacancy<'_>, view: &JobView) -> u64 {
        let count = self.count_of_runs(vacancy, view);
        // With `assumed_capacity`, the caller only wants to know whether the job could use this
        // worker.
        if count == 0 || !view.shape.has_members() || vacancy.assumed_capacity.is_some() {
            return count;
        }
        self.gang_with(vacancy.worker.node, view).is_some().into()
    }

    /// Like `count_for`, but ignores the other workers of a gang.
    pub(super) fn count_of_runs(&self, vacancy: &Vacancy<'_>, view: &JobView) -> u64 {
        match self.count_on(vacancy, view) {
            0 => 0,
            count => count.min(self.count_by_quotas(view, &vacancy.worker.kind, view.time_limit())),
        }
    }

    /// Like `count_of_runs`, but ignores quotas and pools.
    pub(super) fn count_on(&self, vacancy: &Vacancy<'_>, view: &JobView) -> u64 {
        self.count_step();
        let worker = vacancy.worker;
        let mut count = vacancy.count_by_capacity(view);
        if count == 0 || !self.may_run(worker, view) {
            return 0;
        }
        if view.shape.has_members() && !self.has_capacity_for_peers(worker, view) {
            return 0;
        }
        // Self-tests do not count towards any share or quota, so many of them could take all slots.
        if view.shape.is_self_test() && self.has_self_test(worker) {
            return 0;
        }

        if let Some(opening) = vacancy.opening_for(&view.shape)
            && !backfill::fits(view.time_limit(), opening.at, view.shape.grace, self.now)
        {
            count = count.min(opening.count_beside(&view.need_on(&worker.kind)));
        }

        count
            .min(worker.load.chunks)
            .min(self.count_by_health(worker, view))
            .min(self.count_admitted(worker, view))
    }

    /// Number of the job's chunks that quotas and pools would allow with this time limit.
    fn count_by_quotas(
        &self,
        view: &JobView,
        kind: &WorkerKind,
        time_limit: Option<Duration>,
    ) -> u64 {
        if view.is_service {
            return u64::MAX;
        }
        let quota_usage = &self.indexes.order.quota_usage;
        quota_usage.count(view.claimant(Some(kind)), time_limit, self.now)
    }

    /// Number of the job's chunks that disturb no reservation, however long they run.
    pub(super) fn count_without_backfill(&self, vacancy: &Vacancy<'_>, view: &JobView) -> u64 {
        let kind = &vacancy.worker.kind;
        let opening = vacancy.opening_for(&view.shape);
        let beside = opening.map_or(u64::MAX, |it| it.count_beside(&view.need_on(kind)));
        beside.min(self.count_by_quotas(view, kind, None))
    }

    fn has_self_test(&self, worker: &WorkerView) -> bool {
        worker.load.jobs.iter().any(|(job, load)| {
            let view = self.log.jobs.get(job);
            load.holding > 0 && view.is_some_and(|view| view.shape.is_self_test())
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

    /// Number of jobs at the head of a queue that are worth trying, given the quotas and pools.
    fn looks_by_quotas(&self, account: AccountId, shape: &JobShape, kind: &WorkerKind) -> usize {
        let order = &self.indexes.order;
        let chunk = Claimant {
            account,
            shape,
            kind: Some(kind),
        };
        if order.quota_usage.count(chunk, None, self.now) > 0 {
            return usize::MAX;
        }

        let mut views = order
            .queue(account, shape)
            .take(QUEUE_LOOKS_MAX)
            .map(|rank| &self.log.jobs[&rank.job]);
        if views.any(|view| self.count_by_quotas(view, kind, view.time_limit()) > 0) {
            QUEUE_LOOKS_MAX
        } else {
            0
        }
    }

    /// Returns the time limits with which a job of this shape may start, or `None` if no such job
    /// fits, whatever its account and its time limit.
    fn allowed_limits(&self, vacancy: &Vacancy<'_>, shape: &JobShape) -> Option<AllowedLimits> {
        self.count_step();
        let worker = vacancy.worker;
        let free = &vacancy
            .capacity(true, shape.requirements.is_preemptible)
            .free;
        if free.cpus_milli < shape.cpus_milli || free.gpus_milli < shape.requirements.gpus_milli {
            return None;
        }

        let owner = worker.kind.account.unwrap_or_default();
        let need = shape.need_on(&worker.kind, owner);
        if !free.covers(&need.resources) {
            return None;
        }

        let facts = worker.facts(self.now);
        let mut quota_usage = AllowedLimits {
            first: None,
            last: facts.time_left.unwrap_or(Duration::MAX),
        };
        if let Some(opening) = vacancy
            .opening_for(shape)
            .filter(|opening| opening.count_beside(&need) == 0)
        {
            quota_usage.first = Some(Duration::ZERO);
            quota_usage.last =
                quota_usage
                    .last
                    .min(backfill::time_limit_max(opening.at, shape.grace, self.now)?);
        }

        let may_run =
            self.demand_of(shape, owner).fits(facts) && self.log.admits(worker.node, shape);
        (may_run && self.indexes.order.quota_usage.has_pools_for(shape)).then_some(quota_usage)
    }

    /// The first job of a queue that fits.
    fn first_of_queue(
        &self,
        vacancy: &Vacancy<'_>,
        account: AccountId,
        shape: &JobShape,
        quota_usage: AllowedLimits,
    ) -> Option<PlaceInLine> {
        let order = &self.indexes.order;
        let is_service = order.queue(account, shape).next()?.tier == Tier::Service;
        let is_served = shape.placement.is_some()
            || vacancy
                .worker
                .kind
                .account
                .is_none_or(|only| only == account);
        self.count_step();
        let capacity = vacancy.capacity(is_service, shape.requirements.is_preemptible);
        if !is_served || vacancy.count_in(capacity, shape, account) == 0 {
            return None;
        }

        let mut looks = self.looks_by_quotas(account, shape, &vacancy.worker.kind);
        let is_failing = vacancy.worker.failing_for(account).is_some();
        if quota_usage != AllowedLimits::ALL || is_failing || shape.has_members() {
            looks = looks.min(QUEUE_LOOKS_MAX);
        }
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
        let fits = self.count_for(vacancy, &self.log.jobs[&rank.job]) > 0;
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
        let quota_usage = self.allowed_limits(vacancy, shape);
        let only = vacancy
            .worker
            .kind
            .account
            .filter(|_| shape.placement.is_none());

        let of_queues = quota_usage
            .filter(|quota_usage| *quota_usage == AllowedLimits::ALL)
            .into_iter()
            .flat_map(move |quota_usage| {
                let bound = only.map_or(Bound::Unbounded, Bound::Included);
                let accounts = jobs
                    .accounts
                    .range((bound, bound))
                    .filter(move |account| Some(**account) != skipped);
                accounts
                    .map(move |account| self.first_of_queue(vacancy, *account, shape, quota_usage))
            });

        let of_shortest = quota_usage
            .filter(|quota_usage| *quota_usage != AllowedLimits::ALL)
            .into_iter()
            .flat_map(move |quota_usage| {
                let first = (
                    quota_usage.first,
                    JobRank::first_of(Tier::Service),
                    AccountId::First,
                );
                let short = jobs
                    .by_limit
                    .range(first..)
                    .take_while(move |(limit, ..)| *limit <= Some(quota_usage.last));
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

    /// The first job in order that fits, excluding the jobs of the account `skipped`.
    ///
    /// A search in order is quick if many jobs fit, and one over the shapes that fit is quick if
    /// few do. The two searches are interleaved, and the first to finish provides the result.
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

        let cpus_milli = vacancy.capacity(true, false).free.cpus_milli;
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

    /// The workers of each kind that have enough free resources for this shape, the best fit first.
    /// For a placed job, returns its nodes instead.
    pub(super) fn with_capacity<'a>(
        &'a self,
        shape: &'a JobShape,
        kinds: impl Iterator<Item = (&'a Rc<WorkerKind>, &'a KindView)>,
    ) -> impl Iterator<Item = Box<dyn Iterator<Item = NodeId> + 'a>> {
        let placed = shape
            .placement
            .iter()
            .map(|nodes| Box::new(nodes.iter().copied()) as Box<dyn Iterator<Item = _>>);

        let of_kinds = kinds
            .take_while(|_| shape.placement.is_none())
            .filter(move |(kind, _)| {
                self.count_step();
                let demand = self.demand_of(shape, kind.account.unwrap_or_default());
                demand.misfits_of(kind).next().is_none()
            })
            .flat_map(|(kind, workers)| workers.with_capacity(kind, shape))
            .map(|nodes| Box::new(nodes) as Box<dyn Iterator<Item = _>>);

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
        if !self.indexes.order.quota_usage.has_pools_for(shape) {
            return None;
        }

        let kinds = self
            .indexes
            .capacity_index
            .kinds
            .iter()
            .filter(|(kind, _)| {
                let bound = kind.account.map_or(Bound::Unbounded, Bound::Included);
                let mut accounts = jobs.accounts.range((bound, bound));
                accounts.any(|account| self.looks_by_quotas(*account, shape, kind) > 0)
            });
        let has_job = |vacancy: Vacancy<'_>| {
            self.tries_of_shape(&vacancy, shape, jobs, None)
                .any(|it| it.is_some())
        };
        self.with_capacity(shape, kinds)
            .flatten()
            .find(|node| self.vacancy(*node).is_some_and(has_job))
    }

    /// The best worker that can fit the job's next chunk. `known` is a worker that is already known
    /// to fit it.
    pub(super) fn best_worker(&self, job: JobId, known: Option<NodeId>) -> Option<NodeId> {
        let view = &self.log.jobs[&job];
        let preference = |node: NodeId| self.preference(view, node);
        let kinds = self.indexes.capacity_index.serving(view.owner.account);
        let kinds =
            kinds.filter(|(kind, _)| self.count_by_quotas(view, kind, view.time_limit()) > 0);

        let mut found: Vec<Preference> = known.and_then(preference).into_iter().collect();
        for nodes in self.with_capacity(&view.shape, kinds) {
            for (looks, node) in nodes.enumerate() {
                if !found.is_empty() && looks >= WORKER_LOOKS_MAX {
                    break;
                }
                let Some(next) = preference(node) else {
                    continue;
                };
                found.push(next);
                if !next.drawbacks.has_failed
                    && !next.drawbacks.is_failing
                    && next.drawbacks.preempts.is_none()
                    && view.shape.placement.is_none()
                {
                    break;
                }
            }
        }

        let best = *best_of(&found)?;
        if best.missing_bytes > NEGLIGIBLE_BYTES {
            found.extend(
                self.workers_with_data(view, best.capacity.node)
                    .into_iter()
                    .filter_map(preference),
            );
        }
        best_of(&found).map(|best| best.capacity.node)
    }

    /// Rates a worker for the job's next chunk. Returns `None` if the chunk does not fit on the
    /// worker.
    fn preference(&self, view: &JobView, node: NodeId) -> Option<Preference> {
        let vacancy = self.vacancy(node)?;
        if self.count_for(&vacancy, view) == 0 {
            return None;
        }

        let worker = vacancy.worker;
        let window = worker.windows.get(&view.owner.account);
        let mut failures = window.into_iter().flat_map(|window| &window.failures);
        let drawbacks = Drawbacks {
            has_failed: view.has_next_failed_on(node) || failures.any(|it| it.job == view.id),
            is_failing: window.is_some_and(|window| window.fails(view.id)),
            preempts: (vacancy.count_idle(view) == 0)
                .then(|| Reverse(worker.youngest_preemptible().unwrap_or(self.now))),
            wastes_gpus: view.shape.requirements.gpus_milli == 0
                && worker.kind.total.gpus_milli > 0,
        };

        Some(Preference {
            drawbacks,
            missing_bytes: self.missing_bytes(view, node),
            capacity: CapacityKey::new(&vacancy.capacity(view.is_service, true).free, node),
        })
    }
}
