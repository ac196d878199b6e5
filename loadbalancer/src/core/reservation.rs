//! Reservations and backfill: a wide chunk must not wait for ever behind narrow ones.
//!
//! Before a job overtakes another that fits nowhere, the worker on which that one fits soonest is
//! kept for it. Chunks go there only if they end before then, or leave enough room. Only the first
//! waiting job of an account reserves, and a reservation counts towards the account's share, so
//! accounts take turns.
//!
//! Nothing is sent for a reservation. Each dispatch starts without any, so they pass to a better
//! chunk at once.

use std::collections::{BTreeMap, BTreeSet};

use wire::credit::ChunkNeed;
use wire::resources::WHOLE;
use wire::{AccountId, Duration, Instant, JobId, NodeId, Resources};

use super::LoadBalancer;
use super::log_view::{JobView, Shortlist};
use super::order::{PlaceInLine, Tier};
use super::worker_view::WorkerView;

/// Maximum number of kept workers, and of the jobs per dispatch for which none can be kept.
const RESERVATIONS_MAX: usize = 32;
/// Number of workers that a search for the soonest one looks at. It is divided among the kinds that
/// fit.
const LOOKS_MAX: usize = 128;
/// Time after which that search is repeated. In between, only workers that have changed are
/// compared.
pub(super) const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Number of changed workers that are compared.
const CHANGED_MAX: usize = 4;

/// The reservations of one dispatch.
#[derive(Debug, Default)]
pub struct KeptWorkers {
    kept: BTreeMap<NodeId, KeptFor>,
    /// Accounts whose first job has all the reservations that it can get.
    served: BTreeSet<(Tier, AccountId)>,
    /// Jobs that no worker could run now, however long it was kept.
    hopeless: BTreeSet<JobId>,
    /// Some of the workers that were fresh at the start.
    changed: Vec<NodeId>,
}

/// The reservation on one worker.
#[derive(Clone, Copy, Debug)]
pub struct KeptFor {
    pub job: JobId,
    account: AccountId,
    /// The first sequence number that is sent to the worker under this reservation.
    pub first_sequence: u64,
}

/// When a worker has room for a chunk.
#[derive(Clone, Debug)]
pub(super) struct Opening {
    /// `None` = time limits do not say.
    pub at: Option<Instant>,
    /// The dominant share of the worker that is missing now.
    lack: u64,
    /// What will be left then.
    spare: Resources,
}

impl KeptWorkers {
    pub fn on(&self, node: NodeId) -> Option<KeptFor> {
        self.kept.get(&node).copied()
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

    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }
}

impl Opening {
    /// Number of chunks with this need that leave enough room, however long they run.
    pub fn count_beside(&self, need: &ChunkNeed) -> u64 {
        self.spare.count_of(&in_whole_gpus(need))
    }

    /// The smallest is the soonest.
    pub fn key(&self) -> (Instant, u64) {
        (self.at.unwrap_or(Instant(u64::MAX)), self.lack)
    }
}

/// A fraction of a GPU may need a device of its own.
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

impl LoadBalancer {
    /// Ends all reservations. Their workers become fresh, because their room may go to other chunks
    /// now.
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

