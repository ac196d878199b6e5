//! The meter: adds the resources that each run has held and used to the usage table, exactly once.
//!
//! A run is counted when its result arrives, regardless of its outcome. A long run is also counted
//! while it runs, from the heartbeats of its worker. Both report totals since the start of the run,
//! so a repeated report adds nothing. The same figures are displayed, counted against budgets, and
//! paid for. See `doc/internals/decisions/0026-one-meter.md`.

use std::collections::{BTreeMap, BTreeSet};

use job::JobShape;
use ledger::{MeteredWork, Name, ProtocolKey, Symbol};
use wire::run::Run;
use wire::usage::{HOUR_US, MeteredUse};
use wire::{AccountId, ChunkRange, ChunkSet, JobId, NodeId, StatusState, WallTime};

use super::super::entry::{MeterReport, ResultBatch, RunProgress};
use super::timed_job::TimedJob;
use super::usage::UsageKey;
use super::{AcceptedJob, AppliedEntry, State};

/// The time after the end of a job during which the results of its runs are still counted, in
/// microseconds.
const LATE_MAX_US: u64 = 15 * 60 * 1_000_000;
/// Maximum time until a stopped run has ended and is reported, in microseconds.
const STOPPING_US: u64 = 60_000_000;
/// Number of results after which a job no longer tracks the workers of its counted runs.
const RECENT_MAX: u32 = 65_536;
/// Maximum number of runs of one job that are counted before they end.
const MARKS_MAX: usize = 1 << 20;
/// Maximum size of `JobMeter::lowered`.
const LOWERED_MAX: usize = 16;

/// The metering state of each job.
#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
pub struct Meter {
    /// Live jobs, and jobs that ended less than `LATE_MAX_US` ago. The ended jobs may have been
    /// deleted: a buyer must not be able to cancel and delete a job before its runs are reported.
    #[bilrost(1)]
    jobs: BTreeMap<JobId, JobMeter>,
    #[bilrost(2)]
    ended: BTreeSet<TimedJob>,
}

/// The metering state of one job: who is charged for its runs, and which runs were counted.
#[derive(Clone, PartialEq, Debug, bilrost::Message)]
struct JobMeter {
    /// The job that shows the usage. For a redundant run, this is its original.
    #[bilrost(1)]
    original: JobId,
    #[bilrost(2)]
    number: u64,
    #[bilrost(3)]
    owner: AccountId,
    #[bilrost(4)]
    project: Option<AccountId>,
    /// The protocol that pays.
    #[bilrost(5)]
    protocol: Option<StoredProtocol>,
    #[bilrost(6)]
    submitted_at: WallTime,
    #[bilrost(7)]
    cpus_milli: u64,
    #[bilrost(8)]
    gpus_milli: u64,
    /// The memory that each run holds, in bytes; `None` = the worker's default.
    #[bilrost(9)]
    memory: Option<u64>,
    #[bilrost(10)]
    is_exclusive: bool,
    /// The chunks whose results were counted, by worker and attempt.
    #[bilrost(11)]
    recent: BTreeMap<WorkerAttempt, ChunkSet>,
    #[bilrost(12)]
    recent_count: u32,
    /// The chunks that were counted earlier, by attempt. This takes little memory, because the
    /// ranges of all workers merge.
    #[bilrost(13)]
    earlier: BTreeMap<u32, ChunkSet>,
    /// The times that were already counted for runs that have not ended.
    #[bilrost(14)]
    marks: BTreeMap<RunKey, RunTimes>,
    /// True if the job ended while chunks may have been running.
    #[bilrost(15)]
    was_stopped: bool,
    /// For each time at which `memory` was lowered, the bytes that older runs still hold.
    #[bilrost(16)]
    lowered: BTreeMap<WallTime, u64>,
    /// True if an attempt runs on several workers, so that `earlier` cannot be used.
    #[bilrost(17)]
    has_members: bool,
}

/// A `ProtocolKey` as a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(super) struct StoredProtocol {
    #[bilrost(0)]
    pub owner: u64,
    #[bilrost(1)]
    pub researcher: u64,
}

impl StoredProtocol {
    fn new(key: ProtocolKey) -> Self {
        Self {
            owner: key.owner.0,
            researcher: key.researcher.0,
        }
    }

