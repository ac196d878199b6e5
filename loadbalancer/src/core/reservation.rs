//! Reservations and backfill: a wide chunk must not wait forever behind narrow ones.
//!
//! Before a job overtakes a job that cannot start, the overtaken job reserves the resources that it
//! is missing: first in its account's quotas, then in its pools, and then the worker on which it
//! fits soonest. It stops at the first of these that is not free, and keeps the earlier
//! reservations. So a job that waits for a quota or a pool leaves no worker idle, and the next job
//! in order may reserve workers.
//!
//! Other chunks may use reserved resources only if they leave enough for the reservation, or are
//! short (`backfill.rs`). Only one job per account reserves workers, and these count as held by the
//! account, so accounts take turns.
//!
//! Reservations are not sent to workers. Each dispatch recomputes them, so they move to a better
//! worker immediately. `precedence.rs` keeps them with their job, and `open_ended.rs` bounds the
//! wait for runs without a time limit.

use std::collections::{BTreeMap, BTreeSet};

use job::WorkerKind;
use wire::credit::ChunkNeed;
use wire::resources::WHOLE;
use wire::{AccountId, Duration, Instant, JobId, NodeId, Resources};

use super::LoadBalancer;
use super::log_view::{JobView, Shortlist};
use super::order::{PlaceInLine, Tier};
use super::quota_usage::{KeptAmount, Quota, QuotaNeed};
use super::worker_view::WorkerView;

/// Maximum number of reserved workers. Also limits the jobs per dispatch for which no worker can be
/// reserved.
const RESERVATIONS_MAX: usize = 32;
/// Maximum number of jobs of one account for which no worker can be reserved, so that one account
/// cannot use up all attempts.
const PASSED_MAX: usize = 16;
/// Maximum number of workers that are examined to find the one on which a chunk fits soonest. The
/// number is divided among the kinds that fit.
const LOOKS_MAX: usize = 128;
/// Time after which the search for the soonest worker is repeated. In between, only workers that
/// have changed are compared.
pub(super) const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of changed workers that are compared between searches.
const CHANGED_MAX: usize = 4;

/// The reservations of one dispatch.
#[derive(Debug, Default)]
pub struct KeptWorkers {
    kept: BTreeMap<NodeId, KeptFor>,
    /// Accounts whose first job has all the reservations that it can get.
    served: BTreeSet<(Tier, AccountId)>,
    /// Jobs that reserve no worker, because they wait for a quota or a pool, or because no worker
    /// could run them.
    passed: BTreeMap<JobId, AccountId>,
    /// Some of the workers that were fresh at the start of the dispatch.
    changed: Vec<NodeId>,
    /// See `gang_time`.
    gangs: BTreeMap<JobId, Option<Instant>>,
}

/// The reservation on one worker.
#[derive(Clone, Copy, Debug)]
pub struct KeptFor {
    pub job: JobId,
    account: AccountId,
    /// The first sequence number that is sent to the worker under this reservation.
    pub first_sequence: u64,
}

/// The time at which a worker has enough free resources for a chunk.
#[derive(Clone, Debug)]
pub(super) struct Opening {
    /// The time of the opening; `None` if the time limits do not determine it.
    pub at: Option<Instant>,
    /// The dominant share of the worker that is missing now, or if `at` is unknown, after all known
    /// ends.
    shortfall: u64,
    /// The resources that are left over at the time of the opening.
    spare: Resources,
    /// True if a part of each resource that the chunk needs is free now.
    is_partly_idle: bool,
    pub is_preemptible: bool,
}

impl KeptWorkers {
    pub fn on(&self, node: NodeId) -> Option<KeptFor> {
        self.kept.get(&node).copied()
    }

    /// The `GangOpening::at` of a job that has workers reserved for its gang.
    pub fn gang_time(&self, job: JobId) -> Option<Option<Instant>> {
        self.gangs.get(&job).copied()
    }

    pub fn job_of(&self, node: NodeId) -> Option<JobId> {
        self.on(node).map(|kept| kept.job)
    }

    pub fn workers_of(&self, job: JobId) -> impl Iterator<Item = NodeId> {
        self.kept
            .iter()
            .filter(move |(_, kept)| kept.job == job)
            .map(|(node, _)| *node)
    }

