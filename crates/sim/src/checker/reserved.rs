//! Checks backfilling: a chunk may be assigned to reserved resources only if, by the time limits
//! known then, it ends before they are needed. If that time is unknown, the chunk must have a time
//! limit of at most an hour.
//!
//! The load balancer reports only which worker it reserves for which job, and its last credit from
//! that worker. The time at which that job fits is computed here.

use std::collections::{BTreeMap, BTreeSet};

use master::core::state::State;
use wire::credit::Credit;
use wire::resources::WHOLE;
use wire::{BootNonce, Duration, Instant, JobId, Resources, WorkerRequest};

use crate::machine::Machine;
use crate::network::Host;
use crate::role::Process;

#[derive(Debug, Default)]
pub struct ReservedCapacity {
    /// The assignments that were sent, keyed by epoch and worker boot, and then by sequence number.
    /// `None` means that the masters have deleted the assignment's job.
    sent: BTreeMap<(u64, Host, BootNonce), BTreeMap<u64, Option<SentChunks>>>,
    preemptible: BTreeSet<JobId>,
    /// Number of checked assignments to reserved workers.
    pub backfills: u64,
}

#[derive(Clone, Debug)]
struct SentChunks {
    job: JobId,
    count: u32,
    /// See `WorkerRequest::behind`.
    behind: u32,
    each: HeldUntil,
}

/// The resources of one chunk, and the time by which it has ended.
#[derive(Clone, Debug)]
struct HeldUntil {
    job: JobId,
    resources: Resources,
    end: Option<Instant>,
}

impl ReservedCapacity {
    pub fn on_dispatch(
        &mut self,
        from: &Machine,
        to: &Machine,
        request: &WorkerRequest,
        state: &State,
        now: Instant,
    ) {
        let Some(Process::LoadBalancer(balancer)) = &from.process else {
            return;
        };
        let Some((credit, acked)) = balancer.core.credit_of(to.node) else {
            return;
        };

        let kind = to.hardware.kind();
        let sequence = request.sequence;
        let sent = self
            .sent
            .entry((request.epoch, to.host, request.worker_boot))
            .or_default();
        sent.retain(|number, _| *number > acked);
        if request.count == 0 || sent.contains_key(&sequence) {
            return;
        }

        let new = state.jobs.get(&request.job_uuid).map(|job| {
            let shape = job.shape();
            if shape.requirements.is_preemptible {
                self.preemptible.insert(job.job);
            }
            let limit_ms = Some(request.time_limit_ms).filter(|limit| *limit != u64::MAX);
            let end = limit_ms.map(|limit| now + Duration::from_millis(limit) + shape.grace);
            let each = HeldUntil {
                job: job.job,
                resources: shape.need_on(&kind, job.owner).resources,
                end,
            };
            SentChunks {
                job: job.job,
                count: request.count,
                behind: request.behind,
                each,
            }
        });
        let earlier: Option<Vec<SentChunks>> = sent.values().cloned().collect();
        sent.insert(sequence, new.clone());

        let kept = balancer
            .core
            .kept_for(to.node)
            .filter(|kept| kept.first_sequence <= sequence);
        let kept = kept.and_then(|kept| state.jobs.get(&kept.job));
        let (Some(kept), Some(new), Some(earlier)) = (kept, new, earlier) else {
            return;
        };
        assert_eq!(
            new.behind, 0,
            "chunks are prefetched on {}, which is kept for job {}",
            to.name, kept.number
        );

        // Preemptible chunks yield to other chunks, which therefore need not respect their
        // reservations.
        let is_preemptible = |job: JobId| self.preemptible.contains(&job);
        let is_for_preemptible = kept.shape().requirements.is_preemptible;
        if is_preemptible(new.job) != is_for_preemptible {
            return;
        }

        let mut held = held_chunks(credit, earlier);
        held.retain(|it| is_for_preemptible || !is_preemptible(it.job));
        let need = kept.shape().need_on(&kind, kept.owner).resources;
        // Credit does not show which device a GPU fraction is on, so the time at which the
        // resources become free is not exact.
        if has_gpu_fraction(&need) || held.iter().any(|it| has_gpu_fraction(&it.resources)) {
            return;
        }

        // A gang needs the reserved resources only once its last worker has free resources too.
        let gang_time = balancer.core.gang_time(kept.job);
        let unknown = Instant(u64::MAX);
        let now = gang_time.map_or(now, |at| at.unwrap_or(unknown));
        let before = ExpectedCapacity::of(&kind.total, &held, &need, now);
        // Only the time limit of a backfilled chunk cannot be extended.
        let is_short = matches!(before, ExpectedCapacity::At(at) if at < unknown)
            || request.time_limit_ms <= 3_600_000;
        let each = HeldUntil {
            end: new.each.end.filter(|_| is_short && request.is_backfill),
            ..new.each
        };
        held.extend(std::iter::repeat_n(each, new.count as usize));
        let after = ExpectedCapacity::of(&kind.total, &held, &need, now);
        assert!(
            after == before,
            "{} is reserved for job {}, whose expected start changes from {before:?} to {after:?} for chunks of job {}",
            to.name,
            kept.number,
            { request.job_number },
        );
        self.backfills += 1;
    }
}

/// Returns the chunks that hold resources on a worker: the chunks in its credit, and any that were
/// sent since.
fn held_chunks(credit: &Credit, sent: Vec<SentChunks>) -> Vec<HeldUntil> {
    let mut held = Vec::new();
    let mut counts = BTreeMap::new();
    for job in &credit.jobs {
        let resources = job.held.part(job.holding.into());
        for chunk in 0..job.holding as usize {
            held.push(HeldUntil {
                job: job.job,
                resources: resources.clone(),
                end: job.ends_at.get(chunk).copied(),
            });
        }
        counts.insert(job.job, job.holding);
    }

    for SentChunks {
        job,
        count,
        behind,
        each,
    } in sent
    {
        let holding: &mut u32 = counts.entry(job).or_default();
        let more = if behind == 0 {
            count
        } else {
            behind.saturating_sub(*holding).min(count)
        };
        *holding += more;
        let each = HeldUntil {
            end: each.end.filter(|_| behind == 0),
            ..each
        };
        held.extend(std::iter::repeat_n(each, more as usize));
    }
    held
}

fn has_gpu_fraction(resources: &Resources) -> bool {
    !resources.gpus_milli.is_multiple_of(WHOLE)
}

/// When the chunk for which a worker is reserved is expected to fit.
#[derive(PartialEq, Eq, Debug)]
enum ExpectedCapacity {
    /// The first time at which the chunk fits beside the chunks that have not ended.
    At(Instant),
    /// The time limits do not determine when the chunk fits. Holds the resources that are still
    /// missing after all chunks with known end times have ended.
    Shortfalls(Resources),
}

impl ExpectedCapacity {
    fn of(total: &Resources, held: &[HeldUntil], need: &Resources, now: Instant) -> Self {
        let free_at = |at: Instant| {
            let mut free = total.clone();
            held.iter()
                .filter(|it| it.end.is_none_or(|end| at < end))
                .for_each(|it| free.subtract(&it.resources, 1));
            free
        };
        let times = held
            .iter()
            .filter_map(|it| it.end)
            .chain([now])
            .map(|at| at.max(now));
        let mut shortfall = need.clone();
        shortfall.subtract(&free_at(Instant(u64::MAX)), 1);
        times
            .filter(|at| free_at(*at).covers(need))
            .min()
            .map_or(Self::Shortfalls(shortfall), Self::At)
    }
}