    fn key(self) -> ProtocolKey {
        ProtocolKey {
            owner: Name(self.owner),
            researcher: Name(self.researcher),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub(super) struct WorkerAttempt {
    #[bilrost(0)]
    pub worker: NodeId,
    #[bilrost(1)]
    pub attempt: u32,
}

/// Identifies a run within its job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub(super) struct RunKey {
    #[bilrost(0)]
    pub worker: NodeId,
    #[bilrost(1)]
    pub attempt: u32,
    #[bilrost(2)]
    pub chunk: u32,
}

impl RunKey {
    fn new(worker: NodeId, attempt: u32, chunk: u32) -> Self {
        Self {
            worker,
            attempt,
            chunk,
        }
    }
}

/// The wall time and the CPU time of a run, in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub(super) struct RunTimes {
    #[bilrost(0)]
    pub wall_us: u64,
    #[bilrost(1)]
    pub cpu_us: u64,
}

/// Sums over some runs of one job on one worker.
#[derive(Clone, Copy, Default)]
struct RunSums {
    wall_us: u64,
    cpu_us: u64,
    /// Memory use, in bytes multiplied by microseconds.
    memory: u128,
    finished: u64,
    /// See `JobMeter::earlier_memory`.
    earlier_memory: Option<u64>,
}

impl RunSums {
    /// Adds `count` runs that have used `memory` bytes.
    fn add(&mut self, count: u64, wall_us: u64, cpu_us: u64, memory: u64) {
        let wall_us = wall_us.saturating_mul(count);
        self.wall_us = self.wall_us.saturating_add(wall_us);
        self.cpu_us = self.cpu_us.saturating_add(cpu_us.saturating_mul(count));
        self.memory = self
            .memory
            .saturating_add(u128::from(memory) * u128::from(wall_us));
    }
}

/// `amount` multiplied by the fraction `part / whole`.
fn scaled(amount: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(amount) * u128::from(part) / u128::from(whole.max(1)))
        .unwrap_or(u64::MAX)
}

/// Converts bytes multiplied by microseconds to MiB multiplied by milliseconds.
fn mib_ms(byte_us: u128) -> u64 {
    u64::try_from(byte_us / (1_000 << 20)).unwrap_or(u64::MAX)
}

impl JobMeter {
    /// The chunks of `range` whose run on this worker has no counted result.
    fn uncounted(&self, worker: NodeId, attempt: u32, range: ChunkRange) -> ChunkSet {
        let mut chunks: ChunkSet = [range].into_iter().collect();
        for counted in [
            self.recent.get(&WorkerAttempt { worker, attempt }),
            self.earlier.get(&attempt),
        ]
        .into_iter()
        .flatten()
        {
            for part in counted.ranges_in(range) {
                chunks.remove(part);
            }
        }
        chunks
    }

    /// Counts the results that are new. `wall_max_us` is the upper bound of a run's wall time.
    fn count_results(
        &mut self,
        worker: NodeId,
        attempt: u32,
        run: &Run,
        wall_max_us: u64,
        sums: &mut RunSums,
    ) {
        for range in self.uncounted(worker, attempt, run.range()).ranges() {
            for (part, result) in run.within(range) {
                let wall_us = result.duration_us.min(wall_max_us);
                let memory = result.max_rss_kib.saturating_mul(1024);
                let marks = RunKey::new(worker, attempt, part.first)
                    ..=RunKey::new(worker, attempt, (part.end() - 1) as u32);
                let mut unmarked = u64::from(part.count);
                for (_, counted) in self.marks.extract_if(marks, |_, _| true) {
                    sums.add(
                        1,
                        wall_us.saturating_sub(counted.wall_us),
                        result.cpu_us.saturating_sub(counted.cpu_us),
                        memory,
                    );
                    unmarked -= 1;
                }
                sums.add(unmarked, wall_us, result.cpu_us, memory);
            }

            self.recent
                .entry(WorkerAttempt { worker, attempt })
                .or_default()
                .insert(range);
            self.recent_count += u32::from(!self.has_members);
        }

        if self.recent_count >= RECENT_MAX {
            self.recent_count = 0;
            for (WorkerAttempt { attempt, .. }, chunks) in std::mem::take(&mut self.recent) {
                self.earlier.entry(attempt).or_default().union_with(&chunks);
            }
        }
    }

