//! Chunks that need several workers at once. See `doc/internals/decisions/0036-gangs.md`.
//!
//! Such a chunk is assigned, and reserves, either all its workers or none. Therefore two gangs
//! never wait for each other. Other chunks may backfill the reserved workers until the last one is
//! free.

use wire::gang::PEERS_MAX;
use wire::{ChunkRange, Instant, JobId, NodeId};

use super::LoadBalancer;
use super::log_view::JobView;
use super::worker_view::WorkerView;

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
        let chosen = judged.get(..width)?;
        Some(GangOpening {
            nodes: chosen.iter().map(|(worker, _)| worker.node).collect(),
            at: chosen[width - 1].1.at,
        })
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
