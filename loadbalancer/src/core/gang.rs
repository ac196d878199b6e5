//! Chunks that need several workers at once. See `doc/decisions/0036-gangs.md`.
//!
//! Such a chunk is assigned, and reserves, either all its workers or none. Therefore two gangs
//! never wait for each other. Other chunks may backfill the reserved workers until the last one is
//! free.
//!
//! If that time is unknown, a reservation could keep most of the cluster idle forever. In that case
//! the reservation waits only for runs that are younger than a quarter of the time that the job has
//! waited. A run that never ends soon exceeds that age, whereas runs that do end eventually all
//! stay below it.

use wire::credit::OPEN_ENDED_AGE_MIN;
use wire::gang::PEERS_MAX;
use wire::{ChunkRange, Instant, JobId, NodeId};

use super::LoadBalancer;
use super::log_view::JobView;
use super::worker_view::WorkerView;

/// Divides a job's waiting time to give the maximum age of the runs that its reservation waits for.
/// See the module documentation.
const WAIT_DIVISOR: u32 = 4;

/// The workers to reserve for a gang.
pub(super) struct GangOpening {
    pub nodes: Vec<NodeId>,
    /// The time at which the last of the workers has enough free resources; `None` if the time
    /// limits do not determine it.
    pub at: Option<Instant>,
}

impl LoadBalancer {
    /// The workers on which a chunk of the job can start now, beginning with `first`, which has
    /// enough free resources. `None` if there are too few such workers.
    pub(super) fn gang_with(&self, first: NodeId, view: &JobView) -> Option<Vec<NodeId>> {
        if self.indexes.reservations.gang_time(view.id).is_some() {
            return None;
        }

        let width = view.shape.width() as usize;
        let kinds = self.indexes.capacity_index.serving(view.owner.account);
        let mut others = self.with_capacity(&view.shape, kinds).flatten();
        let mut nodes = vec![first];
        while nodes.len() < width {
            let node = others.next()?;
            let vacancy = self.vacancy(node).filter(|_| !nodes.contains(&node));
            if vacancy.is_some_and(|vacancy| self.count_of_runs(&vacancy, view) > 0) {
                nodes.push(node);
            }
        }
        Some(nodes)
    }

    /// False if one more gang member would give the worker more than `PEERS_MAX` peers.
    pub(super) fn has_capacity_for_peers(&self, worker: &WorkerView, view: &JobView) -> bool {
        let mut peers = view.shape.width();
        for (job, chunks) in self.gang_chunks(worker) {
            peers += self.log.jobs[&job].shape.width() * u64::from(chunks.count);
        }
        peers <= PEERS_MAX
    }

    fn gang_chunks(&self, worker: &WorkerView) -> impl Iterator<Item = (JobId, ChunkRange)> {
        let held = worker.held.jobs();
        held.filter(|(job, _)| self.log.jobs[job].shape.has_members())
            .flat_map(|(job, map)| map.iter().map(move |(range, _)| (job, range)))
    }

    /// Assigns the job's next chunk to `first` and to the other workers that it needs.
    pub(super) fn start_gang(&mut self, job: JobId, first: NodeId) {
        let view = &self.log.jobs[&job];
        let nodes = self.gang_with(first, view).expect("the job fits");
        let is_backfill = nodes.iter().any(|node| {
            let vacancy = self.vacancy(*node).expect("the worker has free resources");
            self.count_without_backfill(&vacancy, view) == 0
        });

        let (range, attempt) = self.take_chunks(first, job, 1);
        for node in nodes {
            self.send_chunks(node, job, range, attempt, None, is_backfill);
        }
        self.refresh();
    }