    /// Lets the account's next job reserve instead of this one.
    fn pass(&mut self, place: PlaceInLine) {
        let account = place.account.account;
        self.passed.insert(place.job.job, account);
        if self.passed.values().filter(|it| **it == account).count() >= PASSED_MAX {
            self.served.insert((place.account.tier, account));
        }
    }
}

impl Opening {
    /// Number of chunks with this need that leave enough resources for the reservation, however
    /// long they run.
    pub fn count_beside(&self, need: &ChunkNeed) -> u64 {
        self.spare.count_of(&in_whole_gpus(need))
    }

    /// Returns the sort key. The soonest opening has the smallest key.
    pub fn key(&self) -> (Instant, u64) {
        (self.at.unwrap_or(Instant(u64::MAX)), self.shortfall)
    }
}

/// Returns the resources of `need` in whole GPUs, because a fraction of a GPU may need a device of
/// its own.
fn in_whole_gpus(need: &ChunkNeed) -> Resources {
    Resources {
        gpus_milli: need
            .resources
            .gpus_milli
            .div_ceil(WHOLE)
            .saturating_mul(WHOLE),
        ..need.resources.clone()
    }
}

/// True if `free` has a part of each resource in `need`.
fn has_part_of_each(free: &Resources, need: &Resources) -> bool {
    let mut least = Resources {
        cpus_milli: need.cpus_milli.min(1),
        memory: need.memory.min(1),
        gpus_milli: need.gpus_milli.min(1),
        named: need.named.clone(),
    };
    for amount in least.named.values_mut() {
        *amount = (*amount).min(1);
    }
    free.covers(&least)
}

impl LoadBalancer {
    pub(super) fn has_reservations(&self) -> bool {
        !self.indexes.reservations.kept.is_empty() || self.indexes.order.quota_usage.keeps_any()
    }

    /// Ends all reservations. Their workers become fresh, because other chunks may now use their
    /// resources.
    pub(super) fn release_reservations(&mut self) {
        let changed = self
            .indexes
            .fresh_workers
            .iter()
            .take(CHANGED_MAX)
            .copied()
            .collect();
        let before = std::mem::replace(
            &mut self.indexes.reservations,
            KeptWorkers {
                changed,
                ..Default::default()
            },
        );

        self.indexes.order.release_quotas();
        for (node, kept) in before.kept {
            self.indexes.order.stop_keeping(kept.account);
            self.indexes.fresh_workers.insert(node);
        }
    }

    /// The first job that may make a further reservation, if it goes before the job at `before`.
    pub(super) fn next_reserver(&self, before: Option<PlaceInLine>) -> Option<PlaceInLine> {
        let KeptWorkers {
            kept,
            served,
            passed,
            ..
        } = &self.indexes.reservations;
        if kept.len() >= RESERVATIONS_MAX || served.len() + passed.len() >= 2 * RESERVATIONS_MAX {
            return None;
        }

        let order = &self.indexes.order;
        let in_order = order
            .line()
            .filter(|rank| !served.contains(&(rank.tier, rank.account)))
            .filter(|rank| before.is_none_or(|it| order.may_reserve_against(**rank, it.account)))
            .find_map(|rank| {
                self.count_step();
                // A closed queue has no place in the line, so it may be of an earlier tier.
                let job = order
                    .firsts(rank.account)
                    .take_while(|job| job.tier <= rank.tier)
                    .find(|job| {
                        !passed.contains_key(&job.job)
                            && !served.contains(&(job.tier, rank.account))
                    })?;
                Some(PlaceInLine {
                    account: *rank,
                    job: *job,
                })
            })
            .filter(|first| before.is_none_or(|before| *first < before));

        // Precedence is good for one chunk. For further chunks, a job reserves at its own place.
        let tier_max = in_order.or(before).map(|place| place.account.tier);
        let preceding = self
            .jobs_with_precedence()
            .filter(|it| {
                tier_max.is_none_or(|tier| it.rank.tier <= tier)
                    && !served.contains(&(it.rank.tier, it.account))
                    && !passed.contains_key(&it.rank.job)
                    && !kept.values().any(|kept| kept.job == it.rank.job)
            })
            .min_by_key(|it| it.rank.tier);
        preceding
            .map(|it| order.place(it.account, it.rank))
            .or(in_order)
    }