    /// Counts a run up to its age, unless its result was counted.
    fn count_progress(&mut self, run: &RunProgress, wall_max_us: u64) -> RunSums {
        let key = RunKey::new(run.worker, run.attempt, run.chunk);
        let mut sums = RunSums::default();
        let has_capacity = self.marks.len() < MARKS_MAX || self.marks.contains_key(&key);
        if has_capacity
            && !self
                .uncounted(run.worker, run.attempt, ChunkRange::one(run.chunk))
                .is_empty()
        {
            let mark = self.marks.entry(key).or_default();
            let wall_us = run.age_us.min(wall_max_us).max(mark.wall_us);
            let cpu_us = run.cpu_us.max(mark.cpu_us);
            sums.add(1, wall_us - mark.wall_us, cpu_us - mark.cpu_us, run.memory);
            *mark = RunTimes { wall_us, cpu_us };
        }
        sums
    }

    /// The bytes that a run of this age holds, if the job's memory was lowered after its start.
    fn earlier_memory(&self, age_us: u64, now: WallTime) -> Option<u64> {
        let since_start = self.lowered.range(WallTime(now.0.saturating_sub(age_us))..);
        since_start.map(|(_, memory)| *memory).max()
    }

    fn shape(&self) -> JobShape {
        let mut shape = JobShape {
            cpus_milli: self.cpus_milli,
            memory: self.memory,
            ..JobShape::default()
        };
        shape.requirements.gpus_milli = self.gpus_milli;
        shape.requirements.is_exclusive = self.is_exclusive;
        shape
    }
}

impl Meter {
    /// Starts counting the runs of a new job.
    pub(super) fn open(&mut self, job: &AcceptedJob) {
        let redundant_run = job.settings.redundant_run.as_ref();
        let shape = job.shape();
        let meter = JobMeter {
            original: redundant_run.map_or(job.job, |redundant_run| redundant_run.original),
            number: redundant_run.map_or(job.number, |redundant_run| redundant_run.original_number),
            owner: job.owner,
            project: job.project,
            protocol: job.protocol().map(StoredProtocol::new),
            submitted_at: job.submitted_at,
            cpus_milli: shape.cpus_milli,
            gpus_milli: shape.requirements.gpus_milli,
            memory: shape.memory,
            is_exclusive: shape.requirements.is_exclusive,
            recent: BTreeMap::new(),
            recent_count: 0,
            earlier: BTreeMap::new(),
            marks: BTreeMap::new(),
            was_stopped: false,
            lowered: BTreeMap::new(),
            has_members: shape.has_members(),
        };
        self.jobs.insert(job.job, meter);
    }

    /// Records that new runs of a job get less than the `memory` bytes that its running runs hold.
    pub(super) fn lower_memory(&mut self, job: JobId, mut memory: u64, now: WallTime) {
        let Some(meter) = self.jobs.get_mut(&job) else {
            return;
        };

        if meter.lowered.len() == LOWERED_MAX || meter.lowered.contains_key(&now) {
            let (_, latest) = meter.lowered.pop_last().expect("it is not empty");
            memory = memory.max(latest);
        }
        meter.lowered.insert(now, memory);
    }

    /// Notes the end of a job.
    pub(super) fn close(&mut self, job: &AcceptedJob) {
        let Some(meter) = self.jobs.get_mut(&job.job) else {
            return;
        };
        let counts = job.counts();
        meter.was_stopped = counts.canceled + counts.aborted > 0;
        self.ended.insert(TimedJob::new(job.ended_at(), job.job));
    }

    /// Drops the metering state of jobs that ended long before `now`.
    pub(super) fn expire(&mut self, now: WallTime) {
        while let Some(&TimedJob { at, job }) = self.ended.first()
            && at.0.saturating_add(LATE_MAX_US) < now.0
        {
            self.ended.pop_first();
            self.jobs.remove(&job);
        }
    }

    /// True if a batch has the result of a run that was not counted.
    pub fn has_news(&self, results: &ResultBatch) -> bool {
        let Some(meter) = self.jobs.get(&results.job).filter(|_| results.has_ended()) else {
            return false;
        };
        results.runs.iter().any(|run| {
            !meter
                .uncounted(results.worker, results.attempt, run.range())
                .is_empty()
        })
    }

    /// The wall time of a run that was counted while it ran, in microseconds.
    pub fn counted_us(&self, job: JobId, worker: NodeId, attempt: u32, chunk: u32) -> u64 {
        self.jobs
            .get(&job)
            .and_then(|meter| meter.marks.get(&RunKey::new(worker, attempt, chunk)))
            .map_or(0, |mark| mark.wall_us)
    }

