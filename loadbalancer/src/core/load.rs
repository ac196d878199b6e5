//! The load of a worker: its last credit, plus the assignments that it has not acknowledged yet.
//!
//! Usage of shares, quotas and pools is the sum of these loads. The load of a silent worker counts
//! until its chunks are recorded as lost.

use std::collections::BTreeMap;

use job::WorkerKind;
use wire::credit::{ChunkNeed, Credit, WorkerCapacity};
use wire::limit::SLOTS_MAX;
use wire::quota::Quotas;
use wire::resources::WHOLE;
use wire::{AccountId, ChunkRange, Instant, JobId, Resources};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerLoad {
    pub capacity: LoadCapacity,
    /// The free resources after subtracting the reserved containers that are not running. `None` if
    /// there are no such containers.
    pub capacity_beside_services: Option<LoadCapacity>,
    /// Number of further chunks that may be sent.
    pub chunks: u64,
    pub jobs: BTreeMap<JobId, JobLoad>,
}

/// The free resources of a worker, both now and if its preemptible chunks were stopped.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LoadCapacity {
    pub idle: WorkerCapacity,
    /// The free resources if the worker's preemptible chunks were stopped; `None` if it has no
    /// preemptible chunks.
    pub if_preempted: Option<WorkerCapacity>,
}

/// The chunks of one job on one worker. See `JobCredit`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JobLoad {
    pub account: AccountId,
    pub holding: u32,
    pub prefetched: u64,
    /// The resources that the chunks hold. Named amounts are included only if they come from
    /// cluster pools.
    pub held: Resources,
    /// The value of `held` for quotas (`billed_cpus`) and for fair shares (`worth`), in thousandths
    /// of a CPU.
    pub billed_cpus: u64,
    pub worth: u64,
    /// The time by which all the chunks have ended. Set only if it is known and the chunks hold
    /// part of a quota or a pool.
    pub ends_at: Option<Instant>,
    pub is_preemptible: bool,
    pub backfilled: u32,
    pub has_succeeded: bool,
}

/// An assignment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SentRange {
    pub job: JobId,
    pub range: ChunkRange,
    pub attempt: u32,
    pub need: ChunkNeed,
    /// Set if the chunks are prefetched: the number of the job's chunks that held resources on the
    /// worker.
    pub behind: Option<u32>,
    /// The time by which a chunk that starts at once has ended; `None` if the chunk has no time
    /// limit.
    pub ends_at: Option<Instant>,
    /// True if the chunks use resources that are reserved for another job.
    pub is_backfill: bool,
}

/// Resources that become free by a known time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Freeing {
    pub at: Instant,
    pub resources: Resources,
    pub is_preemptible: bool,
}

impl LoadCapacity {
    /// The resources that are available to a chunk.
    pub fn for_chunk(&self, is_preemptible: bool) -> &WorkerCapacity {
        let larger = self.if_preempted.as_ref().filter(|_| !is_preemptible);
        larger.unwrap_or(&self.idle)
    }

    pub fn take(&mut self, need: &ChunkNeed, count: u32) {
        if need.is_preemptible {
            self.if_preempted.get_or_insert_with(|| self.idle.clone());
        } else if let Some(capacity) = &mut self.if_preempted {
            capacity.take(need, count);
        }
        self.idle.take(need, count);
    }
}

impl WorkerLoad {
    /// Adds an assignment that the credit does not reflect yet.
    pub fn add(&mut self, sent: &SentRange) {
        let SentRange {
            job,
            range,
            ref need,
            behind,
            ..
        } = *sent;
        let of_job = self.jobs.entry(job).or_insert_with(|| JobLoad {
            account: need.account,
            is_preemptible: need.is_preemptible,
            ..JobLoad::default()
        });

        // If the chunks that a prefetched range was queued behind have ended in the meantime, the
        // range takes over their resources.
        let holding = behind.map_or(range.count, |behind| {
            behind.saturating_sub(of_job.holding).min(range.count)
        });
        of_job.ends_at = match of_job.holding {
            0 => sent.ends_at,
            _ => of_job.ends_at.zip(sent.ends_at).map(|(a, b)| a.max(b)),
        };
        of_job.holding = of_job.holding.saturating_add(holding);
        of_job.prefetched += u64::from(range.count - holding);
        of_job.held.add(&need.resources, holding.into());
        self.capacity.take(need, holding);
        self.chunks = self.chunks.saturating_sub(range.count.into());
    }

