//! Computes how many more workers the waiting jobs need from an allocator, and which resources they
//! need an executor to free.
//!
//! Only chunks that could start on a new worker count, so chunks that are held, wait for other
//! jobs, or exceed a quota are excluded. An allocation is not worthwhile for less than a minute of
//! work. So short chunks count as fractions, and chunks that the running workers will start within
//! that minute do not count.

use std::collections::BTreeMap;

use job::{JobDemand, JobShape, Misfit, WorkerFacts, WorkerKind};
use wire::allocator::{AllocatorRecord, WorkerDemand};
use wire::query::{FindWanted, ListAllocators, PAGE_ITEMS_MAX, Page, WantedWorkers};
use wire::quota::QuotaKind;
use wire::record::NodeRecord;
use wire::{AccountId, ChunkRange, Duration, ErrorCode, NodeState, Resources};

use super::super::Core;
use super::super::event::ErrorReply;
use super::super::state::AcceptedJob;
use super::Asker;
use super::page::by_position;

/// Minimum amount of work for which a worker is started, in microseconds.
const WORK_MIN_US: u64 = 60_000_000;
/// Number of chunks whose results are sampled to estimate the duration of a job's chunks.
const SAMPLE_SIZE: u32 = 256;
/// A whole worker, in the unit of the sum of all jobs' needs.
const WORKER: u64 = 1_000_000;

impl Core {
    pub(super) fn allocators(
        &self,
        asker: Asker,
        list: &ListAllocators,
    ) -> Result<Page<AllocatorRecord>, ErrorReply> {
        let job = list.job.map(|job| self.job(asker.by, job)).transpose()?;
        let fits = |allocator: &&AllocatorRecord| {
            job.is_none_or(|job| {
                let shape = self.shape_for_owner(job);
                shape.counts_for(allocator)
                    && self.demand_of(job, &shape).fits(WorkerFacts::of_allocator(
                        allocator,
                        &WorkerKind::of_allocator(allocator),
                    ))
            })
        };
        let serving = self
            .state
            .directory
            .allocators
            .serving(job.map_or(asker.by.account(), |job| job.owner), asker.wall);
        Ok(by_position(serving.filter(fits).cloned(), list.page))
    }

    pub(super) fn worker_demand(
        &self,
        asker: Asker,
        name: &str,
    ) -> Result<WorkerDemand, ErrorReply> {
        let account = asker.by.account();
        let mut serving = self.state.directory.allocators.serving(account, asker.wall);
        let Some(allocator) =
            serving.find(|known| known.account == account && known.plan.name == name)
        else {
            return Err(ErrorReply::new(
                ErrorCode::InvalidRequest,
                format!("no allocator '{name}' is recorded"),
            ));
        };

        let own = self.workers_of(allocator);
        let mut idle = own.clone();
        idle.retain(|node| self.is_idle(node, asker));

        let kind = WorkerKind::of_allocator(allocator);
        let mut held = self.held_by_accounts();
        let mut needed = 0_u64;
        let mut too_long = None;
        let mut needs_mount = None;
        let jobs = self.state.jobs_live.iter().map(|job| &self.state.jobs[job]);
        for job in jobs.filter(|job| allocator.serves(job.owner)) {
            let chunks = self.chunks_to_start(job, asker);
            if chunks == 0 {
                continue;
            }

            let shape = self.shape_for_owner(job);
            if !shape.counts_for(allocator) {
                continue;
            }

            let demand = self.demand_of(job, &shape);
            let misfits: Vec<Misfit> = demand
                .misfits(WorkerFacts::of_allocator(allocator, &kind))
                .collect();
            if misfits == [Misfit::End] {
                too_long.get_or_insert(job.number);
            }
            if misfits == [Misfit::Mount] {
                needs_mount.get_or_insert(job.number);
            }
            if !misfits.is_empty() {
                continue;
            }

            let mut need = shape.need_on(&kind, job.owner).resources;
            let per_worker = kind.total.count_of(&need).max(1);
            need.cpus_milli = kind.billed_cpus(&need);
            let width = shape.width();
            let chunks = chunks.min(self.count_within_quotas(job.owner, &need, &held) / width);
            let mut chunks = chunks * width;
            held.entry(job.owner).or_default().add(&need, chunks);

            // The members of a chunk cannot share a worker.
            if 1 < width {
                chunks = chunks.next_multiple_of(width * per_worker);
            }

            // An idle worker is about to get these chunks, unless the worker is about to end.
            while chunks >= per_worker
                && let Some(at) = idle
                    .iter()
                    .position(|node| demand.fits(WorkerFacts::of_node(node, &kind, asker.wall)))
            {
                idle.swap_remove(at);
                chunks -= per_worker;
            }
            if !idle
                .iter()
                .any(|node| demand.fits(WorkerFacts::of_node(node, &kind, asker.wall)))
            {
                needed = needed.saturating_add(chunks.saturating_mul(WORKER) / per_worker);
            }
        }

        let registered = own
            .iter()
            .filter_map(|node| Some((node.offer.allocation.clone()?, node.name.clone())));
        Ok(WorkerDemand {
            workers: needed.div_ceil(WORKER),
            registered: registered.collect(),
            too_long,
            needs_mount,
        })
    }

