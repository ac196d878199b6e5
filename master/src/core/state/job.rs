//! A job: the state of its chunks, and how requests in the log change it.
//!
//! Each chunk accepts one result, and the first one in the log wins. The cost of every operation depends on the number
//! of ranges, not of chunks, so that a job of billions of chunks is cheap until they run.

mod dependencies;
mod remains;

use std::collections::BTreeSet;

use wire::job::{Input, JobBody, JobControl, JobSpec};
use wire::range_map::RangeMap;
use wire::record::ChunkCounts;
use wire::result::{ChunkResult, earliest_start};
use wire::run::{Alike, Run};
use wire::{BootNonce, Cause, ChunkRange, ChunkSet, ChunkState, FileId, JobId, JobState, NodeId, WallTime};
use wire::{DecodeError, FixedPart, Hash, Reader, SubmitJob, ToMaster, Writer, event::LogEvent};

use super::super::entry::{RequestError, RunningRange, Submit};
use super::canceled::{CanceledRun, CanceledRuns};
use super::job_settings::JobSettings;
use super::ranges::{decode_ranges, encode_ranges};
use super::results::ResultRuns;
use super::tries::{Tries, TryMap};
pub use dependencies::EndedChunks;
use dependencies::{Dependencies, Settled};
use remains::Remains;

/// Ranges per event, so that an event fits into a frame.
const EVENT_RANGES_MAX: usize = 65_536;
/// Delay before a chunk that the engine could not serve runs again, so that lasting trouble causes no busy loop.
const INTERRUPTED_WAIT_MS: u64 = 1_000;
/// Inputs of an ended job that are kept for display.
const INPUTS_KEPT_MAX: usize = 100;

/// The terminal states of chunks, in the order of `AcceptedJob::ended`.
pub const TERMINAL: [ChunkState; 4] =
    [ChunkState::Finished, ChunkState::Failed, ChunkState::Canceled, ChunkState::Aborted];

/// A job that the log has accepted.
#[derive(Clone, PartialEq, Debug)]
pub struct AcceptedJob {
    pub job: JobId,
    pub number: u64,
    /// Account that submitted the job, as an encoded `Name`; 0 = an operator.
    pub owner: u64,
    /// Accounts that may read its command, logs and files; 0 = all.
    pub shared_with: BTreeSet<u64>,
    /// Index of the entry that accepted it.
    pub index: u64,
    pub submitted_at: WallTime,
    /// Earliest start of any chunk, as reported by results and cancels. Zero if unknown.
    pub started_at: WallTime,
    /// Time at which the last chunk ended. Zero while the job is live.
    pub finished_at: WallTime,
    /// The `submit_job` message. After the job has ended, only the parts that are displayed.
    pub frame: Box<[u8]>,
    /// Hash of the original `submit_job`, to recognize repeated requests once `frame` is trimmed. Nil while the job is
    /// live.
    submit_hash: Hash,
    /// True if `frame` is still the complete message as submitted.
    has_definition: bool,
    /// The file with the `submit_job` message of an ended job.
    pub definition_file: Option<FileId>,
    pub settings: JobSettings,
    /// Chunks that have not ended.
    pub open: ChunkSet,
    /// Ended chunks, by `TERMINAL` state.
    ended: [ChunkSet; 4],
    /// Number of chunks in each set of `ended`.
    ended_counts: [u64; 4],
    /// Chunks that failed because their workers were lost too often. They have no result.
    pub lost: ChunkSet,
    pub tries: TryMap,
    pub results: ResultRuns,
    /// The chunks that were running when they were canceled, with worker and start time.
    pub canceled: CanceledRuns,
    /// Number of chunks that were running when they were canceled, including archived ones.
    killed: u64,
    /// The files with the records of archived chunks. For these chunks, only the terminal state is kept in memory.
    pub segments: RangeMap<FileId>,
    pub control: JobControl,
    /// Owner of the protocol (a funding contract in the ledger) that pays for the job; 0 = the job is unpaid.
    pub payer: u64,
    /// Number of chunks that may run because the protocol's fund covers them. `None` = all.
    pub covered: Option<u32>,
    pub dependencies: Dependencies,
    /// Job number of the unmet dependency that aborted chunks of this job; 0 = none.
    pub unmet: u64,
    /// Files that are kept until the job is deleted: its outputs and its segments.
    pub files: BTreeSet<FileId>,
    pub remains: Remains,
    /// Copies that run in place of this job, and whose outputs are compared. See `copies.rs`.
    pub copies: BTreeSet<JobId>,
    /// If this job is a copy: the output digests that await comparison.
    pub(super) digests: RangeMap<Hash>,
    /// True for a copy whose outputs are hidden until the original job has ended.
    pub is_hidden: bool,
    /// True for a copy whose outputs differed from the majority.
    pub has_differed: bool,
    /// The nodes that may run the job; `None` = any worker that serves its owner.
    pub placement: Option<JobPlacement>,
}