    /// Returns the job number of a job of this protocol whose runs may still be stopping.
    pub(super) fn stopping_job(&self, protocol: ProtocolKey, now: WallTime) -> Option<u64> {
        let lately = self
            .ended
            .range(TimedJob::new(WallTime(now.0.saturating_sub(STOPPING_US)), JobId::NIL)..);
        let mut meters = lately.filter_map(|ended| self.jobs.get(&ended.job));
        meters
            .find(|meter| {
                meter.was_stopped && meter.protocol == Some(StoredProtocol::new(protocol))
            })
            .map(|meter| meter.number)
    }
}

impl State {
    /// Counts the runs of a batch. `finished` is the number of chunks that the batch has finished.
    pub(super) fn meter_results(
        &mut self,
        results: &ResultBatch,
        finished: u64,
        applied: &mut AppliedEntry<'_>,
    ) {
        let clock = self.billing_clock();
        let Some(meter) = self
            .meter
            .jobs
            .get_mut(&results.job)
            .filter(|_| results.has_ended())
        else {
            return;
        };

        let mut sums = RunSums::default();
        for run in results
            .runs
            .iter()
            .filter(|run| run.range().is_within(u32::MAX))
        {
            meter.count_results(
                results.worker,
                results.attempt,
                run,
                clock.since_max(meter.submitted_at),
                &mut sums,
            );
            if !meter.lowered.is_empty() {
                for (_, result) in run.within(run.range()) {
                    let memory = meter.earlier_memory(result.duration_us, self.stamp);
                    sums.earlier_memory = sums.earlier_memory.max(memory);
                }
            }
        }
        sums.finished = if results.state == StatusState::Succeeded {
            finished
        } else {
            0
        };

        self.charge(results.job, results.worker, sums, applied);
    }

    /// Counts long runs, and stops paid work on workers that have become suspect.
    pub(super) fn meter_progress(&mut self, report: &MeterReport, applied: &mut AppliedEntry<'_>) {
        let clock = self.billing_clock();
        for same in report
            .runs
            .chunk_by(|a, b| (a.job, a.worker) == (b.job, b.worker))
        {
            let Some(meter) = self.meter.jobs.get_mut(&same[0].job) else {
                continue;
            };
            let mut by_memory = BTreeMap::<Option<u64>, RunSums>::new();
            for run in same.iter().filter(|run| run.chunk < u32::MAX) {
                let more = meter.count_progress(run, clock.since_max(meter.submitted_at));
                let earlier_memory = meter.earlier_memory(run.age_us, self.stamp);
                let sums = by_memory.entry(earlier_memory).or_default();
                sums.earlier_memory = earlier_memory;
                sums.add(1, more.wall_us, more.cpu_us, run.memory);
            }
            for sums in by_memory.into_values() {
                self.charge(same[0].job, same[0].worker, sums, applied);
            }
        }

        if report.half_life_ms.is_some() {
            job::recent_use::decay_to(&mut self.recent_use, self.stamp);
            self.recent_use.half_life_ms = report.half_life_ms;
        }
        self.suspend_admissions(&report.suspicions, applied);
    }

