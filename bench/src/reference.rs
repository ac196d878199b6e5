//! A plain scheduler to compare with: one queue in the order of arrival, best fit, and EASY
//! backfill.
//!
//! The first chunk in the queue that does not fit reserves the worker on which it will fit soonest,
//! according to the time limits. Later chunks start if they do not delay it. See Lifka, "The
//! ANL/IBM SP scheduling system", 1995. Scheduling itself takes no time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use job::{JobShape, WorkerKind};
use sim::hardware::Hardware;
use wire::credit::{ChunkNeed, WorkerCapacity};
use wire::{Duration, Instant};

use crate::virtual_cluster::ProgramStart;
use crate::workload::WorkloadJob;

const NEVER: Instant = Instant(u64::MAX);

struct ReferenceWorker {
    kind: WorkerKind,
    capacity: WorkerCapacity,
    /// The running chunks, keyed by the time at which their time limit expires and by run number.
    runs: BTreeMap<(Instant, usize), (ChunkNeed, Vec<u32>)>,
}

/// The reservation of the first chunk.
struct Shadow {
    worker: usize,
    at: Instant,
    need: ChunkNeed,
}

struct Reference<'a> {
    jobs: &'a [WorkloadJob],
    shapes: Vec<JobShape>,
    workers: Vec<ReferenceWorker>,
    /// The index of each waiting job, and its number of waiting chunks.
    queue: VecDeque<(usize, u32)>,
    /// The worker and the key of each run, ordered by the run's actual end time and number.
    ends: BTreeMap<(Instant, usize), (usize, Instant)>,
    starts: Vec<ProgramStart>,
    now: Instant,
}

impl ReferenceWorker {
    /// The worker's free resources at `at`, assuming that runs end at their time limits.
    fn capacity_at(&self, at: Instant) -> WorkerCapacity {
        let mut capacity = WorkerCapacity::unused(&self.kind.total, u32::MAX);
        for (_, (need, devices)) in self.runs.iter().filter(|((end, _), _)| at < *end) {
            capacity.take_on(need, devices);
        }
        capacity
    }
}

/// Schedules `jobs`, which are sorted by arrival and fit on some worker. Times count from the start
/// of the workload.
pub fn schedule(jobs: &[WorkloadJob], hardware: &[Hardware]) -> Vec<ProgramStart> {
    let idle = |kind: WorkerKind| ReferenceWorker {
        capacity: WorkerCapacity::unused(&kind.total, u32::MAX),
        kind,
        runs: BTreeMap::new(),
    };
    let mut reference = Reference {
        jobs,
        shapes: jobs.iter().map(WorkloadJob::shape).collect(),
        workers: hardware.iter().map(Hardware::kind).map(idle).collect(),
        queue: VecDeque::new(),
        ends: BTreeMap::new(),
        starts: Vec::new(),
        now: Instant(0),
    };

    let mut arrivals = jobs
        .iter()
        .map(|job| Instant(0) + job.arrival)
        .enumerate()
        .peekable();
    loop {
        let next = [
            arrivals.peek().map(|(_, at)| *at),
            reference.ends.keys().next().map(|(at, _)| *at),
        ];
        let Some(now) = next.into_iter().flatten().min() else {
            return reference.starts;
        };
        reference.now = now;

        while let Some((job, _)) = arrivals.next_if(|(_, at)| *at <= now) {
            reference.queue.push_back((job, jobs[job].chunks));
        }
        while let Some(run) = reference
            .ends
            .first_entry()
            .filter(|run| run.key().0 <= now)
        {
            let ((_, number), (worker, limit_at)) = run.remove_entry();
            let worker = &mut reference.workers[worker];
            worker.runs.remove(&(limit_at, number));
            worker.capacity = worker.capacity_at(Instant(0));
        }

        reference.dispatch();
    }
}

impl Reference<'_> {
    fn dispatch(&mut self) {
        let mut shadow = None;
        // The shapes that fit on no worker, whatever the reservation.
        let mut too_large = BTreeSet::new();
        for (job, mut count) in std::mem::take(&mut self.queue) {
            while count > 0 && !too_large.contains(&self.shapes[job]) {
                let mut with_capacity = (0..self.workers.len())
                    .filter(|at| self.has_capacity(job, *at))
                    .peekable();
                if with_capacity.peek().is_none()
                    && self.shapes[job]
                        .requirements
                        .gpus_milli
                        .is_multiple_of(1_000)
                {
                    too_large.insert(self.shapes[job].clone());
                }

                let allowed =
                    with_capacity.filter(|worker| !self.delays(job, *worker, shadow.as_ref()));
                let free = |worker: &usize| &self.workers[*worker].capacity.free;
                let Some(worker) =
                    allowed.min_by_key(|it| (free(it).gpus_milli, free(it).cpus_milli))
                else {
                    break;
                };
                self.start(job, worker);
                count -= 1;
            }

            if count > 0 {
                shadow = shadow.or_else(|| self.reserve(job));
                self.queue.push_back((job, count));
            }
        }
    }

    fn need(&self, job: usize, worker: usize) -> ChunkNeed {
        self.shapes[job].need_on(&self.workers[worker].kind, self.jobs[job].account)
    }

    fn has_capacity(&self, job: usize, worker: usize) -> bool {
        self.workers[worker]
            .capacity
            .count_of(&self.need(job, worker))
            > 0
    }

    fn limit_at(&self, job: usize) -> Instant {
        self.jobs[job].time_limit.map_or(NEVER, |limit| {
            self.now + limit.max(Duration::from_micros(1))
        })
    }

    fn delays(&self, job: usize, worker: usize, shadow: Option<&Shadow>) -> bool {
        let Some(shadow) = shadow.filter(|shadow| shadow.worker == worker) else {
            return false;
        };
        if shadow.at == NEVER {
            return true;
        }
        let mut capacity = self.workers[worker].capacity_at(shadow.at);
        capacity.take(&self.need(job, worker), 1);
        shadow.at < self.limit_at(job) && capacity.count_of(&shadow.need) == 0
    }

    fn reserve(&self, job: usize) -> Option<Shadow> {
        let shadow = |(worker, known): (usize, &ReferenceWorker)| {
            let need = self.need(job, worker);
            let mut ends = known
                .runs
                .keys()
                .map(|(end, _)| *end)
                .filter(|_| known.kind.total.covers(&need.resources));
            let at = ends.find(|end| known.capacity_at(*end).count_of(&need) > 0)?;
            Some(Shadow { worker, at, need })
        };
        let shadows = self.workers.iter().enumerate().filter_map(shadow);
        shadows.min_by_key(|shadow| (shadow.at, self.workers[shadow.worker].runs.len()))
    }

    fn start(&mut self, job: usize, position: usize) {
        let need = self.need(job, position);
        let limit_at = self.limit_at(job);
        let number = self.starts.len();
        let worker = &mut self.workers[position];
        let devices = worker.capacity.choose_devices(&need);
        worker.capacity.take_on(&need, &devices);
        worker.runs.insert((limit_at, number), (need, devices));
        self.ends.insert(
            (self.now + self.jobs[job].run_time(), number),
            (position, limit_at),
        );
        self.starts.push(ProgramStart { job, at: self.now });
    }
}