    /// The entries of `find.workers` whose resources the waiting chunks of other accounts could
    /// use.
    pub(super) fn wanted_workers(&self, asker: Asker, find: &FindWanted) -> WantedWorkers {
        let held = self.held_by_accounts();
        let mut waiting = Vec::new();
        for job in self.state.jobs_live.iter().map(|job| &self.state.jobs[job]) {
            let chunks = self.chunks_to_start(job, asker);
            let shape = self.shape_for_owner(job);
            if job.owner != asker.by.account() && chunks > 0 && !shape.requirements.is_preemptible {
                waiting.push((job, shape, chunks * job.width()));
            }
        }

        let mut workers = Vec::new();
        let listed = find.workers.iter().take(PAGE_ITEMS_MAX as usize);
        for node in listed.filter_map(|worker| self.state.nodes.get(worker)) {
            let kind = WorkerKind::of_node(node);
            let found = waiting.iter_mut().find(|(job, shape, chunks)| {
                let mut need = shape.need_on(&kind, job.owner).resources;
                need.cpus_milli = kind.billed_cpus(&need);
                *chunks > 0
                    && self
                        .demand_of(job, shape)
                        .fits(WorkerFacts::of_node(node, &kind, asker.wall))
                    && self.count_within_quotas(job.owner, &need, &held) > 0
            });
            let Some((_, shape, chunks)) = found else {
                continue;
            };

            // A chunk with several CPUs may need the resources of all processes on a worker.
            workers.push(node.node);
            if shape.cpus_milli <= 1_000 && !shape.requirements.is_exclusive {
                *chunks -= 1;
            }
        }
        WantedWorkers { workers }
    }

    /// The registered workers that an allocator has started.
    fn workers_of(&self, allocator: &AllocatorRecord) -> Vec<&NodeRecord> {
        let workers = self.state.worker_kinds().flat_map(|(_, workers)| workers);
        workers
            .filter(|node| {
                let allocation = node.offer.allocation.as_ref();
                allocation.is_some_and(|name| allocator.plan.owns(name))
                    && self.state.directory.account_of(node.public_key) == Some(allocator.account)
            })
            .collect()
    }

    fn is_idle(&self, node: &NodeRecord, asker: Asker) -> bool {
        node.state == NodeState::Up
            && self.presence.health_failure(node).is_none()
            && self
                .presence
                .is_alive(node.node, asker.now, self.config.timings.grace_ms)
            && self.presence.running_on(node.node).next().is_none()
    }

    fn shape_for_owner(&self, job: &AcceptedJob) -> JobShape {
        let mut shape = job.shape();
        shape.set_owner(&self.state.owner_of(job), job.settings.has_host_options);
        shape
    }

