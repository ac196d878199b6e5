//! How results, lost workers, cancels and dependencies change the chunks of a job.
//!
//! Each chunk accepts one result, and the first one in the log wins. The cost of every operation
//! depends on the number of ranges, not of chunks, so that a job of billions of chunks is cheap
//! until they run.

use node::core::range_map::complement;
use wire::result::{ChunkResult, earliest_start};
use wire::run::{Alike, Run};
use wire::{Cause, ChunkRange, ChunkState, JobId, NodeId, WallTime};

use super::super::super::entry::{RequestError, RunningRange};
use super::super::canceled::CanceledRun;
use super::super::tries::{Survivor, Tries};
use super::changes::{JobChanges, JobEnd, Retry, TERMINAL};
use super::dependencies::{EndedChunks, Settled};
use super::{AcceptedJob, FailedRun};

/// Delay before a chunk that the engine could not serve runs again, so that a persistent problem
/// does not cause a busy loop.
const INTERRUPTED_WAIT_MS: u64 = 1_000;

impl AcceptedJob {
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

    /// Applies successful results. The first accepted result wins, whatever its attempt, unless the
    /// job is leased: a later attempt may have overwritten the files of an earlier one.
    pub fn succeed(
        &mut self,
        worker: NodeId,
        attempt: u32,
        runs: &[Run],
        stamp: WallTime,
    ) -> JobChanges {
        let mut changes = JobChanges::default();
        for run in runs {
            let accepted = if self.settings.is_leased {
                let pieces = self.decided_by(worker, attempt, run.range());
                pieces.into_iter().map(|(piece, _)| piece).collect()
            } else {
                self.open_in(run.range())
            };
            for range in accepted {
                self.accept(worker, attempt, range, run);
                self.end(range, ChunkState::Finished, &mut changes);
            }
        }

        self.finish(stamp, &mut changes);
        changes
    }