    /// Computes the billed CPUs and the worth of the chunks on a worker of this kind.
    pub fn appraise(&mut self, kind: &WorkerKind, quotas: &Quotas) {
        for job in self.jobs.values_mut() {
            let count = u64::from(job.holding.min(SLOTS_MAX));
            let each = job.held.part(count);
            job.billed_cpus = kind.billed_cpus(&each) * count;
            job.worth = kind.worth_of(&each) * count;

            // End times shift slightly with each credit. Drop them where they are not needed, so
            // that every job does not appear to have changed.
            if job.held.named.is_empty() && !quotas.is_limited(job.account) {
                job.ends_at = None;
            }
        }
    }

    /// The free resources for a reserved container or for an ordinary chunk.
    pub fn capacity_for(&self, is_service: bool) -> &LoadCapacity {
        self.capacity_beside_services
            .as_ref()
            .filter(|_| !is_service)
            .unwrap_or(&self.capacity)
    }

    pub fn holding(&self, job: JobId) -> u32 {
        self.jobs.get(&job).map_or(0, |job| job.holding)
    }
}

/// Returns the times at which a worker's resources become free, in order. Only whole GPUs are
/// counted: the GPUs that fractions use become free together, when the last fraction has ended. The
/// end times of preemptible fractions count as unknown.
pub fn freeings<'a>(
    credit: &Credit,
    unanswered: impl Iterator<Item = &'a SentRange>,
    load: &WorkerLoad,
) -> Vec<Freeing> {
    // The load lacks a job that had ended before a take-over. If its preemptible chunks counted as
    // ordinary ones, their resources would count both as free now and as freed later.
    let is_preemptible = |job: JobId| match load.jobs.get(&job) {
        Some(known) => known.is_preemptible,
        None => {
            let mut reported = credit.jobs.iter();
            reported.any(|it| it.job == job && !it.preemptible.is_empty())
        }
    };

    let mut all = Vec::new();
    let mut fractions_end = Some(Instant(0));
    let mut add =
        |job: JobId, mut resources: Resources, ends: &mut dyn Iterator<Item = Option<Instant>>| {
            let is_fraction = !resources.gpus_milli.is_multiple_of(WHOLE);
            if is_fraction {
                resources.gpus_milli = 0;
            }
            for end in ends {
                all.extend(end.map(|at| Freeing {
                    at,
                    resources: resources.clone(),
                    is_preemptible: is_preemptible(job),
                }));
                if is_fraction && !is_preemptible(job) {
                    fractions_end = fractions_end.zip(end).map(|(last, end)| last.max(end));
                }
            }
        };

    for job in credit.jobs.iter().filter(|job| job.holding > 0) {
        let unknown = (job.ends_at.len() < job.holding as usize).then_some(None);
        add(
            job.job,
            job.held.part(job.holding.into()),
            &mut job.ends_at.iter().copied().map(Some).chain(unknown),
        );
    }
    for sent in unanswered.filter(|sent| sent.behind.is_none()) {
        add(
            sent.job,
            sent.need.resources.clone(),
            &mut std::iter::repeat_n(sent.ends_at, sent.range.count as usize),
        );
    }

    let is_used = |free_milli: u64| free_milli < WHOLE;
    let used = load
        .capacity
        .for_chunk(false)
        .devices
        .iter()
        .filter(|device| is_used(device.free_milli))
        .count() as u64
        * WHOLE;
    let used = used.saturating_sub(credit.occupied.gpus_milli);
    let whole = credit.jobs.iter().filter(|job| {
        !is_preemptible(job.job)
            && job
                .held
                .part(job.holding.into())
                .gpus_milli
                .is_multiple_of(WHOLE)
    });
    let gpus_milli = whole.fold(used, |rest, job| rest.saturating_sub(job.held.gpus_milli));
    if let Some(at) = fractions_end.filter(|at| *at > Instant(0)) {
        all.push(Freeing {
            at,
            resources: Resources {
                gpus_milli,
                ..Resources::default()
            },
            is_preemptible: false,
        });
    }

    all.sort_by_key(|freeing| freeing.at);
    all
}

#[cfg(test)]
mod tests {
    use wire::credit::{JobCredit, PreemptibleRun};

    use super::*;

    #[test]
    fn the_chunks_of_an_unknown_job_stay_preemptible() {
        let job = JobCredit {
            job: JobId([1; 16]),
            holding: 1,
            ends_at: vec![Instant(5)],
            preemptible: vec![PreemptibleRun {
                chunk: 0,
                attempt: 1,
                started_at: Instant(1),
                is_ending: false,
            }],
            ..JobCredit::default()
        };
        let credit = Credit {
            jobs: vec![job],
            ..Credit::default()
        };

        let found = freeings(&credit, std::iter::empty(), &WorkerLoad::default());

        let expected = Freeing {
            at: Instant(5),
            resources: Resources::default(),
            is_preemptible: true,
        };
        assert_eq!(found, [expected]);
    }
}
