//! A job: the state of its chunks, and how requests in the log change it.
//!
//! Each chunk accepts one result, and the first one in the log wins. The cost of every operation depends on the number
//! of ranges, not of chunks, so that a job of billions of chunks is cheap until they run.

mod dependencies;
mod message;
mod remains;

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Name, ProtocolKey};
use wire::job::{JobControl, JobShape};
use wire::range_map::RangeMap;
use wire::record::{ChunkCounts, NodeRecord};
use wire::result::{ChunkResult, earliest_start};
use wire::run::{Alike, Run};
use wire::usage::MeteredUse;
use wire::{
    AccountId, Audience, BootNonce, Cause, ChunkRange, ChunkSet, ChunkState, DecodeError, FileId,
    Hash, JobId, JobState, NodeId, WallTime, event::LogEvent,
};

use super::super::entry::{RequestError, RunningRange, Submit};
use super::canceled::{CanceledRun, CanceledRuns};
use super::consistency::require;
use super::job_settings::JobSettings;
use super::results::ResultRuns;
use super::tries::{Tries, TryMap};
pub use dependencies::EndedChunks;
use dependencies::{Dependencies, Settled};
use remains::Remains;

/// Ranges per event, so that an event fits into a frame.
const EVENT_RANGES_MAX: usize = 65_536;
/// Delay before a chunk that the engine could not serve runs again, so that lasting trouble causes no busy loop.
const INTERRUPTED_WAIT_MS: u64 = 1_000;
/// The terminal states of chunks, in the order of `AcceptedJob::ended`.
pub const TERMINAL: [ChunkState; 4] = [
    ChunkState::Finished,
    ChunkState::Failed,
    ChunkState::Canceled,
    ChunkState::Aborted,
];