    fn demand_of<'a>(&'a self, job: &AcceptedJob, shape: &'a JobShape) -> JobDemand<'a> {
        let time_limit = job.control.time_limit_ms.map(Duration::from_millis);
        JobDemand {
            shape,
            owner: job.owner,
            time_limit,
            pools: &self.state.quotas.pools,
        }
    }

    /// Number of further chunks of a job that are worth running at the same time.
    fn chunks_to_start(&self, job: &AcceptedJob, asker: Asker) -> u64 {
        if job.control.is_held
            || job.is_over_budget
            || job.control.begin_at.is_some()
            || !job.redundant_runs.is_empty()
        {
            return 0;
        }

        let counts = self.counts(job);
        let ready = counts.waiting.saturating_sub(job.blocked_count());
        if ready == 0 {
            return 0;
        }

        let rounds = self
            .chunk_time_us(job, asker)
            .map_or(1, |time_us| (WORK_MIN_US / time_us.max(1)).max(1));

        // Do not count on a worker that is about to end, or a queued allocation could be canceled
        // and lose its place in the queue.
        let ends_soon = |worker| {
            let end = self
                .state
                .nodes
                .get(&worker)
                .and_then(|node| node.offer.ends_at);
            end.is_some_and(|end| end.0 < asker.wall.0.saturating_add(WORK_MIN_US))
        };
        let ending = self
            .presence
            .runs_of(job, job.range())
            .values()
            .filter(|run| ends_soon(run.worker))
            .count();

        let left = ready.saturating_sub(
            counts
                .running
                .saturating_sub(ending as u64)
                .saturating_mul(rounds - 1),
        );
        let caps = [job.control.running_max, job.covered].into_iter().flatten();
        caps.map(|cap| u64::from(cap).saturating_sub(counts.running))
            .fold(left.div_ceil(rounds), u64::min)
    }

    /// Estimates the duration of a job's chunks. Returns `None` until a chunk has ended.
    fn chunk_time_us(&self, job: &AcceptedJob, asker: Asker) -> Option<u64> {
        let first = job.results.next(0)?;
        let sample = job.results.read(ChunkRange::new(
            first,
            SAMPLE_SIZE.min(job.settings.chunk_count - first),
        ));
        let ended = mean(sample.iter().map(|accepted| accepted.result.duration_us))?;

        // The shortest chunks end first.
        let runs = self.presence.runs_of(job, job.range());
        Some(
            ended.max(
                mean(
                    runs.values()
                        .map(|run| asker.wall.0.saturating_sub(run.started_at.0)),
                )
                .unwrap_or(0),
            ),
        )
    }

    /// Number of further chunks with this need that the account's quotas and the cluster's pools
    /// allow.
    fn count_within_quotas(
        &self,
        account: AccountId,
        need: &Resources,
        held: &BTreeMap<AccountId, Resources>,
    ) -> u64 {
        let own = held.get(&account).cloned().unwrap_or_default();
        let within = |limit: Option<u64>, held: u64, each: u64| {
            limit?.saturating_sub(held).checked_div(each)
        };

        let of_account = [
            within(
                self.state.quotas.limit(account, QuotaKind::Cpus),
                own.cpus_milli,
                need.cpus_milli,
            ),
            within(
                self.state.quotas.limit(account, QuotaKind::Gpus),
                own.gpus_milli,
                need.gpus_milli,
            ),
        ];

        let of_pools = need.named.iter().map(|(name, each)| {
            let all = held
                .values()
                .filter_map(|held| held.named.get(name))
                .copied()
                .fold(0, u64::saturating_add);
            within(self.state.quotas.pools.get(name).copied(), all, *each)
        });

        of_account
            .into_iter()
            .chain(of_pools)
            .flatten()
            .min()
            .unwrap_or(u64::MAX)
    }
}

fn mean(values: impl ExactSizeIterator<Item = u64>) -> Option<u64> {
    let count = values.len() as u64;
    values.fold(0, u64::saturating_add).checked_div(count)
}