    /// Applies failures of one attempt. Each chunk for which this attempt counts is retried or
    /// marked as failed; others are unaffected. `memory_max` is the memory of the largest worker,
    /// in bytes; retries never request more.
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
            for (piece, mut tries) in self.decided_by(worker, attempt, run.range()) {
                if tries.is_survivor(worker, attempt) {
                    tries.survivor = None;
                } else if let Some(excused) = tries.after_meeting() {
                    self.wait_again(piece, excused, 0, &mut changes);
                    continue;
                }

                self.grow(piece, tries, run, memory_max, &mut changes);
                self.fail_piece(worker, attempt, piece, tries, run, &mut changes);
            }
        }

        self.finish(stamp, &mut changes);
        changes
    }

    /// Raises the job's memory limit if one of these chunks ran out of memory and is retried: to
    /// twice the requested amount after the first failure, four times after the second, and so on.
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
        attempt: u32,
        piece: ChunkRange,
        tries: Tries,
        run: &Run,
        changes: &mut JobChanges,
    ) {
        let next_tries = |result: &ChunkResult| {
            let is_final = result.cause == Cause::NotUploaded && self.file_requests.is_abandoned;
            self.settings
                .next_tries(result, tries)
                .filter(|_| !is_final)
        };
        let parts = run
            .within(piece)
            .map(|(part, result)| (part, next_tries(&result)));
        let parts: Vec<(ChunkRange, Option<Tries>)> = parts.collect();

        for same in parts.chunk_by(|a, b| a.1 == b.1) {
            let range = ChunkRange::new(
                same[0].0.first,
                same.iter().map(|(part, _)| part.count).sum(),
            );
            if let Some(again) = same[0].1 {
                let has_cause = |cause| run.within(range).any(|(_, result)| result.cause == cause);
                let wait_ms = if again.failures() > tries.failures() {
                    self.settings.wait_ms(again, has_cause(Cause::Timeout))
                } else if has_cause(Cause::Interrupted) {
                    INTERRUPTED_WAIT_MS
                } else {
                    0
                };
                self.wait_again(range, again, wait_ms, changes);
                self.hold_until_upload(range, run, changes);
            } else {
                self.accept(worker, attempt, range, run);
                self.end(range, ChunkState::Failed, changes);
            }
        }
    }

    /// Holds the waiting chunks in `range` whose run had a file request that got no upload.
    fn hold_until_upload(&mut self, range: ChunkRange, run: &Run, changes: &mut JobChanges) {
        for (part, result) in run.within(range) {
            if result.cause == Cause::NotUploaded && self.file_requests.hold(part) {
                changes.blocked.push(part);
            }
        }
    }

    /// Applies the loss of a worker. Chunks at that attempt are retried, or fail if they reached
    /// the crash limit. An orderly stop does not count as a crash. Neither does the loss of an
    /// attempt that has saved a checkpoint, unless the job must never be repeated.
    pub fn lose(
        &mut self,
        range: ChunkRange,
        attempt: u32,
        is_crash: bool,
        stamp: WallTime,
    ) -> JobChanges {
        let mut changes = JobChanges::default();
        changes.freed.extend(self.open_in(range));

        let unheld = self.unheld(range).into_iter();
        let mut lost = Vec::new();
        for part in unheld {
            let saved = self.partial_outputs.checkpointed(part, attempt);
            let may_repeat = self.settings.retry.crash_limit > 0;
            let unsaved = complement(part, saved.ranges_in(part)).into_iter();
            let parts = saved
                .ranges_in(part)
                .map(|part| (part, is_crash && !may_repeat));
            for (part, counts) in parts.chain(unsaved.map(|part| (part, is_crash))) {
                let pieces = self.open_where(part, |tries| tries.attempt == attempt);
                lost.extend(
                    pieces
                        .into_iter()
                        .map(|(piece, tries)| (piece, tries, counts)),
                );
            }
        }
        for (piece, tries, counts) in lost {
            let crashes = tries.crashes + u32::from(counts);
            let stops = tries.stops + u32::from(!counts);
            if counts && crashes >= self.settings.retry.crash_limit || attempt == u32::MAX {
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

    /// True if a crash was counted for the chunk, although this attempt was running at the time and
    /// is still running.
    pub fn has_survived(&self, chunk: u32, attempt: u32) -> bool {
        let last_crash = self.tries.of(chunk).last_crash;
        last_crash.is_some_and(|last| (1..=last).contains(&attempt))
    }

    /// True if `record_survivor` would record this run. An earlier attempt that was not lost has
    /// reported its failure, so it only seems to run.
    pub fn may_survive(&self, chunk: u32, worker: NodeId, attempt: u32) -> bool {
        let tries = self.tries.of(chunk);
        let is_new = attempt == tries.attempt && !tries.is_survivor(worker, attempt);
        !self.settings.is_leased
            && self.open.contains(chunk)
            && (is_new || self.has_survived(chunk, attempt))
    }

    /// Makes a run the survivor of its chunk. A crash that it has survived no longer counts towards
    /// the limit.
    pub fn record_survivor(&mut self, chunk: u32, worker: NodeId, attempt: u32) -> bool {
        if !self.may_survive(chunk, worker, attempt) {
            return false;
        }

        let mut tries = self.tries.of(chunk);
        if self.has_survived(chunk, attempt) {
            let forgiven = tries.crashes.min(1);
            tries.crashes -= forgiven;
            tries.stops = tries.stops.saturating_add(forgiven);
            tries.last_crash = None;
        }
        tries.survivor = Some(Survivor {
            worker,
            attempt,
            met: tries.attempt,
        });
        self.tries.set(ChunkRange::one(chunk), tries);
        true
    }

    /// Cancels all chunks of the range that have not ended. `running` lists the running chunks and
    /// their workers, sorted and without overlaps. Entries for outdated attempts are ignored.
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
            let counted = self.open_where(within, |tries| tries.counts(worker, item.attempt));
            for (piece, _) in counted {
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

    /// Updates the dependencies after chunks of the job `parent` have ended. Returns the chunks
    /// whose dependencies are now met, and aborts those that can never start.
    pub fn settle(
        &mut self,
        parent: JobId,
        number: u64,
        ended: &EndedChunks,
        stamp: WallTime,
        changes: &mut JobChanges,
    ) -> Vec<ChunkRange> {
        let Settled { released, unmet } = self.dependencies.settle(parent, ended);
        let unmet: Vec<ChunkRange> = unmet
            .into_iter()
            .flat_map(|range| self.open_in(range))
            .collect();
        for range in unmet {
            self.end(range, ChunkState::Aborted, changes);
            self.unmet = Some(number);
        }

        self.finish(stamp, changes);
        released
            .into_iter()
            .flat_map(|range| self.open_in(range))
            .collect()
    }

    pub(in crate::core::state) fn open_in(&self, range: ChunkRange) -> Vec<ChunkRange> {
        self.open.ranges_in(range).collect()
    }

    /// Returns the open chunks in `range` whose `Tries` match the predicate, split into ranges with
    /// equal `Tries`.
    fn open_where(
        &self,
        range: ChunkRange,
        is_selected: impl Fn(Tries) -> bool,
    ) -> Vec<(ChunkRange, Tries)> {
        let pieces = self
            .open
            .ranges_in(range)
            .flat_map(|open| self.tries.pieces(open));
        pieces.filter(|(_, tries)| is_selected(*tries)).collect()
    }

    /// The open chunks in `range` for which the result of this run counts. This run has already
    /// been released as a holder, so any remaining holder is another run.
    fn decided_by(
        &self,
        worker: NodeId,
        attempt: u32,
        range: ChunkRange,
    ) -> Vec<(ChunkRange, Tries)> {
        self.unheld(range)
            .into_iter()
            .flat_map(|part| self.open_where(part, |tries| tries.counts(worker, attempt)))
            .collect()
    }

    pub(in crate::core::state) fn accept(
        &mut self,
        worker: NodeId,
        attempt: u32,
        range: ChunkRange,
        run: &Run,
    ) {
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
    pub(super) fn start_at(&mut self, at: Option<WallTime>) {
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

    pub(in crate::core::state) fn end(
        &mut self,
        range: ChunkRange,
        state: ChunkState,
        changes: &mut JobChanges,
    ) {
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

    /// Aborts the job if too many chunks have failed, and ends it if no chunk is open or stopping.
    pub(in crate::core::state) fn finish(&mut self, stamp: WallTime, changes: &mut JobChanges) {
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

        if self.finished_at.is_none() && !self.is_live() {
            self.finished_at = Some(stamp);
            changes.job_ended = Some(JobEnd {
                state: self.counts().job_state(),
                at: stamp,
            });
        }
    }
}
