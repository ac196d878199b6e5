//! Partial outputs: outputs that are not the result of their chunk. They come from earlier
//! attempts, from canceled runs, and from runs that have not ended.
//!
//! Partial outputs never change the state of a chunk. They may arrive after the chunk or its job
//! has ended, and after its record has moved to a segment. They are kept until the job is deleted.
//!
//! A checkpoint is replaced only by another one, or by the success of its attempt. The bytes of its
//! files are stored apart from its logs, so that only the last attempt of a chunk keeps them.

use std::collections::{BTreeMap, BTreeSet};

use wire::ChunkSet;
use wire::result::{Bundle, ChunkResult};
use wire::run::{Alike, Run};
use wire::{Cause, ChunkRange, ChunkState, DecodeError, FileClass, FileId, StatusState};

use super::super::super::entry::ResultBatch;
use super::super::results::{AcceptedResult, ResultRuns};
use super::AcceptedJob;

/// Maximum memory for the partial outputs of one job, in bytes. Further partial outputs are
/// dropped.
const BYTES_MAX: u64 = 16 << 20;

/// The partial outputs of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct PartialOutputs {
    /// The records, by attempt. Each attempt of a chunk has at most one record.
    #[bilrost(1)]
    by_attempt: BTreeMap<u32, ResultRuns>,
    /// The files that contain the partial outputs, or the outputs that members have reported to
    /// their gangs.
    #[bilrost(tag(2), encoding(packed))]
    pub files: BTreeSet<FileId>,
    /// The `files` that have the bytes of a checkpoint, by chunk and attempt.
    #[bilrost(3)]
    references: BTreeMap<(u32, u32), Vec<FileId>>,
}

impl PartialOutputs {
    pub fn is_empty(&self) -> bool {
        self.by_attempt.is_empty()
    }

    fn bytes(&self) -> u64 {
        self.by_attempt.values().map(ResultRuns::bytes).sum()
    }

    fn get(&self, chunk: u32, attempt: u32) -> Option<ChunkResult> {
        Some(
            self.by_attempt
                .get(&attempt)?
                .read(ChunkRange::one(chunk))
                .first()?
                .result,
        )
    }

    /// Removes the partial outputs of one attempt. Returns false if there were none.
    fn drop(&mut self, chunk: u32, attempt: u32) -> bool {
        let Some(runs) = self
            .by_attempt
            .get_mut(&attempt)
            .filter(|runs| runs.next(chunk) == Some(chunk))
        else {
            return false;
        };
        runs.remove(ChunkRange::one(chunk));
        if runs.count() == 0 {
            self.by_attempt.remove(&attempt);
        }
        self.references.remove(&(chunk, attempt));
        true
    }

    /// True if these results are a checkpoint that refers to a file which is no longer kept.
    pub fn lacks_references(&self, results: &ResultBatch) -> bool {
        let is_kept = |file| self.files.contains(file);
        !results.has_ended() && !results.references.iter().all(is_kept)
    }

    /// True if the file has bytes of a checkpoint.
    pub fn is_referenced(&self, file: FileId) -> bool {
        self.references.values().flatten().any(|it| *it == file)
    }

    /// Records which files have the bytes of a new checkpoint, and forgets those of the chunk's
    /// earlier attempts.
    fn refer_to_bytes(&mut self, chunk: u32, checkpoint: &Bundle, results: &ResultBatch) {
        let attempt = results.attempt;
        while let Some((&earlier, _)) = self.references.range((chunk, 0)..(chunk, attempt)).next() {
            self.references.remove(&earlier);
        }

        let mut files = Vec::new();
        for pair in results.files.windows(2) {
            if pair[0].class == FileClass::Contents && pair[1].file == checkpoint.file {
                files.push(pair[0].file);
            }
        }
        if !results.has_ended() {
            files.extend(&results.references);
        }
        if !files.is_empty() {
            self.references.insert((chunk, attempt), files);
        }
    }

    /// The chunks in `range` that have a checkpoint of this attempt.
    pub(super) fn checkpointed(&self, range: ChunkRange, attempt: u32) -> ChunkSet {
        let mut chunks = ChunkSet::new();
        for saved in self
            .by_attempt
            .get(&attempt)
            .into_iter()
            .flat_map(|runs| runs.read(range))
        {
            if saved.result.checkpoint().is_some() {
                chunks.insert(ChunkRange::one(saved.chunk));
            }
        }
        chunks
    }

    /// True if the attempt has a checkpoint, and `result` would replace it with something else.
    fn would_lose_checkpoint(&self, chunk: u32, attempt: u32, result: &ChunkResult) -> bool {
        let known = self.get(chunk, attempt);
        result.checkpoint().is_none() && known.is_some_and(|known| known.checkpoint().is_some())
    }