/// A job that the log has accepted.
#[derive(Clone, PartialEq, Debug, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct AcceptedJob {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub number: u64,
    #[bilrost(3)]
    pub owner: AccountId,
    /// Those who may read its command, logs and files.
    #[bilrost(4)]
    pub shared_with: BTreeSet<Audience>,
    /// Index of the entry that accepted it.
    #[bilrost(5)]
    pub index: u64,
    #[bilrost(6)]
    pub submitted_at: WallTime,
    /// Earliest start of any chunk, as reported by results and cancels.
    #[bilrost(7)]
    pub started_at: Option<WallTime>,
    /// Time at which the last chunk ended. `None` while the job is live.
    #[bilrost(8)]
    pub finished_at: Option<WallTime>,
    /// The `submit_job` message. After the job has ended, only the parts that are displayed.
    #[bilrost(tag(9), encoding(plainbytes))]
    pub frame: Vec<u8>,
    /// Hash of the original `submit_job`, to recognize repeated requests once `frame` is trimmed. `None` while the job is
    /// live.
    #[bilrost(10)]
    submit_hash: Option<Hash>,
    /// True if `frame` is still the complete message as submitted.
    #[bilrost(11)]
    has_definition: bool,
    /// The file with the `submit_job` message of an ended job.
    #[bilrost(12)]
    pub definition_file: Option<FileId>,
    #[bilrost(ignore)]
    pub settings: JobSettings,
    /// Chunks that have not ended.
    #[bilrost(ignore)]
    pub open: ChunkSet,
    /// Ended chunks, by `TERMINAL` state.
    #[bilrost(tag(13), encoding(packed))]
    ended: [ChunkSet; 4],
    /// Number of chunks in each set of `ended`.
    #[bilrost(ignore)]
    ended_counts: [u64; 4],
    /// Chunks that failed because their workers were lost too often. They have no result.
    #[bilrost(14)]
    pub lost: ChunkSet,
    #[bilrost(15)]
    pub tries: TryMap,
    #[bilrost(16)]
    pub results: ResultRuns,
    /// The chunks that were running when they were canceled, with worker and start time.
    #[bilrost(17)]
    pub canceled: CanceledRuns,
    /// Number of chunks that were running when they were canceled, including archived ones.
    #[bilrost(18)]
    killed: u64,
    /// The files with the records of archived chunks. For these chunks, only the terminal state is kept in memory.
    #[bilrost(19)]
    pub segments: RangeMap<FileId>,
    #[bilrost(20)]
    pub control: JobControl,
    /// Owner of the protocol (a funding contract in the ledger) that pays for the job; `None` = the job is unpaid.
    #[bilrost(21)]
    pub payer: Option<AccountId>,
    /// Number of chunks that may run because the protocol's fund covers them. `None` = all.
    #[bilrost(22)]
    pub covered: Option<u32>,
    #[bilrost(23)]
    pub dependencies: Dependencies,
    /// Job number of the unmet dependency that aborted chunks of this job.
    #[bilrost(24)]
    pub unmet: Option<u64>,
    /// Files that are kept until the job is deleted: its outputs and its segments.
    #[bilrost(tag(25), encoding(packed))]
    pub files: BTreeSet<FileId>,
    #[bilrost(26)]
    pub remains: Remains,
    /// Copies that run in place of this job, and whose outputs are compared. See `copies.rs`.
    #[bilrost(tag(27), encoding(packed))]
    pub copies: BTreeSet<JobId>,
    /// If this job is a copy: the output digests that await comparison.
    #[bilrost(28)]
    pub(super) digests: RangeMap<Hash>,
    /// True for a copy whose outputs are hidden until the original job has ended.
    #[bilrost(29)]
    pub is_hidden: bool,
    /// True for a copy whose outputs differed from the majority.
    #[bilrost(30)]
    pub has_differed: bool,
    /// The nodes that may run the job; `None` = any worker that serves its owner.
    #[bilrost(31)]
    pub placement: Option<JobPlacement>,
    /// Number of finished chunks that have taken the result of an earlier job.
    #[bilrost(32)]
    pub reused: u64,
    /// The project that it is charged to.
    #[bilrost(33)]
    pub project: Option<AccountId>,
    /// What its runs, and those of its copies, have held and used.
    #[bilrost(34)]
    pub used: MeteredUse,
    /// True while a budget of its owner or its project is used up.
    #[bilrost(35)]
    pub is_over_budget: bool,
    /// The number of copies that were requested, or bought. More than half of them decide a chunk.
    #[bilrost(36)]
    pub(super) requested_copies: u32,
    /// Numbers of the copies that were kept after its end.
    #[bilrost(tag(37), encoding(packed))]
    pub kept_copies: Vec<u64>,
    /// The latest failed run of a reserved container.
    #[bilrost(38)]
    pub(super) last_failure: Option<FailedRun>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(super) struct FailedRun {
    #[bilrost(0)]
    pub recorded_at: WallTime,
    #[bilrost(1)]
    pub result: ChunkResult,
}

/// A worker that no longer holds certain chunks, up to a given attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkHolder {
    pub worker: NodeId,
    pub boot: BootNonce,
    pub attempt_max: u32,
}

/// The nodes on which a job may run.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobPlacement {
    #[bilrost(tag(1), encoding(packed))]
    pub nodes: BTreeSet<NodeId>,
    /// True if these nodes start no other job while this one is live.
    #[bilrost(2)]
    pub is_exclusive: bool,
    /// See `JobShape::admitted`.
    #[bilrost(3)]
    pub admitted: BTreeMap<NodeId, u64>,
    /// Nodes that were admitted before. Their last runs are still counted, but their results are not accepted.
    #[bilrost(tag(4), encoding(packed))]
    pub dismissed: BTreeSet<NodeId>,
}

impl JobPlacement {
    pub fn on(node: NodeId) -> Self {
        Self {
            nodes: BTreeSet::from([node]),
            ..Self::default()
        }
    }
}

/// How a request changed the chunks of one job.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobChanges {
    /// The worker that reported the failures or was lost. `None` for other requests.
    pub holder: Option<ChunkHolder>,
    /// Chunks that this worker no longer holds. Some of them may not have ended.
    freed: Vec<ChunkRange>,
    /// Chunks that wait for a retry.
    waiting: Vec<Retry>,
    /// The new settings, if they changed.
    control: Option<JobControl>,
    /// Ended chunks, by `TERMINAL` state.
    ended: [Vec<ChunkRange>; 4],
    /// Final state and time, if the last chunk ended.
    job_ended: Option<JobEnd>,
    /// Number of chunks whose state or attempt changed.
    pub changed: u64,
}