    /// Turns the times of runs into resources, pays for them, and adds them to the job and to the
    /// table.
    fn charge(&mut self, id: JobId, worker: NodeId, sums: RunSums, applied: &mut AppliedEntry<'_>) {
        if sums.wall_us == 0 && sums.cpu_us == 0 && sums.finished == 0 {
            return;
        }

        let job = self.jobs.get(&id);
        let node = self.nodes.get(&worker);
        let meter = self
            .meter
            .jobs
            .get_mut(&id)
            .expect("the caller has found it");
        meter.memory = job.map_or(meter.memory, |job| job.control.memory);
        let mut shape = meter.shape();
        shape.memory = shape.memory.max(sums.earlier_memory);
        let kind = node.map(job::WorkerKind::of_node);
        let held = kind.as_ref().map_or_else(
            || shape.resources(),
            |kind| shape.need_on(kind, meter.owner).resources,
        );
        let billed_cpus_milli = kind
            .as_ref()
            .map_or(held.cpus_milli, |kind| shape.billed_cpus_on(kind));

        let JobMeter {
            original,
            number,
            owner,
            project,
            protocol,
            submitted_at,
            ..
        } = *meter;
        let node_owner = self.owner_of_node(worker);
        let mut used = MeteredUse {
            cpus_held_us: scaled(sums.wall_us, billed_cpus_milli, 1_000),
            cpu_used_us: sums.cpu_us,
            memory_held_mib_ms: mib_ms(u128::from(held.memory) * u128::from(sums.wall_us)),
            memory_used_mib_ms: mib_ms(sums.memory),
            gpus_held_us: scaled(sums.wall_us, held.gpus_milli, 1_000),
            finished: sums.finished,
            cost_nanos: 0,
        };

        if let Some(protocol) = protocol.map(StoredProtocol::key) {
            let since = self.busy_since(protocol, submitted_at);
            // A worker that the masters no longer know may have belonged to any account.
            let is_of_cluster = node_owner.is_none() && self.nodes.contains_key(&worker);
            let work = MeteredWork {
                job: number,
                owner: protocol.owner,
                researcher: protocol.researcher,
                node: (!is_of_cluster).then_some(worker.0),
                since_us: since.0.saturating_sub(STOPPING_US),
                time: used.cpus_held_us,
            };
            let is_foreign = node_owner.is_some_and(|other| other != owner);
            self.pay_for(&work, is_foreign, &mut used, applied);
        }

        if let Some(kind) = &kind {
            let time = wire::Duration::from_micros(sums.wall_us);
            job::recent_use::decay_to(&mut self.recent_use, self.stamp);
            job::recent_use::add(&mut self.recent_use, owner, kind.worth_of(&held), time);
        }
        if let Some(job) = self.jobs.get_mut(&original) {
            job.used.add(&used);
        }

        let key = UsageKey {
            day: self.usage.day,
            account: owner,
            project,
            node_owner,
            node: self.name_in_usage(worker),
        };
        if self.usage.add(key, &used) {
            self.hold_over_budget(applied);
        }
    }

    /// The earlier of `submitted_at` and the submission of the protocol's oldest live job.
    fn busy_since(&self, protocol: ProtocolKey, submitted_at: WallTime) -> WallTime {
        let live = self
            .paid
            .get(&protocol)
            .and_then(|jobs| self.jobs.get(jobs.values().next()?));
        live.map_or(submitted_at, |oldest| oldest.submitted_at.min(submitted_at))
    }

    /// Returns the name under which the usage table lists a worker, or an empty string if the
    /// worker is not listed by name.
    fn name_in_usage(&self, worker: NodeId) -> String {
        // Workers of allocations are short-lived, and each has a new name.
        let name = self
            .nodes
            .get(&worker)
            .filter(|node| node.offer.allocation.is_none())
            .map(|node| node.name.clone());
        name.unwrap_or_default()
    }

    /// Credits the owner of the node, and sets the cost in `used`. Time that another account's node
    /// claims beyond its admission is neither paid nor counted.
    fn pay_for(
        &mut self,
        work: &MeteredWork,
        is_foreign: bool,
        used: &mut MeteredUse,
        applied: &mut AppliedEntry<'_>,
    ) {
        let Some(ledger) = &mut self.ledger else {
            return;
        };

        let time = ledger.paid_time(work, self.stamp.0);
        applied
            .journal
            .extend(ledger.meter(work, self.stamp.0).record);

        if is_foreign && time < work.time {
            let MeteredUse {
                cpus_held_us,
                cpu_used_us,
                memory_held_mib_ms,
                memory_used_mib_ms,
                gpus_held_us,
                ..
            } = used;
            for amount in [
                cpus_held_us,
                cpu_used_us,
                memory_held_mib_ms,
                memory_used_mib_ms,
                gpus_held_us,
            ] {
                *amount = scaled(*amount, time, work.time);
            }
        }

        if let Some(protocol) = ledger
            .protocol(work.owner, work.researcher)
            .filter(|it| it.fund.symbol == Symbol::MONEY)
        {
            let hourly: u64 = [protocol.pay, protocol.dispatcher_pay]
                .iter()
                .map(|rate| rate.hourly().amount as u64)
                .sum();
            // The smallest unit of a ZIG is 100,000 billionths.
            used.cost_nanos = scaled(time, hourly, HOUR_US / 100_000);
        }
    }

    /// The account that has invited a worker. `None` for the nodes of the cluster.
    pub fn owner_of_node(&self, node: NodeId) -> Option<AccountId> {
        self.nodes
            .get(&node)?
            .account
            .filter(|account| !account.is_first())
    }
}