    /// Reserves the resources that the next chunk of a job is missing.
    pub(super) fn reserve(&mut self, place: PlaceInLine) {
        let job = place.job.job;
        let has_worker = self.indexes.reservations.workers_of(job).next().is_some();
        if !has_worker && self.reserve_lacking_quota(job) {
            self.indexes.reservations.pass(place);
        } else if self.log.jobs[&job].shape.has_members() {
            self.reserve_gang(place);
        } else {
            self.reserve_worker(place);
        }
    }

    /// The amounts of quotas and pools that a chunk of the job needs on a worker of this kind.
    pub(super) fn quota_needs(&self, view: &JobView, kind: Option<&WorkerKind>) -> Vec<QuotaNeed> {
        let needs = self.indexes.order.quota_usage.needs(view.claimant(kind));
        needs.filter(|_| !view.is_service).collect()
    }

    /// The kind of worker that fits the job, and on which a chunk counts as the fewest CPUs.
    fn cheapest_kind<'a>(&'a self, view: &'a JobView) -> Option<&'a WorkerKind> {
        let mut cheapest: Option<&WorkerKind> = None;
        loop {
            let least = cheapest.map_or(u64::MAX, |kind| view.shape.billed_cpus_on(kind));
            let mut cheaper = self.workers_among(view, |kind| {
                view.may_reserve(kind) && view.shape.billed_cpus_on(kind) < least
            });
            match cheaper.next() {
                Some(worker) => cheapest = Some(&worker.kind),
                None => return cheapest,
            }
        }
    }

    /// Returns true if the job is blocked by a quota or a pool. Unless an earlier job is already
    /// waiting for that quota or pool, reserves it together with the ones that precede it.
    fn reserve_lacking_quota(&mut self, job: JobId) -> bool {
        let view = &self.log.jobs[&job];
        if self.quota_needs(view, None).is_empty() {
            return false;
        }
        let Some(kind) = self.cheapest_kind(view) else {
            return true;
        };

        let quota_usage = &self.indexes.order.quota_usage;
        let needs = self.quota_needs(view, Some(kind));
        let Some(position) = needs
            .iter()
            .position(|need| quota_usage.shortfall(need) > 0)
        else {
            return false;
        };
        let lacking = &needs[position];
        if lacking.free() < quota_usage.kept(&lacking.quota) {
            return true;
        }

        let freed_at = quota_usage.freed_at(&lacking.quota, quota_usage.shortfall(lacking));
        if matches!(lacking.quota, Quota::Pool(_)) {
            let is_partly_idle = quota_usage.kept(&lacking.quota) < lacking.free();
            self.indexes.precedence.on_reserved(job, is_partly_idle);
        }
        self.preempt_for_pools(job, &needs);
        self.keep_quotas(job, &needs[..position], Some(self.now));
        self.keep_quotas(job, &needs[position..=position], freed_at);
        true
    }

    /// Reserves quotas for a job. A quota that is already available to the job is marked as needed
    /// now: if a short chunk took it, the job would stop reserving the later ones.
    fn keep_quotas(&mut self, job: JobId, needs: &[QuotaNeed], needed_at: Option<Instant>) {
        for need in needs {
            let kept = KeptAmount {
                job,
                amount: need.each,
                needed_at,
                is_preemptible: self.log.jobs[&job].is_preemptible(),
            };
            self.indexes
                .order
                .quota_usage
                .keep(need.quota.clone(), kept);
        }
    }

