//! The load of a worker: its last credit, plus the assignments that it has not acknowledged yet.
//!
//! Shares, limits and pools are sums of loads. The load of a silent worker counts until its chunks are recorded as lost.

use std::collections::BTreeMap;

use wire::credit::{Credit, WorkerRoom};
use wire::resources::{NamedAmounts, WHOLE};
use wire::{AccountId, Instant, JobId, Resources};

use super::log_view::LogView;
use super::worker_view::{NumberedCommand, SentRange, WorkerView};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerLoad {
    pub room: WorkerRoom,
    /// The room without the resources of reserved containers that are not running. `None` if there are none.
    pub room_beside_services: Option<WorkerRoom>,
    /// Number of further chunks that may be sent.
    pub chunks: u64,
    pub jobs: BTreeMap<JobId, JobLoad>,
    /// True if the worker serves all accounts, so that its load counts towards their shares.
    pub is_shared: bool,
}

/// The chunks of one job on one worker. See `JobCredit`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JobLoad {
    pub account: AccountId,
    pub holding: u32,
    pub prefetched: u64,
    /// Of the named amounts, only those from the pools of the cluster.
    pub held: Resources,
    pub failures: u32,
    pub has_succeeded: bool,
}

/// Resources that become free by a known time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Freeing {
    pub at: Instant,
    pub resources: Resources,
}

impl WorkerLoad {
    /// Computes the load of a worker whose last credit is `credit`.
    pub fn of(worker: &WorkerView, credit: &Credit, log: &LogView, pools: &NamedAmounts) -> Self {
        let mut load = Self {
            room: credit.room.clone(),
            room_beside_services: None,
            chunks: credit.chunks.into(),
            jobs: BTreeMap::new(),
            is_shared: worker.kind.account.is_none(),
        };
        for job in &credit.jobs {
            // A worker cannot charge an account for a job that it does not serve. A job that has ended stays charged
            // until its programs have ended too.
            let known = worker.load.jobs.get(&job.job).map(|known| known.account);
            let served = || {
                log.jobs
                    .get(&job.job)
                    .filter(|view| worker.serves(view))
                    .map(|view| view.owner.account)
            };
            let Some(account) = known.or_else(served) else {
                continue;
            };
            let of_job = JobLoad {
                account,
                holding: job.holding,
                prefetched: job.prefetched.into(),
                held: job.held.clone(),
                failures: job.failures,
                has_succeeded: job.has_succeeded,
            };
            load.jobs.insert(job.job, of_job);
        }
        for command in worker.unanswered.values() {
            if let NumberedCommand::Assign(sent) = command {
                load.add(sent);
            }
        }
        let bound = Resources {
            named: pools.clone(),
            ..worker.kind.total
        };
        for job in load.jobs.values_mut() {
            job.held.limit_to(&bound);
        }
        for (job, view) in log.services_on(worker) {
            if load.jobs.get(&job).is_none_or(|of_job| of_job.holding == 0) {
                let room = load
                    .room_beside_services
                    .get_or_insert_with(|| load.room.clone());
                room.take(&view.need_on(&worker.kind), 1);
            }
        }
        load
    }

    fn add(&mut self, sent: &SentRange) {
        let SentRange {
            job,
            range,
            ref need,
            behind,
            ..
        } = *sent;
        let of_job = self.jobs.entry(job).or_insert_with(|| JobLoad {
            account: need.account,
            ..JobLoad::default()
        });
        // If the chunks that a prefetched range was to wait behind have ended meanwhile, it takes their resources again.
        let holding = behind.map_or(range.count, |behind| {
            behind.saturating_sub(of_job.holding).min(range.count)
        });
        of_job.holding = of_job.holding.saturating_add(holding);
        of_job.prefetched += u64::from(range.count - holding);
        of_job.held.add(&need.resources, holding.into());
        self.room.take(need, holding);
        self.chunks = self.chunks.saturating_sub(range.count.into());
    }

    /// The room for a chunk.
    pub fn room_for(&self, is_service: bool) -> &WorkerRoom {
        self.room_beside_services
            .as_ref()
            .filter(|_| !is_service)
            .unwrap_or(&self.room)
    }

    pub fn holding(&self, job: JobId) -> u32 {
        self.jobs.get(&job).map_or(0, |job| job.holding)
    }
}

/// When the resources of a worker become free, in order. Only whole GPUs are counted: those that fractions use become
/// free together, when the last fraction has ended.
pub fn freeings(worker: &WorkerView, credit: &Credit) -> Vec<Freeing> {
    let mut all = Vec::new();
    let mut fractions_end = Some(Instant(0));
    let mut add = |mut resources: Resources, ends: &mut dyn Iterator<Item = Option<Instant>>| {
        let is_fraction = !resources.gpus_milli.is_multiple_of(WHOLE);
        if is_fraction {
            resources.gpus_milli = 0;
        }
        for end in ends {
            all.extend(end.map(|at| Freeing {
                at,
                resources: resources.clone(),
            }));
            if is_fraction {
                fractions_end = fractions_end.zip(end).map(|(last, end)| last.max(end));
            }
        }
    };
    for job in credit.jobs.iter().filter(|job| job.holding > 0) {
        let unknown = (job.ends_at.len() < job.holding as usize).then_some(None);
        add(
            job.held.part(job.holding.into()),
            &mut job.ends_at.iter().copied().map(Some).chain(unknown),
        );
    }
    for command in worker.unanswered.values() {
        if let NumberedCommand::Assign(sent @ SentRange { behind: None, .. }) = command {
            add(
                sent.need.resources.clone(),
                &mut std::iter::repeat_n(sent.ends_at, sent.range.count as usize),
            );
        }
    }
    let room = &worker.load.room;
    let is_used = |free_milli: u64| free_milli < WHOLE;
    let used = room
        .devices
        .iter()
        .filter(|device| is_used(device.free_milli))
        .count() as u64
        * WHOLE;
    let whole = credit.jobs.iter().filter(|job| {
        job.held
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
        });
    }
    all.sort_by_key(|freeing| freeing.at);
    all
}