        for (node, kept) in before.kept {
            self.indexes.order.stop_keeping(kept.account);
            self.indexes.fresh_workers.insert(node);
        }
    }

    /// The first job in order that may make a further reservation.
    pub(super) fn next_reserver(&self) -> Option<PlaceInLine> {
        let KeptWorkers {
            kept,
            served,
            hopeless,
            ..
        } = &self.indexes.reservations;
        if kept.len() >= RESERVATIONS_MAX || served.len() + hopeless.len() >= 2 * RESERVATIONS_MAX {
            return None;
        }

        let order = &self.indexes.order;
        order
            .line()
            .filter(|rank| !served.contains(&(rank.tier, rank.account)))
            .find_map(|rank| {
                self.count_step();
                let (job, _) = order
                    .heads(rank)
                    .find(|(job, _)| !hopeless.contains(&job.job))?;
                Some(PlaceInLine {
                    account: *rank,
                    job: *job,
                })
            })
    }

    /// Keeps a worker for the next chunk of a job that fits nowhere.
    pub(super) fn reserve(&mut self, place: PlaceInLine) {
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
        let wanted = self.reservations_wanted(view, account);
        let count = reservations.workers_of(job).count() as u64;

        let judge = |node: &NodeId| {
            let worker = self
                .workers
                .get(node)
                .filter(|_| !reservations.kept.contains_key(node))?;
            Some((self.opening(worker, view)?.key(), *node))
        };
        // Among equals the worker stays the same, or none would ever become empty.
        let incumbent = view.shortlist.nodes.iter().find_map(judge);
        let best = incumbent
            .into_iter()
            .chain(reservations.changed.iter().filter_map(judge))
            .min_by_key(|it| it.0);

        let Some((_, node)) = best.filter(|_| count < wanted) else {
            let is_hopeless = wanted == 0 || count == 0 && view.shortlist.nodes.is_empty();
            let reservations = &mut self.indexes.reservations;
            if is_hopeless {
                reservations.hopeless.insert(job);
            } else {
                reservations.served.insert((place.job.tier, account));
            }
            return;
        };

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

    /// Number of the job's chunks that could start if workers had room for them.
    fn reservations_wanted(&self, view: &JobView, account: AccountId) -> u64 {
        let order = &self.indexes.order;
        let within_limits = if view.is_service {
            u64::MAX
        } else {
            order.count_within_limits(account, &view.shape.resources())
        };
        view.allowance()
            .min(within_limits)
            .min(order.count_within_pools(&view.shape))
    }

    /// Records a reservation. On a shared worker, it counts towards the share of the account.
    fn keep_worker(&mut self, node: NodeId, job: JobId, account: AccountId) {
        let worker = &self.workers[&node];
        if worker.kind.account.is_none() {
            let need = self.log.jobs[&job].need_on(&worker.kind);
            self.indexes.order.keep(account, &need.resources);
        }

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
        let kinds = self.indexes.rooms.serving(view.owner.account);
        let kinds: Vec<_> = kinds
            .filter(|(kind, _)| demand.misfits_of(kind).next().is_none())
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

    /// When this worker has room for a chunk of the job, if it gets no others. `None` = it cannot
    /// be kept for the job.
    pub(super) fn opening(&self, worker: &WorkerView, view: &JobView) -> Option<Opening> {
        self.count_step();
        if worker.listed.is_none()
            || !self.may_run(worker, view)
            || self.count_admitted(worker, view) == 0
            || view.trials.paused_until(worker.node).is_some()
        {
            return None;
        }

        let chunk = view.need_on(&worker.kind);
        let need = in_whole_gpus(&chunk);
        let mut total = worker.kind.total.clone();
        let services = self.log.services_on(worker.node, &worker.kind);
        for (_, service) in services.filter(|_| !view.is_service) {
            total.subtract(&service.need_on(&worker.kind).resources, 1);
        }
        let is_within_limits = view.is_service
            || self
                .indexes
                .order
                .count_within_limits(chunk.account, &chunk.resources)
                > 0;
        if !total.covers(&need) || !is_within_limits {
            return None;
        }

        let room = worker.load.room_for(view.is_service);
        let mut free = room.free.clone();
        free.gpus_milli = room
            .devices
            .iter()
            .filter(|device| device.free_milli >= WHOLE)
            .count() as u64
            * WHOLE;
        if chunk.is_memory_reserved {
            free.memory = free.memory.saturating_sub(room.memory_in_use);
        }
        let mut missing = need.clone();
        missing.subtract(&free, 1);

        let mut later = free.clone();
        let mut at = self.now;
        for freeing in &worker.freeings {
            if freeing.at > at && later.covers(&need) {
                break;
            }
            at = at.max(freeing.at);
            // The amounts from the cluster's pools do not belong to the worker.
            later.add(&freeing.resources, 1);
            later.limit_to(&worker.kind.total);
        }

        let at = Some(at).filter(|_| later.covers(&need));
        let start = at.unwrap_or(self.now);
        if worker
            .ends_at()
            .is_some_and(|end| end <= start + view.time_limit().unwrap_or_default())
        {
            return None;
        }

        let mut spare = if at.is_some() { later } else { free };
        spare.subtract(&need, 1);
        Some(Opening {
            at,
            lack: missing.dominant_share(&worker.kind.total),
            spare,
        })
    }
}