    /// Reserves a worker for the next chunk of a job that does not fit anywhere.
    fn reserve_worker(&mut self, place: PlaceInLine) {
        let job = place.job.job;
        let account = place.account.account;
        if self.log.jobs[&job].shortlist.search_at <= self.now {
            let shortlist = Shortlist {
                nodes: self.soonest_workers(job),
                search_at: self.now + SEARCH_INTERVAL,
            };
            self.log.jobs.get_mut(&job).expect("it waits").shortlist = shortlist;
        }

        let view = &self.log.jobs[&job];
        let reservations = &self.indexes.reservations;
        let wanted = self.reservations_wanted(view);
        let count = reservations.workers_of(job).count() as u64;

        let judge = |node: &NodeId| {
            let worker = self
                .workers
                .get(node)
                .filter(|_| !reservations.kept.contains_key(node))?;
            Some((self.opening(worker, view)?.key(), *node))
        };
        // On a tie, keep the same worker. Otherwise no worker would ever drain.
        let incumbent = view.shortlist.nodes.iter().find_map(judge);
        let best = incumbent
            .into_iter()
            .chain(reservations.changed.iter().filter_map(judge))
            .min_by_key(|it| it.0);

        let Some((_, node)) = best.filter(|_| count < wanted) else {
            let is_hopeless = wanted == 0 || count == 0 && view.shortlist.nodes.is_empty();
            let reservations = &mut self.indexes.reservations;
            if is_hopeless {
                reservations.pass(place);
            } else {
                reservations.served.insert((place.job.tier, account));
            }
            return;
        };

        if count == 0 {
            let needs = self.quota_needs(view, Some(&self.workers[&node].kind));
            self.keep_quotas(job, &needs, Some(self.now));
        }
        self.keep_worker(node, job, account);
        if count + 1 == wanted {
            self.indexes
                .reservations
                .served
                .insert((place.job.tier, account));
        }
        if best != incumbent {
            let view = self.log.jobs.get_mut(&job).expect("it waits");
            view.shortlist.put_first(node, RESERVATIONS_MAX);
        }
    }

    /// Reserves either all workers or none for the next chunk of a gang job.
    fn reserve_gang(&mut self, place: PlaceInLine) {
        let job = place.job.job;
        let account = place.account.account;
        let view = &self.log.jobs[&job];

        let mut candidates = view.shortlist.nodes.clone();
        let mut opening = self.gang_opening(view, &candidates);
        let mut search_at = view.shortlist.search_at;
        if search_at <= self.now || opening.is_none() && !candidates.is_empty() {
            let all = self.workers_for(view).map(|worker| worker.node);
            candidates.extend(all.filter(|node| !view.shortlist.nodes.contains(node)));
            opening = self.gang_opening(view, &candidates);
            search_at = self.now + SEARCH_INTERVAL;
        }

        let nodes = opening.iter().flat_map(|it| it.nodes.clone()).collect();
        self.log.jobs.get_mut(&job).expect("it waits").shortlist = Shortlist { nodes, search_at };
        let Some(opening) = opening else {
            return self.indexes.reservations.pass(place);
        };

        let kind = &self.workers[&opening.nodes[0]].kind;
        let needs = self.quota_needs(&self.log.jobs[&job], Some(kind));
        self.keep_quotas(job, &needs, Some(self.now));
        for node in opening.nodes {
            self.keep_worker(node, job, account);
        }

        let reservations = &mut self.indexes.reservations;
        reservations.gangs.insert(job, opening.at);
        reservations.served.insert((place.job.tier, account));
    }

    /// Number of the job's chunks that could start if workers had enough free resources.
    fn reservations_wanted(&self, view: &JobView) -> u64 {
        let wanted = if view.is_overdue { 1 } else { view.allowance() };
        if view.is_service {
            return wanted;
        }
        wanted.min(
            self.indexes
                .order
                .quota_usage
                .count_free(view.claimant(None)),
        )
    }

    /// Records a reservation, which counts as held by the account.
    fn keep_worker(&mut self, node: NodeId, job: JobId, account: AccountId) {
        let worker = &self.workers[&node];
        let view = &self.log.jobs[&job];
        let opening = self.opening(worker, view);
        let is_partly_idle = opening.is_some_and(|it| it.is_partly_idle);
        self.indexes.precedence.on_reserved(job, is_partly_idle);

        let need = view.need_on(&worker.kind);
        self.indexes
            .order
            .keep(account, worker.kind.worth_of(&need.resources));

        let kept = KeptFor {
            job,
            account,
            first_sequence: worker.next,
        };
        self.indexes.reservations.kept.insert(node, kept);
    }