/// A worker that no longer holds certain chunks, up to a given attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkHolder {
    pub worker: NodeId,
    pub boot: BootNonce,
    pub attempt_max: u32,
}

/// The nodes on which a job may run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JobPlacement {
    pub nodes: BTreeSet<NodeId>,
    /// True if these nodes start no other job while this one is live.
    pub is_exclusive: bool,
}

/// How a request changed the chunks of one job.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobChanges {
    /// The worker that reported the failures or was lost. `None` for other requests.
    pub holder: Option<ChunkHolder>,
    /// Chunks that this worker no longer holds. Some of them may not have ended.
    freed: Vec<ChunkRange>,
    /// Chunks that wait for a retry, with the attempt number and the delay in milliseconds.
    waiting: Vec<((u32, u64), ChunkRange)>,
    /// The new settings, if they changed.
    control: Option<JobControl>,
    /// Ended chunks, by `TERMINAL` state.
    ended: [Vec<ChunkRange>; 4],
    /// Final state and time, if the last chunk ended.
    job_ended: Option<(JobState, WallTime)>,
    /// Number of chunks whose state or attempt changed.
    pub changed: u64,
    /// CPU time of the finished chunks, at least 1 µs each. Counted only if a protocol pays for the job.
    pub cpu_us: u64,
}

impl JobChanges {
    /// The ended chunks, by `TERMINAL` state.
    pub fn ended(&self) -> &[Vec<ChunkRange>; 4] {
        &self.ended
    }

    /// The final state of the job, if its last chunk ended.
    pub fn end_state(&self) -> Option<JobState> {
        self.job_ended.map(|(state, _)| state)
    }

    /// Appends the changes as events for watchers.
    pub fn events(self, job: JobId, events: &mut Vec<LogEvent<'_>>) {
        if let Some(ChunkHolder { worker, boot, attempt_max }) = self.holder {
            for ranges in event_ranges(self.freed) {
                events.push(LogEvent::HolderFreed { job, worker, boot, attempt_max, ranges });
            }
        }
        // The new settings must precede the chunks that are retried with them.
        events.extend(self.control.map(|control| LogEvent::JobChanged { job, control }));
        let mut waiting = self.waiting;
        waiting.sort_by_key(|(next, range)| (*next, range.first));
        for same in waiting.chunk_by(|a, b| a.0 == b.0) {
            let (attempt, wait_ms) = same[0].0;
            for ranges in event_ranges(same.iter().map(|(_, range)| *range)) {
                events.push(LogEvent::ChunksWaiting { job, attempt, wait_ms, ranges });
            }
        }
        for (state, ended) in TERMINAL.into_iter().zip(self.ended) {
            for ranges in event_ranges(ended) {
                events.push(LogEvent::ChunksEnded { job, state, ranges });
            }
        }
        if let Some((state, at)) = self.job_ended {
            events.push(LogEvent::JobEnded { job, state, at });
        }
    }
}

/// Joins adjacent ranges, and splits the result into lists that fit into an event.
pub fn event_ranges(ranges: impl IntoIterator<Item = ChunkRange>) -> Vec<Vec<ChunkRange>> {
    let mut joined: Vec<ChunkRange> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if last.end() == u64::from(range.first) => last.count += range.count,
            _ => joined.push(range),
        }
    }
    joined.chunks(EVENT_RANGES_MAX).map(<[ChunkRange]>::to_vec).collect()
}