    /// The partial outputs of the chunks in `range`, by chunk and attempt.
    pub fn read(&self, range: ChunkRange) -> Vec<AcceptedResult> {
        let mut read: Vec<AcceptedResult> = self
            .by_attempt
            .values()
            .flat_map(|runs| runs.read(range))
            .collect();
        read.sort_by_key(|partial_outputs| (partial_outputs.chunk, partial_outputs.attempt));
        read
    }

    /// Checks partial outputs that were read from a snapshot.
    pub fn restore(&mut self) -> Result<(), DecodeError> {
        self.by_attempt
            .values_mut()
            .try_for_each(ResultRuns::restore)
    }
}

/// True if `new` replaces the known record of the same attempt. The output of a running program is
/// saved periodically, with the cause `WorkerLost`. A later save or the final record replaces it;
/// the final record is never replaced.
fn replaces(new: &ChunkResult, known: &ChunkResult) -> bool {
    known.cause == Cause::WorkerLost
        && (new.cause != Cause::WorkerLost || new.finished_at() > known.finished_at())
}

impl AcceptedJob {
    /// Removes and returns the files that contain neither partial outputs nor the outputs of a
    /// member.
    pub fn drop_unused_files(&mut self) -> Vec<FileId> {
        let attempts = self.partial_outputs.by_attempt.values();
        let used: BTreeSet<FileId> = attempts
            .flat_map(ResultRuns::files)
            .chain(self.partial_outputs.references.values().flatten().copied())
            .chain(self.member_files())
            .collect();

        let files = &mut self.partial_outputs.files;
        files.extract_if(.., |file| !used.contains(file)).collect()
    }

    /// True if the chunk has a result that makes this record redundant. `is_success` is true if
    /// this run succeeded.
    ///
    /// This depends only on the chunk's state, because its record may have moved to a segment.
    fn has_result(&self, chunk: u32, is_success: bool, result: &ChunkResult) -> bool {
        match self.ended_state(chunk) {
            // A periodic save may be the only record of its attempt, so keep it even if a later
            // attempt has succeeded.
            _ if result.cause == Cause::WorkerLost => false,
            Some(ChunkState::Canceled | ChunkState::Aborted) => false,
            Some(_) => true,
            None => is_success,
        }
    }

    fn is_partial_output(
        &self,
        chunk: u32,
        attempt: u32,
        is_success: bool,
        result: &ChunkResult,
    ) -> bool {
        let known = self.partial_outputs.get(chunk, attempt);
        // The file of a reused result belongs to another job.
        !result.is_reused()
            && !self.has_result(chunk, is_success, result)
            && known.is_none_or(|known| replaces(result, &known))
            && !self
                .partial_outputs
                .would_lose_checkpoint(chunk, attempt, result)
    }

    /// True if `keep_partial_outputs` would keep the output of any of these runs.
    pub fn wants_partial_outputs(&self, attempt: u32, is_success: bool, runs: &[Run]) -> bool {
        let mut left = runs.iter().flat_map(|run| run.within(run.range()));
        self.partial_outputs.bytes() < BYTES_MAX
            && left.any(|(part, result)| {
                result.bundle.is_some()
                    && part
                        .chunks()
                        .any(|chunk| self.is_partial_output(chunk, attempt, is_success, &result))
            })
    }

    /// Keeps the partial outputs of these runs, and drops the periodic saves that were made while
    /// they ran. Call this after applying their results. Returns the number of changed chunks, and
    /// the files that are no longer used. `runs` are those of `results` that may leave outputs.
    pub fn keep_partial_outputs(
        &mut self,
        results: &ResultBatch,
        runs: &[Run],
    ) -> (u64, Vec<FileId>) {
        let ResultBatch {
            worker, attempt, ..
        } = *results;
        let is_success = results.state == StatusState::Succeeded;

        let mut kept = 0;
        let mut has_dropped = false;
        for (part, result) in runs.iter().flat_map(|run| run.within(run.range())) {
            for chunk in part.chunks() {
                let is_kept = result.bundle.is_some()
                    && self.is_partial_output(chunk, attempt, is_success, &result)
                    && self.partial_outputs.bytes() < BYTES_MAX;
                let is_superseded = self.has_result(chunk, is_success, &result)
                    && (is_success
                        || !self
                            .partial_outputs
                            .would_lose_checkpoint(chunk, attempt, &result));
                if is_kept || is_superseded {
                    has_dropped |= self.partial_outputs.drop(chunk, attempt);
                }
                if is_kept {
                    let runs = self.partial_outputs.by_attempt.entry(attempt).or_default();
                    runs.keep(worker, attempt, chunk, &[Alike { count: 1, result }]);
                    kept += 1;
                }
                if let Some(checkpoint) = result.checkpoint().filter(|_| is_kept) {
                    self.partial_outputs
                        .refer_to_bytes(chunk, &checkpoint, results);
                    has_dropped = true;
                    // The next attempt continues this one, so the job's time includes it.
                    self.start_at(result.started_at);
                }
            }
        }

        (
            kept,
            if has_dropped {
                self.drop_unused_files()
            } else {
                Vec::new()
            },
        )
    }
}