    /// Searches the workers on which a chunk of the job fits soonest.
    pub(super) fn soonest_workers(&self, job: JobId) -> Vec<NodeId> {
        let view = &self.log.jobs[&job];
        let mut nodes = view.shortlist.nodes.clone();
        let demand = self.demand(view);
        let kinds = self.indexes.capacity_index.serving(view.owner.account);
        let kinds: Vec<_> = kinds
            .filter(|(kind, _)| view.may_reserve(kind) && demand.misfits_of(kind).next().is_none())
            .collect();

        // The workers that a job names may be anywhere in the index.
        let is_named = !view.shape.requirements.nodes.is_empty();
        let looks = if is_named {
            usize::MAX
        } else {
            (LOOKS_MAX / 2).div_ceil(kinds.len().max(1))
        };
        match &view.shape.placement {
            Some(placed) => nodes.extend(placed.iter().take(LOOKS_MAX)),
            None => nodes.extend(
                kinds
                    .iter()
                    .flat_map(|(_, workers)| workers.most_promising(looks)),
            ),
        }

        let mut seen = BTreeSet::new();
        let judge =
            |node: NodeId| Some((self.opening(self.workers.get(&node)?, view)?.key(), node));
        let mut judged: Vec<_> = nodes
            .into_iter()
            .filter(|node| seen.insert(*node))
            .filter_map(judge)
            .collect();
        judged.sort_by_key(|(key, _)| *key);
        judged
            .into_iter()
            .map(|(_, node)| node)
            .take(RESERVATIONS_MAX)
            .collect()
    }

    /// Returns when this worker will have enough free resources for a chunk of the job, if it gets
    /// no other chunks. Returns `None` if the worker cannot be reserved for the job.
    pub(super) fn opening(&self, worker: &WorkerView, view: &JobView) -> Option<Opening> {
        self.opening_beside(worker, view, &self.held_by_old_runs(worker, view))
    }

    /// Like `opening`, but assumes that the resources in `lasting` never become free.
    pub(super) fn opening_beside(
        &self,
        worker: &WorkerView,
        view: &JobView,
        lasting: &Resources,
    ) -> Option<Opening> {
        self.count_step();
        if worker.listed.is_none()
            || !self.may_run(worker, view)
            || self.count_admitted(worker, view) == 0
            || !view.may_reserve(&worker.kind)
            || self.slowing(worker, view).is_some()
        {
            return None;
        }

        let chunk = view.need_on(&worker.kind);
        let need = in_whole_gpus(&chunk);
        let mut total = worker.total_for(&chunk);
        let services = self.log.services_on(worker.node, &worker.kind);
        for (_, service) in services.filter(|_| !view.is_service) {
            total.subtract(&service.need_on(&worker.kind).resources, 1);
        }
        let is_within_limits = view.is_service
            || self
                .indexes
                .order
                .quota_usage
                .count_free(view.claimant(Some(&worker.kind)))
                > 0;
        if !total.covers(&need) || !is_within_limits {
            return None;
        }

        let capacity = worker
            .load
            .capacity_for(view.is_service)
            .for_chunk(chunk.is_preemptible);
        let mut free = capacity.free.clone();
        free.gpus_milli = capacity
            .devices
            .iter()
            .filter(|device| device.free_milli >= WHOLE)
            .count() as u64
            * WHOLE;
        if chunk.is_memory_reserved {
            free.memory = free.memory.saturating_sub(capacity.memory_in_use);
        }

        let mut later = free.clone();
        let mut at = self.now;
        let freeings = worker.freeings.iter();
        for freeing in freeings.filter(|it| chunk.is_preemptible || !it.is_preemptible) {
            if freeing.at > at && later.covers(&need) {
                break;
            }
            at = at.max(freeing.at);
            // The amounts from the cluster's pools do not belong to the worker.
            later.add(&freeing.resources, 1);
            later.limit_to(&worker.kind.total);
        }

        let at = later.covers(&need).then_some(at);
        total.subtract(lasting, 1);
        if at.is_none() && !total.covers(&need) {
            return None;
        }

        let start = at.unwrap_or(self.now);
        if worker
            .ends_at()
            .is_some_and(|end| end <= start + view.time_limit().unwrap_or_default())
        {
            return None;
        }

        // Backfilled chunks must not make the worker look worse, or the reservation would move.
        let mut missing = need.clone();
        missing.subtract(if at.is_some() { &free } else { &later }, 1);

        let mut spare = later;
        spare.subtract(&need, 1);
        Some(Opening {
            at: self.indexes.reservations.gang_time(view.id).unwrap_or(at),
            shortfall: missing.dominant_share(&worker.kind.total),
            spare,
            is_partly_idle: has_part_of_each(&free, &need),
            is_preemptible: chunk.is_preemptible,
        })
    }
}