/// The log's time, as the limit of the run time that a worker may claim.
#[derive(Clone, Copy, Debug)]
pub struct BillingClock {
    pub stamp: WallTime,
    /// See `State::stalled_at`. Jobs that were submitted by then are older than their stamps say.
    pub stalled_at: WallTime,
}

impl AcceptedJob {
    /// A job whose chunks are all waiting.
    pub fn new(
        job: JobId,
        number: u64,
        owner: u64,
        (index, submitted_at): (u64, WallTime),
        settings: JobSettings,
        frame: &[u8],
    ) -> Self {
        Self {
            job,
            number,
            owner,
            shared_with: BTreeSet::new(),
            index,
            submitted_at,
            started_at: WallTime(0),
            finished_at: WallTime(0),
            frame: frame.into(),
            submit_hash: Hash::NIL,
            has_definition: true,
            definition_file: None,
            open: ChunkSet::full(settings.chunk_count),
            control: settings.control,
            payer: 0,
            covered: None,
            dependencies: Dependencies::new(&settings.after, settings.chunk_count),
            unmet: 0,
            settings,
            ended: Default::default(),
            ended_counts: [0; 4],
            lost: ChunkSet::new(),
            tries: TryMap::default(),
            results: ResultRuns::default(),
            canceled: CanceledRuns::default(),
            killed: 0,
            segments: RangeMap::default(),
            files: BTreeSet::new(),
            remains: Remains::default(),
            copies: BTreeSet::new(),
            digests: RangeMap::default(),
            is_hidden: false,
            has_differed: false,
            placement: None,
        }
    }

    pub fn is_shared_with(&self, account: u64) -> bool {
        self.shared_with.contains(&account) || self.shared_with.contains(&0)
    }