/// Chunks that start this attempt after a delay.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Retry {
    range: ChunkRange,
    attempt: u32,
    wait_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct JobEnd {
    state: JobState,
    at: WallTime,
}

impl JobChanges {
    /// The ended chunks, by `TERMINAL` state.
    pub fn ended(&self) -> &[Vec<ChunkRange>; 4] {
        &self.ended
    }

    /// The final state of the job, if its last chunk ended.
    pub fn end_state(&self) -> Option<JobState> {
        self.job_ended.map(|end| end.state)
    }

    /// Appends the changes as events for watchers.
    pub fn events(self, job: JobId, events: &mut Vec<LogEvent<'_>>) {
        if let Some(ChunkHolder {
            worker,
            boot,
            attempt_max,
        }) = self.holder
        {
            for ranges in event_ranges(self.freed) {
                events.push(LogEvent::HolderFreed {
                    job,
                    worker,
                    boot,
                    attempt_max,
                    ranges,
                });
            }
        }

        // The new settings must precede the chunks that are retried with them.
        events.extend(
            self.control
                .map(|control| LogEvent::JobChanged { job, control }),
        );

        let mut waiting = self.waiting;
        waiting.sort_by_key(|retry| (retry.attempt, retry.wait_ms, retry.range.first));
        for same in waiting.chunk_by(|a, b| (a.attempt, a.wait_ms) == (b.attempt, b.wait_ms)) {
            let Retry {
                attempt, wait_ms, ..
            } = same[0];
            for ranges in event_ranges(same.iter().map(|retry| retry.range)) {
                events.push(LogEvent::ChunksWaiting {
                    job,
                    attempt,
                    wait_ms,
                    ranges,
                });
            }
        }

        for (state, ended) in TERMINAL.into_iter().zip(self.ended) {
            for ranges in event_ranges(ended) {
                events.push(LogEvent::ChunksEnded { job, state, ranges });
            }
        }
        if let Some(JobEnd { state, at }) = self.job_ended {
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
    joined
        .chunks(EVENT_RANGES_MAX)
        .map(<[ChunkRange]>::to_vec)
        .collect()
}

/// The log's time, as the limit of the run time that a worker may claim.
#[derive(Clone, Copy, Debug)]
pub struct BillingClock {
    pub stamp: WallTime,
    /// See `State::stalled_at`. Jobs that were submitted by then are older than their stamps say.
    pub stalled_at: WallTime,
}

impl BillingClock {
    /// An entry whose stamp is older than an earlier one by so much shows that the clocks were set back, in
    /// microseconds.
    pub const STALL_MIN_US: u64 = 1_000_000;

    /// The longest time that may have passed since `stamp`, in microseconds.
    pub(super) fn since_max(self, stamp: WallTime) -> u64 {
        if stamp <= self.stalled_at {
            return u64::MAX;
        }
        // A shorter stall is not recorded. It happens when the clock of a new leader is a little behind.
        self.stamp
            .0
            .saturating_sub(stamp.0)
            .saturating_add(Self::STALL_MIN_US)
    }
}

impl AcceptedJob {
    /// A job whose chunks are all waiting.
    pub fn new(
        submit: &Submit<'_>,
        number: u64,
        owner: AccountId,
        index: u64,
        submitted_at: WallTime,
    ) -> Self {
        let settings = JobSettings::new(&submit.spec, &submit.additions, submit.chunk_count);
        Self {
            job: submit.job,
            number,
            owner,
            shared_with: BTreeSet::new(),
            index,
            submitted_at,
            started_at: None,
            finished_at: None,
            frame: submit.frame.to_vec(),
            submit_hash: None,
            has_definition: true,
            definition_file: None,
            open: ChunkSet::full(settings.chunk_count),
            control: submit.spec.control(),
            payer: None,
            covered: None,
            dependencies: Dependencies::new(&settings.after, settings.chunk_count),
            unmet: None,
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
            reused: 0,
            project: None,
            used: MeteredUse::default(),
            is_over_budget: false,
            requested_copies: 0,
            kept_copies: Vec::new(),
            last_failure: None,
        }
    }

    pub fn is_shared_with(&self, account: AccountId) -> bool {
        self.shared_with.contains(&Audience::Account(account))
            || self.shared_with.contains(&Audience::Everybody)
    }

    /// The protocol that pays for the job.
    pub fn protocol(&self) -> Option<ProtocolKey> {
        Some(ProtocolKey {
            owner: Name::of(self.payer?),
            researcher: Name::of(self.settings.payment?.researcher),
        })
    }

    /// The end of a job that has ended.
    pub fn ended_at(&self) -> WallTime {
        self.finished_at.expect("the job has ended")
    }

    /// The files that the job references: its inputs until it ends, and its outputs, remains and segments.
    pub fn references(&self) -> Vec<FileId> {
        let inputs = if self.is_live() {
            self.input_files()
        } else {
            &[]
        };
        inputs
            .iter()
            .chain(&self.files)
            .chain(&self.remains.files)
            .copied()
            .collect()
    }

    /// The settings for load balancers: the job's own, limited by budgets and by the fund that pays for it. A job with copies starts
    /// no chunks itself.
    pub fn dispatch_control(&self) -> JobControl {
        if !self.copies.is_empty() || self.is_over_budget {
            return JobControl {
                is_held: true,
                ..self.control
            };
        }
        let Some(covered) = self.covered else {
            return self.control;
        };

        let running_max = Some(
            self.control
                .running_max
                .map_or(covered, |max| max.min(covered)),
        );
        JobControl {
            is_held: self.control.is_held || covered == 0,
            running_max,
            ..self.control
        }
    }

    /// Number of chunks that the fund covers.
    pub fn covered_count(&self) -> u64 {
        self.covered.map_or(self.counts().waiting, u64::from)
    }

    /// Raises the number of funded chunks from `covered` to at most `count`. `each` is the cost of one, and
    /// `left` the fund's balance, in microseconds of CPU time. Returns the new balance.
    pub fn cover(&mut self, covered: u64, count: u64, each: u64, left: u64) -> u64 {
        let (open, each) = (self.counts().waiting, each.max(1));
        let more = (left / each).min(count.min(open).saturating_sub(covered));
        let covered = covered + more;
        self.covered = (covered < open).then_some(covered as u32);
        left - more * each
    }

    /// True if chunks could start as soon as they are funded.
    pub fn is_ready(&self) -> bool {
        !self.control.is_held
            && !self.is_over_budget
            && self.control.begin_at.is_none()
            && self.dependencies.is_empty()
    }

    /// What each chunk needs from a worker now.
    pub fn shape(&self) -> JobShape {
        let placement = self
            .placement
            .as_ref()
            .map(|placement| placement.nodes.clone());
        let admitted = self
            .placement
            .as_ref()
            .map(|placement| placement.admitted.clone())
            .unwrap_or_default();
        JobShape {
            memory: self.control.memory,
            placement,
            admitted,
            ..self.settings.shape.clone()
        }
    }

    /// True if the job may be assigned to this worker.
    pub fn is_served_by(&self, worker: &NodeRecord) -> bool {
        worker.serves(self.owner)
            || self
                .placement
                .as_ref()
                .is_some_and(|it| it.nodes.contains(&worker.node))
    }

    /// True if this worker was admitted for the job, and no longer is.
    pub fn has_dismissed(&self, worker: NodeId) -> bool {
        self.placement
            .as_ref()
            .is_some_and(|placement| placement.dismissed.contains(&worker))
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
        ChunkCounts {
            waiting,
            running: 0,
            finished,
            failed,
            canceled,
            aborted,
            killed: self.killed,
        }
    }

    /// Number of open chunks that wait for other jobs.
    pub fn blocked_count(&self) -> u64 {
        self.dependencies
            .blocked()
            .ranges()
            .map(|range| self.open.count_in(range))
            .sum()
    }

    /// The terminal state of a chunk. `None` if it has not ended.
    pub fn ended_state(&self, chunk: u32) -> Option<ChunkState> {
        let position = self.ended.iter().position(|set| set.contains(chunk))?;
        Some(TERMINAL[position])
    }

    /// The non-empty sets of ended chunks.
    pub fn ended_sets(&self) -> impl Iterator<Item = (ChunkState, &ChunkSet)> {
        TERMINAL
            .into_iter()
            .zip(&self.ended)
            .filter(|(_, set)| !set.is_empty())
    }

    /// Checks that these results refer only to chunks that exist.
    pub fn check_runs(&self, runs: &[Run]) -> Result<(), RequestError> {
        let count = self.settings.chunk_count;
        if runs.iter().all(|run| run.range().is_within(count)) {
            return Ok(());
        }
        Err(RequestError::Rule(format!(
            "a result is beyond the {count} chunks of job {}",
            self.number
        )))
    }

    /// Applies successful results. The attempt does not matter: the first accepted result wins.
    pub fn succeed(
        &mut self,
        worker: NodeId,
        attempt: u32,
        runs: &[Run],
        stamp: WallTime,
    ) -> JobChanges {
        let mut changes = JobChanges::default();
        for run in runs {
            for range in self.open_in(run.range()) {
                self.accept(worker, attempt, range, run);
                self.end(range, ChunkState::Finished, &mut changes);
            }
        }

        self.finish(stamp, &mut changes);
        changes
    }

    /// Applies failures of one attempt. Each chunk whose current attempt is `attempt` is retried or marked as failed;
    /// others are unaffected. `memory_max` is the memory of the largest worker, in bytes; retries never request more.
    pub fn fail(
        &mut self,
        worker: NodeId,
        attempt: u32,
        runs: &[Run],
        memory_max: u64,
        stamp: WallTime,
    ) -> JobChanges {
        let mut changes = JobChanges::default();
        for run in runs {
            changes.freed.extend(self.open_in(run.range()));
            if self.settings.port.is_some() {
                let last = run
                    .within(run.range())
                    .last()
                    .map(|(_, result)| ChunkResult {
                        bundle: None,
                        ..result
                    });
                self.last_failure = last.map(|result| FailedRun {
                    recorded_at: stamp,
                    result,
                });
            }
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
    fn grow(
        &mut self,
        piece: ChunkRange,
        tries: Tries,
        run: &Run,
        memory_max: u64,
        changes: &mut JobChanges,
    ) {
        let needs_more = |result: &ChunkResult| {
            result.cause == Cause::Oom && self.settings.next_tries(result, tries).is_some()
        };
        let Some(memory) = self.settings.limits.memory else {
            return;
        };
        if !run.within(piece).any(|(_, result)| needs_more(&result)) {
            return;
        }

        let doublings = (tries.failures() + 1).min(32);
        let needed = Some(memory.saturating_mul(1 << doublings).min(memory_max));
        if needed > self.control.memory {
            self.control.memory = needed;
            changes.control = Some(self.dispatch_control());
        }
    }

    fn fail_piece(
        &mut self,
        worker: NodeId,
        piece: ChunkRange,
        tries: Tries,
        run: &Run,
        changes: &mut JobChanges,
    ) {
        let parts = run
            .within(piece)
            .map(|(part, result)| (part, self.settings.next_tries(&result, tries)));
        let parts: Vec<(ChunkRange, Option<Tries>)> = parts.collect();

        for same in parts.chunk_by(|a, b| a.1 == b.1) {
            let range = ChunkRange::new(
                same[0].0.first,
                same.iter().map(|(part, _)| part.count).sum(),
            );
            if let Some(again) = same[0].1 {
                let is_interrupted = || {
                    run.within(range)
                        .any(|(_, result)| result.cause == Cause::Interrupted)
                };
                let wait_ms = if again.failures() > tries.failures() {
                    self.settings.wait_ms(again)
                } else if is_interrupted() {
                    INTERRUPTED_WAIT_MS
                } else {
                    0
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
    pub fn lose(
        &mut self,
        range: ChunkRange,
        attempt: u32,
        is_crash: bool,
        stamp: WallTime,
    ) -> JobChanges {
        let mut changes = JobChanges::default();
        changes.freed.extend(self.open_in(range));
        for (piece, tries) in self.open_at(range, attempt) {
            let (crashes, stops) = (
                tries.crashes + u32::from(is_crash),
                tries.stops + u32::from(!is_crash),
            );
            if is_crash && crashes >= self.settings.retry.crash_limit || attempt == u32::MAX {
                self.tries.set(
                    piece,
                    Tries {
                        crashes,
                        stops,
                        ..tries
                    },
                );
                self.lost.insert(piece);
                self.end(piece, ChunkState::Failed, &mut changes);
            } else {
                let last_crash = if is_crash {
                    Some(attempt)
                } else {
                    tries.last_crash
                };
                self.wait_again(
                    piece,
                    Tries {
                        attempt: attempt + 1,
                        crashes,
                        stops,
                        last_crash,
                        ..tries
                    },
                    0,
                    &mut changes,
                );
            }
        }

        self.finish(stamp, &mut changes);
        changes
    }

    /// True if the chunk's last crash was counted although this attempt ran then and still runs.
    pub fn has_survived(&self, chunk: u32, attempt: u32) -> bool {
        self.open.contains(chunk)
            && self
                .tries
                .of(chunk)
                .last_crash
                .is_some_and(|last| (1..=last).contains(&attempt))
    }

    /// Stops counting the chunk's last crash towards the limit, if this attempt has survived it.
    pub fn forgive(&mut self, chunk: u32, attempt: u32) -> bool {
        let (tries, has_survived) = (self.tries.of(chunk), self.has_survived(chunk, attempt));
        if has_survived {
            let (crashes, stops) = (
                tries.crashes.saturating_sub(1),
                tries.stops.saturating_add(1),
            );
            self.tries.set(
                ChunkRange::one(chunk),
                Tries {
                    crashes,
                    stops,
                    last_crash: None,
                    ..tries
                },
            );
        }
        has_survived
    }

    /// Cancels all chunks of the range that have not ended. `running` lists the running chunks and their workers,
    /// sorted and without overlaps. Entries for outdated attempts are ignored.
    pub fn cancel(
        &mut self,
        range: ChunkRange,
        running: &[RunningRange],
        stamp: WallTime,
    ) -> JobChanges {
        let mut changes = JobChanges::default();
        for item in running {
            let RunningRange {
                worker, started_at, ..
            } = *item;
            let Some(within) = item.range.within(range) else {
                continue;
            };
            for (piece, _) in self.open_at(within, item.attempt) {
                self.killed += u64::from(piece.count);
                self.canceled.keep(
                    piece,
                    CanceledRun {
                        worker,
                        started_at,
                        canceled_at: stamp,
                    },
                );
                self.start_at(started_at);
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
        let unmet: Vec<ChunkRange> = unmet
            .into_iter()
            .flat_map(|range| self.open_in(range))
            .collect();
        for range in unmet {
            self.end(range, ChunkState::Aborted, &mut changes);
            self.unmet = Some(number);
        }

        self.finish(stamp, &mut changes);
        (
            released
                .into_iter()
                .flat_map(|range| self.open_in(range))
                .collect(),
            changes,
        )
    }

    pub(super) fn open_in(&self, range: ChunkRange) -> Vec<ChunkRange> {
        self.open.ranges_in(range).collect()
    }

    /// The open chunks in `range` that are at this attempt, split into ranges with equal `Tries`.
    fn open_at(&self, range: ChunkRange, attempt: u32) -> Vec<(ChunkRange, Tries)> {
        let pieces = self
            .open
            .ranges_in(range)
            .flat_map(|open| self.tries.pieces(open));
        pieces
            .filter(|(_, tries)| tries.attempt == attempt)
            .collect()
    }

    pub(super) fn accept(&mut self, worker: NodeId, attempt: u32, range: ChunkRange, run: &Run) {
        let parts = run.within(range).map(|(part, result)| Alike {
            count: part.count,
            result,
        });
        let results: Vec<Alike> = parts.collect();
        self.start_at(earliest_start(results.iter().map(|alike| &alike.result)));
        let reused = results.iter().filter(|alike| alike.result.is_reused());
        self.reused += reused.map(|alike| u64::from(alike.count)).sum::<u64>();
        self.results.keep(worker, attempt, range.first, &results);
    }

    /// Records a chunk's start time `at`. The job keeps the earliest known start time.
    fn start_at(&mut self, at: Option<WallTime>) {
        self.started_at = at.into_iter().chain(self.started_at).min();
    }

    fn wait_again(
        &mut self,
        range: ChunkRange,
        tries: Tries,
        wait_ms: u64,
        changes: &mut JobChanges,
    ) {
        self.tries.set(range, tries);
        changes.waiting.push(Retry {
            range,
            attempt: tries.attempt,
            wait_ms,
        });
        changes.changed += u64::from(range.count);
    }

    pub(super) fn end(&mut self, range: ChunkRange, state: ChunkState, changes: &mut JobChanges) {
        let position = TERMINAL
            .iter()
            .position(|terminal| *terminal == state)
            .expect("the state is terminal");
        self.open.remove(range);
        self.ended[position].insert(range);
        self.ended_counts[position] += u64::from(range.count);
        changes.ended[position].push(range);
        changes.changed += u64::from(range.count);
    }

    /// Aborts the job if too many chunks have failed, and ends it if no chunk is open.
    pub(super) fn finish(&mut self, stamp: WallTime, changes: &mut JobChanges) {
        let failed = self.ended_counts[1];
        if changes.changed > 0
            && self
                .settings
                .retry
                .max_fails
                .is_some_and(|max| failed > u64::from(max))
        {
            for range in self.open_in(ChunkRange::new(0, self.settings.chunk_count)) {
                self.end(range, ChunkState::Aborted, changes);
            }
        }

        if changes.changed > 0 && self.open.is_empty() {
            self.finished_at = Some(stamp);
            changes.job_ended = Some(JobEnd {
                state: self.counts().job_state(),
                at: stamp,
            });
        }
    }

    /// Checks a job that was read from a snapshot, and derives the fields that the snapshot omits.
    pub fn restore(&mut self) -> Result<(), DecodeError> {
        self.settings = self.read_settings()?;
        self.open = ChunkSet::full(self.settings.chunk_count);
        for (set, count) in self.ended.iter().zip(&mut self.ended_counts) {
            self.open.subtract(set);
            *count = set.len();
        }

        self.results.restore()?;
        self.remains.restore()?;
        let are_ranges_valid = self.tries.is_valid()
            && self.canceled.is_valid()
            && self.segments.is_valid()
            && self.digests.is_valid();
        require(are_ranges_valid, "ranges of chunks overlap or are invalid")?;
        require(
            self.is_consistent(),
            "the chunk states of a job are inconsistent",
        )
    }

    /// Checks that each chunk is in exactly one state, and that results, canceled runs and segments match these
    /// states.
    pub fn is_consistent(&self) -> bool {
        let total = self.open.len() + self.ended_counts.iter().sum::<u64>();
        let mut union = self.open.clone();
        self.ended.iter().for_each(|set| union.union_with(set));
        let counts_hold = self.ended.iter().map(ChunkSet::len).eq(self.ended_counts);

        let [_, _, canceled, _] = &self.ended;
        let are_canceled = self
            .canceled
            .ranges()
            .all(|range| canceled.count_in(range) == u64::from(range.count));

        let in_segments: u64 = self
            .segments
            .iter()
            .map(|(range, _)| self.count_of_result(range))
            .sum();
        let [_, failed, ..] = &self.ended;
        let are_failed = self
            .lost
            .ranges()
            .all(|range| failed.count_in(range) == u64::from(range.count));
        let are_kept = self.results.ranges().all(|range| {
            self.count_of_result(range)
                .saturating_sub(self.lost.count_in(range))
                == u64::from(range.count)
        });
        let with_result =
            (self.ended_counts[0] + self.ended_counts[1]).checked_sub(self.lost.len());

        total == u64::from(self.settings.chunk_count)
            && union.len() == total
            && counts_hold
            && are_canceled
            && self.killed <= self.ended_counts[2]
            && self.reused <= self.ended_counts[0]
            && are_failed
            && are_kept
            && Some(self.results.count() + in_segments) == with_result
            && self.has_consistent_segments()
            && self.finished_at.is_none() == self.is_live()
            && self.submit_hash.is_none() == self.is_live()
    }

    /// Number of finished and failed chunks in the range.
    fn count_of_result(&self, range: ChunkRange) -> u64 {
        let [finished, failed, ..] = &self.ended;
        finished.count_in(range) + failed.count_in(range)
    }
}