    /// Selects the workers in `candidates` on which a chunk of the job fits soonest. Ties go to the
    /// earlier candidates. `None` if no reservation should be made.
    pub(super) fn gang_opening(
        &self,
        view: &JobView,
        candidates: &[NodeId],
    ) -> Option<GangOpening> {
        let reservations = &self.indexes.reservations;
        let mut judged = Vec::new();
        for node in candidates {
            if reservations.on(*node).is_none()
                && let Some(worker) = self.workers.get(node)
                && let Some(opening) = self.opening(worker, view)
            {
                judged.push((worker, opening));
            }
        }
        judged.sort_by_key(|(_, opening)| opening.key());

        let width = view.shape.width() as usize;
        let (_, last) = judged.get(width - 1)?;
        let is_most = self.indexes.capacity_index.len() < 2 * (reservations.len() + width);
        if last.at.is_none() && is_most && 1 < width {
            judged.retain(|(worker, opening)| {
                opening.at.is_some() || self.fits_beside_old_runs(worker, view)
            });
        }

        let chosen = judged.get(..width)?;
        Some(GangOpening {
            nodes: chosen.iter().map(|(worker, _)| worker.node).collect(),
            at: chosen[width - 1].1.at,
        })
    }

    /// True if a member fits alongside the open-ended runs that are too old for the job to wait
    /// for.
    fn fits_beside_old_runs(&self, worker: &WorkerView, view: &JobView) -> bool {
        let waited = self.now.since(view.waiting_since.unwrap_or(self.now));
        let age_max = (waited / WAIT_DIVISOR).max(OPEN_ENDED_AGE_MIN);

        let mut rest = worker.kind.total.clone();
        for job in worker.credit.iter().flat_map(|credit| &credit.jobs) {
            if job.preemptible.is_empty() || view.is_preemptible() {
                let starts = job.open_ended.iter();
                let old = starts.filter(|at| age_max <= self.now.since(**at));
                rest.subtract(&job.held.part(job.holding.into()), old.count() as u64);
            }
        }
        rest.covers(&view.need_on(&worker.kind).resources)
    }

    /// Finds a member on this worker whose gang has not started and is missing a worker.
    pub(super) fn stranded_member(&self, worker: &WorkerView) -> Option<(JobId, ChunkRange)> {
        if !self.unknown.is_empty() {
            return None;
        }

        for (job, range) in self.gang_chunks(worker) {
            let view = &self.log.jobs[&job];
            let pieces = worker.held.pieces(job, range);
            let unstarted = pieces.filter(|(_, held)| !held.is_started);
            for chunk in unstarted.flat_map(|(piece, _)| piece.chunks()) {
                if !view.has_started_gang(chunk)
                    && self.count_members(view, chunk) < view.shape.width()
                {
                    return Some((job, ChunkRange::one(chunk)));
                }
            }
        }
        None
    }

    fn count_members(&self, view: &JobView, chunk: u32) -> u64 {
        let range = ChunkRange::one(chunk);
        let nodes = view.holders.of(range);
        let workers = nodes.iter().filter_map(|node| self.workers.get(node));
        workers
            .flat_map(|it| it.held.pieces(view.id, range))
            .count() as u64
    }

    /// Checks a worker's gang members against the other workers of their gangs, and against its
    /// credit. A member of an incomplete gang would hold its resources forever unless it is
    /// retracted.
    pub(super) fn check_members(&mut self, node: NodeId) {
        let Some(epoch) = self.epoch() else { return };

        let held: Vec<(JobId, ChunkRange)> = self.gang_chunks(&self.workers[&node]).collect();
        if self.stranded_member(&self.workers[&node]).is_some() {
            self.worker(node).may_hold_unwanted = true;
            self.schedule_check(node);
        }

        let credit = self.workers[&node].credit.as_ref();
        let has_unknown = credit.into_iter().flat_map(|it| &it.jobs).any(|of_job| {
            let view = self.log.jobs.get(&of_job.job);
            let known = held.iter().filter(|(job, _)| *job == of_job.job);
            view.is_some_and(|view| view.shape.has_members())
                && known.map(|(_, range)| range.count).sum::<u32>() < of_job.holding
        });
        if has_unknown {
            self.request_inventory(node, epoch);
        }
    }
}