    /// The decoded `frame`.
    pub(super) fn message(&self) -> (SubmitJob, JobBody<'_>) {
        let Ok(ToMaster::SubmitJob(fixed, body)) = ToMaster::decode(&self.frame) else {
            unreachable!("the message was decoded when the job was accepted")
        };
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files);
        (fixed, body.expect("the message was decoded when the job was accepted"))
    }

    /// The input files. A file appears as often as the job names it.
    pub fn input_files(&self) -> &[FileId] {
        self.message().1.inputs
    }

    /// The files that the job references: its inputs until it ends, and its outputs, remains and segments.
    pub fn references(&self) -> Vec<FileId> {
        let inputs = if self.is_live() { self.input_files() } else { &[] };
        inputs.iter().chain(&self.files).chain(&self.remains.files).copied().collect()
    }

    /// The input files with their settings. Once the definition has been dropped, only the first `INPUTS_KEPT_MAX`
    /// remain.
    pub fn described_inputs(&self) -> Vec<(FileId, Input)> {
        let body = self.message().1;
        let spec = JobSpec::decode(body.spec).expect("the message was decoded when the job was accepted");
        body.inputs.iter().copied().zip(spec.inputs).collect()
    }

    /// True if this `submit_job` is a repetition of the accepted one.
    pub fn is_repeated_by(&self, frame: &[u8]) -> bool {
        let accepted = if self.submit_hash.is_nil() { Submit::hash(&self.frame) } else { self.submit_hash };
        accepted == Submit::hash(frame)
    }

    /// Records the submission's hash and clears the dependencies of a job that has ended.
    pub fn close(&mut self) {
        self.submit_hash = Submit::hash(&self.frame);
        self.dependencies = Dependencies::default();
    }

    /// The `submit_job` message, if it was kept.
    pub fn definition(&self) -> Option<&[u8]> {
        self.has_definition.then_some(&self.frame)
    }

    /// Drops the parts of an ended job that are not displayed, such as its program and environment. They can take 1
    /// MiB.
    pub fn drop_definition(&mut self) {
        self.frame = self.displayed_frame();
        self.has_definition = false;
        // Keep the settings equal to those that a snapshot would restore.
        self.settings = JobSettings::of_frame(&self.frame).expect("it was just encoded").1;
    }

    /// The `submit_job` message with only the parts that are displayed: without the program and the environment.
    pub fn displayed_frame(&self) -> Box<[u8]> {
        let (fixed, body) = self.message();
        let spec = JobSpec::decode(body.spec).expect("the message was decoded when the job was accepted");
        let described = body.inputs.iter().copied().zip(spec.inputs).take(INPUTS_KEPT_MAX);
        let (files, inputs): (Vec<FileId>, Vec<Input>) = described.unzip();
        let arguments = vec![self.settings.command.clone()];
        let JobSpec { name, array, retries, retry_on, retry_exit_codes, after, .. } = spec;
        let JobSpec { crash_limit, max_fails, researcher, cpus_milli, memory, .. } = spec;
        let JobSpec { redundancy, copy_of, copy_for, service, .. } = spec;
        let limits = JobSpec { retries, retry_on, retry_exit_codes, crash_limit, max_fails, ..JobSpec::default() };
        let limits = JobSpec { cpus_milli, memory, after, redundancy, copy_of, copy_for, service, ..limits };
        let kept = JobBody::encode(b"", &files, &JobSpec { name, arguments, array, inputs, researcher, ..limits });
        let fixed = SubmitJob { program_length: 0, num_input_files: files.len() as u64, ..fixed };
        fixed.frame(fixed.header.sender(), &kept).into()
    }

    /// The settings for load balancers: the job's own, limited by the fund that pays for it. A job with copies starts
    /// no chunks itself.
    pub fn dispatch_control(&self) -> JobControl {
        if !self.copies.is_empty() {
            return JobControl { is_held: true, ..self.control };
        }
        let Some(covered) = self.covered else { return self.control };
        let running_max = if self.control.running_max == 0 { covered } else { covered.min(self.control.running_max) };
        JobControl { is_held: self.control.is_held || covered == 0, running_max, ..self.control }
    }

    /// Maximum CPU time of one chunk, in microseconds. Unbounded if the job has no time limit.
    fn chunk_time_max(&self) -> u64 {
        let limit_ms = if self.control.time_limit_ms == 0 { u64::MAX } else { self.control.time_limit_ms };
        limit_ms.saturating_mul(self.settings.cpus_milli.into())
    }

    /// Number of chunks that the fund covers.
    pub fn covered_count(&self) -> u64 {
        self.covered.map_or(self.counts().waiting, u64::from)
    }

    /// Raises the number of funded chunks from `covered` to at most `count`. `left` is the fund's balance in
    /// microseconds of CPU time. Returns the new balance.
    pub fn cover(&mut self, covered: u64, count: u64, left: u64) -> u64 {
        let (open, each) = (self.counts().waiting, self.chunk_time_max().max(1));
        let more = (left / each).min(count.min(open).saturating_sub(covered));
        let covered = covered + more;
        self.covered = (covered < open).then_some(covered as u32);
        left - more * each
    }

    /// True if chunks could start as soon as they are funded.
    pub fn is_ready(&self) -> bool {
        !self.control.is_held && self.control.begin_at == WallTime(0) && self.dependencies.is_empty()
    }

    /// The range of all chunks.
    pub fn range(&self) -> ChunkRange {
        ChunkRange::new(0, self.settings.chunk_count)
    }

    pub fn is_live(&self) -> bool {
        !self.open.is_empty()
    }

    /// Number of chunks in each state. Running chunks count as waiting, because the log does not contain assignments.
    pub fn counts(&self) -> ChunkCounts {
        let [finished, failed, canceled, aborted] = self.ended_counts;
        let waiting = u64::from(self.settings.chunk_count) - finished - failed - canceled - aborted;
        ChunkCounts { waiting, running: 0, finished, failed, canceled, aborted, killed: self.killed }
    }

    /// The terminal state of a chunk. `None` if it has not ended.
    pub fn ended_state(&self, chunk: u32) -> Option<ChunkState> {
        let position = self.ended.iter().position(|set| set.contains(chunk))?;
        Some(TERMINAL[position])
    }

    /// The non-empty sets of ended chunks.
    pub fn ended_sets(&self) -> impl Iterator<Item = (ChunkState, &ChunkSet)> {
        TERMINAL.into_iter().zip(&self.ended).filter(|(_, set)| !set.is_empty())
    }

    /// Checks that these results refer only to chunks that exist.
    pub fn check_runs(&self, runs: &[Run]) -> Result<(), RequestError> {
        let count = self.settings.chunk_count;
        if runs.iter().all(|run| run.range().is_within(count)) {
            return Ok(());
        }
        Err(RequestError::Rule(format!("a result is beyond the {count} chunks of job {}", self.number)))
    }

    /// Applies successful results. The attempt does not matter: the first accepted result wins.
    pub fn succeed(&mut self, worker: NodeId, attempt: u32, runs: &[Run], clock: BillingClock) -> JobChanges {
        let mut changes = JobChanges::default();
        for run in runs {
            for range in self.open_in(run.range()) {
                self.accept(worker, attempt, range, run);
                self.end(range, ChunkState::Finished, &mut changes);
                if self.payer != 0 {
                    let used = run
                        .within(range)
                        .map(|(part, result)| self.claimed_time(&result, clock).saturating_mul(part.count.into()));
                    changes.cpu_us = used.fold(changes.cpu_us, u64::saturating_add);
                }
            }
        }
        self.finish(clock.stamp, &mut changes);
        changes
    }

    /// The billable CPU time of a chunk: at least 1 µs, and at most its CPUs multiplied by its run time.
    pub(super) fn claimed_time(&self, result: &ChunkResult, clock: BillingClock) -> u64 {
        let has_stalled = self.submitted_at <= clock.stalled_at;
        let age = if has_stalled { u64::MAX } else { clock.stamp.0.saturating_sub(self.submitted_at.0) };
        let wall = result.duration_us.min(age);
        let used_max = (u128::from(wall) * u128::from(self.settings.cpus_milli) / 1_000) as u64;
        result.cpu_us.min(used_max).min(self.chunk_time_max()).max(1)
    }

    /// Applies failures of one attempt. Each chunk whose current attempt is `attempt` is retried or marked as failed;
    /// others are unaffected. `memory_max` is the memory of the largest worker, in bytes; retries never request more.
    pub fn fail(&mut self, worker: NodeId, attempt: u32, runs: &[Run], memory_max: u64, stamp: WallTime) -> JobChanges {
        let mut changes = JobChanges::default();
        for run in runs {
            changes.freed.extend(self.open_in(run.range()));
            for (piece, tries) in self.open_at(run.range(), attempt) {
                self.grow(piece, tries, run, memory_max, &mut changes);
                self.fail_piece(worker, piece, tries, run, &mut changes);
            }
        }
        self.finish(stamp, &mut changes);
        changes
    }

    /// Raises the job's memory limit if one of these chunks ran out of memory and is retried: to twice the requested
    /// amount after the first failure, four times after the second, and so on.
    fn grow(&mut self, piece: ChunkRange, tries: Tries, run: &Run, memory_max: u64, changes: &mut JobChanges) {
        let needs_more =
            |result: &ChunkResult| result.cause == Cause::Oom && self.settings.next_tries(result, tries).is_some();
        if self.settings.memory == 0 || !run.within(piece).any(|(_, result)| needs_more(&result)) {
            return;
        }
        let doublings = (tries.failures() + 1).min(32);
        let needed = self.settings.memory.saturating_mul(1 << doublings).min(memory_max);
        if needed > self.control.memory {
            self.control.memory = needed;
            changes.control = Some(self.dispatch_control());
        }
    }

    fn fail_piece(&mut self, worker: NodeId, piece: ChunkRange, tries: Tries, run: &Run, changes: &mut JobChanges) {
        let parts = run.within(piece).map(|(part, result)| (part, self.settings.next_tries(&result, tries)));
        let parts: Vec<(ChunkRange, Option<Tries>)> = parts.collect();
        for same in parts.chunk_by(|a, b| a.1 == b.1) {
            let range = ChunkRange::new(same[0].0.first, same.iter().map(|(part, _)| part.count).sum());
            if let Some(again) = same[0].1 {
                let is_interrupted = || run.within(range).any(|(_, result)| result.cause == Cause::Interrupted);
                let wait_ms = match again.failures() > tries.failures() {
                    true => self.settings.wait_ms(again),
                    false if is_interrupted() => INTERRUPTED_WAIT_MS,
                    false => 0,
                };
                self.wait_again(range, again, wait_ms, changes);
            } else {
                self.accept(worker, tries.attempt, range, run);
                self.end(range, ChunkState::Failed, changes);
            }
        }
    }

    /// Applies the loss of a worker. Chunks at that attempt are retried, or fail if they reached the crash limit. An
    /// orderly stop does not count as a crash.
    pub fn lose(&mut self, range: ChunkRange, attempt: u32, is_crash: bool, stamp: WallTime) -> JobChanges {
        let mut changes = JobChanges::default();
        changes.freed.extend(self.open_in(range));
        for (piece, tries) in self.open_at(range, attempt) {
            let (crashes, stops) = (tries.crashes + u32::from(is_crash), tries.stops + u32::from(!is_crash));
            if is_crash && crashes >= self.settings.crash_limit || attempt == u32::MAX {
                self.tries.set(piece, Tries { crashes, stops, ..tries });
                self.lost.insert(piece);
                self.end(piece, ChunkState::Failed, &mut changes);
            } else {
                let last_crash = if is_crash { attempt } else { tries.last_crash };
                self.wait_again(piece, Tries { attempt: attempt + 1, crashes, stops, last_crash }, 0, &mut changes);
            }
        }
        self.finish(stamp, &mut changes);
        changes
    }

    /// True if the chunk's last crash was counted although this attempt ran then and still runs.
    pub fn has_survived(&self, chunk: u32, attempt: u32) -> bool {
        self.open.contains(chunk) && (1..=self.tries.of(chunk).last_crash).contains(&attempt)
    }

    /// Stops counting the chunk's last crash towards the limit, if this attempt has survived it.
    pub fn forgive(&mut self, chunk: u32, attempt: u32) -> bool {
        let (tries, has_survived) = (self.tries.of(chunk), self.has_survived(chunk, attempt));
        if has_survived {
            let (crashes, stops) = (tries.crashes.saturating_sub(1), tries.stops.saturating_add(1));
            self.tries.set(ChunkRange::one(chunk), Tries { crashes, stops, last_crash: 0, ..tries });
        }
        has_survived
    }

    /// Cancels all chunks of the range that have not ended. `running` lists the running chunks and their workers,
    /// sorted and without overlaps. Entries for outdated attempts are ignored.
    pub fn cancel(&mut self, range: ChunkRange, running: &[RunningRange], stamp: WallTime) -> JobChanges {
        let mut changes = JobChanges::default();
        for item in running {
            let RunningRange { worker, started_at, .. } = *item;
            let Some(within) = item.range.within(range) else { continue };
            for (piece, _) in self.open_at(within, item.attempt) {
                self.killed += u64::from(piece.count);
                self.canceled.keep(piece, CanceledRun { worker, started_at, canceled_at: stamp });
                self.start_at(Some(started_at));
            }
        }
        for range in self.open_in(range) {
            self.end(range, ChunkState::Canceled, &mut changes);
        }
        self.finish(stamp, &mut changes);
        changes
    }

    /// Updates the dependencies after chunks of the job `parent` have ended. Returns the chunks whose dependencies are
    /// now met, and aborts those that can never start.
    pub fn settle(
        &mut self,
        parent: JobId,
        number: u64,
        ended: &EndedChunks,
        stamp: WallTime,
    ) -> (Vec<ChunkRange>, JobChanges) {
        let Settled { released, unmet } = self.dependencies.settle(parent, ended);
        let mut changes = JobChanges::default();
        let unmet: Vec<ChunkRange> = unmet.into_iter().flat_map(|range| self.open_in(range)).collect();
        for range in unmet {
            self.end(range, ChunkState::Aborted, &mut changes);
            self.unmet = number;
        }
        self.finish(stamp, &mut changes);
        (released.into_iter().flat_map(|range| self.open_in(range)).collect(), changes)
    }

    pub(super) fn open_in(&self, range: ChunkRange) -> Vec<ChunkRange> {
        self.open.ranges_in(range).collect()
    }

    /// The open chunks in `range` that are at this attempt, split into ranges with equal `Tries`.
    fn open_at(&self, range: ChunkRange, attempt: u32) -> Vec<(ChunkRange, Tries)> {
        let pieces = self.open.ranges_in(range).flat_map(|open| self.tries.pieces(open));
        pieces.filter(|(_, tries)| tries.attempt == attempt).collect()
    }

    pub(super) fn accept(&mut self, worker: NodeId, attempt: u32, range: ChunkRange, run: &Run) {
        let parts = run.within(range).map(|(part, result)| Alike { count: part.count, result });
        let results: Vec<Alike> = parts.collect();
        self.start_at(earliest_start(results.iter().map(|alike| &alike.result)));
        self.results.keep(worker, attempt, range.first, &results);
    }

    /// Records a chunk's start time `at`. The job keeps the earliest known start time.
    fn start_at(&mut self, at: Option<WallTime>) {
        let known = [at, Some(self.started_at)].into_iter().flatten().filter(|at| *at != WallTime(0));
        self.started_at = known.min().unwrap_or_default();
    }

    fn wait_again(&mut self, range: ChunkRange, tries: Tries, wait_ms: u64, changes: &mut JobChanges) {
        self.tries.set(range, tries);
        changes.waiting.push(((tries.attempt, wait_ms), range));
        changes.changed += u64::from(range.count);
    }

    pub(super) fn end(&mut self, range: ChunkRange, state: ChunkState, changes: &mut JobChanges) {
        let position = TERMINAL.iter().position(|terminal| *terminal == state).expect("the state is terminal");
        self.open.remove(range);
        self.ended[position].insert(range);
        self.ended_counts[position] += u64::from(range.count);
        changes.ended[position].push(range);
        changes.changed += u64::from(range.count);
    }

    /// Aborts the job if too many chunks have failed, and ends it if no chunk is open.
    pub(super) fn finish(&mut self, stamp: WallTime, changes: &mut JobChanges) {
        let failed = self.ended_counts[1];
        if changes.changed > 0 && self.settings.max_fails.is_some_and(|max| failed > u64::from(max)) {
            for range in self.open_in(ChunkRange::new(0, self.settings.chunk_count)) {
                self.end(range, ChunkState::Aborted, changes);
            }
        }
        if changes.changed > 0 && self.open.is_empty() {
            self.finished_at = stamp;
            changes.job_ended = Some((self.counts().job_state(), stamp));
        }
    }

    pub fn encode(&self, to: &mut Writer) {
        to.varint(self.number).varint(self.owner).varint(self.index).varint(self.submitted_at.0);
        to.varint(self.started_at.0).varint(self.finished_at.0).string(&self.frame).plain(&self.submit_hash);
        for set in self.ended.iter().chain([&self.lost]) {
            to.string(&set.to_bytes());
        }
        self.tries.encode(to);
        self.results.encode(to);
        self.canceled.encode(to);
        to.varint(self.killed);
        encode_ranges(&self.segments, to, |file, to| to.plain(&file));
        to.list(&self.files);
        self.remains.encode(to);
        self.control.encode(to);
        to.varint(self.payer).varint(self.covered.map_or(0, |covered| u64::from(covered) + 1));
        self.dependencies.encode(to);
        to.raw(&[self.has_definition.into()])
            .plain(&self.definition_file.unwrap_or(FileId::NIL))
            .varint(self.unmet)
            .varint(self.shared_with.len() as u64);
        self.shared_with.iter().for_each(|account| {
            to.varint(*account);
        });
        to.list(&self.copies);
        encode_ranges(&self.digests, to, |digest, to| to.plain(&digest));
        let is_exclusive = self.placement.as_ref().is_some_and(|placement| placement.is_exclusive);
        to.raw(&wire::bits([self.is_hidden, self.has_differed, self.placement.is_some(), is_exclusive]));
        if let Some(placement) = &self.placement {
            to.list(&placement.nodes);
        }
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (number, owner) = (from.varint()?, from.varint()?);
        let accepted = (from.varint()?, WallTime(from.varint()?));
        let (started_at, finished_at) = (WallTime(from.varint()?), WallTime(from.varint()?));
        let frame = from.string()?;
        let (id, settings) = JobSettings::of_frame(frame)?;
        let mut job = Self::new(id, number, owner, accepted, settings, frame);
        (job.started_at, job.finished_at, job.submit_hash) = (started_at, finished_at, *from.plain()?);
        for position in 0..TERMINAL.len() {
            let set = ChunkSet::from_bytes(from.string()?)?;
            job.open.subtract(&set);
            job.ended_counts[position] = set.len();
            job.ended[position] = set;
        }
        job.lost = ChunkSet::from_bytes(from.string()?)?;
        job.tries = TryMap::decode(from)?;
        job.results = ResultRuns::decode(from)?;
        job.canceled = CanceledRuns::decode(from)?;
        job.killed = from.varint()?;
        job.segments = decode_ranges(from, |from| from.plain().copied())?;
        job.files = from.list()?.iter().copied().collect();
        job.remains = Remains::decode(from)?;
        job.control = JobControl::decode(from)?;
        job.payer = from.varint()?;
        job.covered = from.varint()?.checked_sub(1).and_then(|covered| covered.try_into().ok());
        job.dependencies = Dependencies::decode(from)?;
        job.has_definition = from.raw(1)?[0] != 0;
        job.definition_file = Some(*from.plain()?).filter(|file| *file != FileId::NIL);
        job.unmet = from.varint()?;
        job.shared_with = (0..from.varint()?).map(|_| from.varint()).collect::<Result<_, _>>()?;
        job.copies = from.list()?.iter().copied().collect();
        job.digests = decode_ranges(from, |from| from.plain().copied())?;
        let flags = from.raw(1)?;
        (job.is_hidden, job.has_differed) = (wire::bit(flags, 0), wire::bit(flags, 1));
        if wire::bit(flags, 2) {
            let nodes = from.list()?.iter().copied().collect();
            job.placement = Some(JobPlacement { nodes, is_exclusive: wire::bit(flags, 3) });
        }
        if !job.is_consistent() {
            return Err(DecodeError::Body { what: "the chunk states of a job are inconsistent" });
        }
        Ok(job)
    }

    /// Checks that each chunk is in exactly one state, and that results, canceled runs and segments match these
    /// states.
    pub fn is_consistent(&self) -> bool {
        let total = self.open.len() + self.ended_counts.iter().sum::<u64>();
        let mut union = self.open.clone();
        self.ended.iter().for_each(|set| union.union_with(set));
        let counts_hold = self.ended.iter().map(ChunkSet::len).eq(self.ended_counts);
        let [_, _, canceled, _] = &self.ended;
        let are_canceled = self.canceled.ranges().all(|range| canceled.count_in(range) == u64::from(range.count));
        let in_segments: u64 = self.segments.iter().map(|(range, _)| self.count_of_result(range)).sum();
        let [_, failed, ..] = &self.ended;
        let are_failed = self.lost.ranges().all(|range| failed.count_in(range) == u64::from(range.count));
        let are_kept = self.results.ranges().all(|range| {
            self.count_of_result(range).saturating_sub(self.lost.count_in(range)) == u64::from(range.count)
        });
        let with_result = (self.ended_counts[0] + self.ended_counts[1]).checked_sub(self.lost.len());
        total == u64::from(self.settings.chunk_count)
            && union.len() == total
            && counts_hold
            && are_canceled
            && self.killed <= self.ended_counts[2]
            && are_failed
            && are_kept
            && Some(self.results.count() + in_segments) == with_result
            && self.has_consistent_segments()
            && (self.finished_at == WallTime(0)) == self.is_live()
            && self.submit_hash.is_nil() == self.is_live()
    }

    /// Number of finished and failed chunks in the range.
    fn count_of_result(&self, range: ChunkRange) -> u64 {
        let [finished, failed, ..] = &self.ended;
        finished.count_in(range) + failed.count_in(range)
    }
}
