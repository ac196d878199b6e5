//! Builds a job's segments (files with the records of ended chunks), and replaces the records in
//! memory with references to these files. The definition of an ended job moves to a file in the
//! same way.
//!
//! The record of an ended chunk never changes, so it can move to a file. The leader chooses which
//! neighbouring chunks form a segment. Each master compares the file's hash with the segment that
//! its own state produces.

use content::segment::Segment;
use wire::limit::SEGMENT_CHUNKS_MAX;
use wire::record::ChunkRecord;
use wire::result::{Bundle, ChunkResult};
use wire::{Cause, ChunkRange, ChunkState, Executor, FileClass, FileId, SandboxLevel};

use super::super::entry::{ArchivedDefinition, ArchivedSegment};
use super::canceled::CanceledRun;
use super::job::AcceptedJob;
use super::results::AcceptedResult;
use super::tries::Tries;
use super::{Changed, RequestOutcome, State};

/// Why a range of chunks cannot form a segment. `job` is the number of the job.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    #[error("{range:?} is not a valid segment of job {job}")]
    Invalid { job: u64, range: ChunkRange },
    #[error("{open} chunks of {range:?} of job {job} have not ended")]
    Open {
        job: u64,
        range: ChunkRange,
        open: u64,
    },
    #[error("{range:?} of job {job} is already archived")]
    Archived { job: u64, range: ChunkRange },
}

impl AcceptedJob {
    /// Builds the segment of the chunks in `range`, which must all have ended and not be archived.
    pub fn segment(&self, range: ChunkRange) -> Result<Segment, SegmentError> {
        let job = self.number;
        if range.count == 0
            || range.count > SEGMENT_CHUNKS_MAX
            || !range.is_within(self.settings.chunk_count)
        {
            return Err(SegmentError::Invalid { job, range });
        }
        let open = self.open.count_in(range);
        if open > 0 {
            return Err(SegmentError::Open { job, range, open });
        }
        if self.segments.gaps(range) != [range] {
            return Err(SegmentError::Archived { job, range });
        }

        let accepted = self.results.read(range);
        let mut accepted = accepted.iter().peekable();
        let record =
            |chunk| self.ended_record(chunk, accepted.next_if(|accepted| accepted.chunk == chunk));
        Ok(Segment {
            job: self.job,
            records: range.chunks().map(record).collect(),
        })
    }

    /// The record of an ended chunk that is not archived. `accepted` is its result, if it has one.
    pub fn ended_record(&self, chunk: u32, accepted: Option<&AcceptedResult>) -> ChunkRecord {
        let state = self.ended_state(chunk).expect("the chunk has ended");
        if let Some(AcceptedResult {
            attempt,
            worker,
            result,
            ..
        }) = accepted
        {
            // The file's number is internal to `ResultRuns`.
            let bundle = result.bundle.map(|bundle| Bundle {
                file_index: 0,
                ..bundle
            });
            let attempt = *attempt;
            let node = Some(*worker);
            let result = ChunkResult { bundle, ..*result };
            let started_at = result.started_at;
            let finished_at = result.finished_at();
            return ChunkRecord {
                chunk,
                state,
                attempt,
                failures: 0,
                stops: 0,
                members: Vec::new(),
                node,
                started_at,
                finished_at,
                result: Some(result),
                load: None,
            };
        }

        let attempt = self.tries.of(chunk).attempt;
        let (node, started_at, finished_at) = match self.canceled.of(chunk) {
            Some(CanceledRun {
                worker,
                started_at,
                canceled_at,
            }) => (Some(worker), started_at, Some(canceled_at)),
            None => (None, None, None),
        };
        let is_lost = state == ChunkState::Failed && self.lost.contains(chunk);
        let result = is_lost.then_some(WORKER_LOST);
        ChunkRecord {
            chunk,
            state,
            attempt,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node,
            started_at,
            finished_at,
            result,
            load: None,
        }
    }

    /// Replaces the records of a segment with a reference to its file.
    pub(super) fn archive(&mut self, range: ChunkRange, file: FileId) {
        self.has_archived_only_logs =
            self.settings.is_after_0_3 && !self.may_have_archived_files() && !self.has_files(range);
        self.results.remove(range);
        self.canceled.remove(range);
        self.lost.remove(range);
        self.tries.set(range, Tries::FIRST);
        self.segments.insert(range, file);
    }

    /// The first chunk from `from` on that has a result, a canceled run, or a second attempt in
    /// memory.
    pub fn next_kept(&self, from: u32) -> Option<u32> {
        let lost = self.lost.iter_from(from).next();
        let next = [
            self.results.next(from),
            self.canceled.next(from),
            self.tries.next(from),
            lost,
        ];
        next.into_iter().flatten().min()
    }

    /// Approximate memory of the records in bytes. This counts only memory that archiving can free;
    /// anything else could block new results forever. So it excludes attempt counters, which open
    /// chunks have too, and redundant runs that have not been compared yet.
    pub fn record_bytes(&self) -> u64 {
        if self.is_hidden {
            0
        } else {
            self.results.bytes() + self.canceled.bytes()
        }
    }

    /// Checks that all archived chunks have ended and have no records left in memory.
    pub(super) fn has_consistent_segments(&self) -> bool {
        self.segments.iter().all(|(range, _)| {
            let is_kept = self
                .next_kept(range.first)
                .is_some_and(|chunk| range.contains(chunk));
            range.is_within(self.settings.chunk_count) && self.open.count_in(range) == 0 && !is_kept
        })
    }
}

/// The result of a chunk that failed because its workers were lost. It is synthesized here, because
/// no attempt reported a result.
const WORKER_LOST: ChunkResult = ChunkResult {
    started_at: None,
    duration_us: 0,
    cpu_us: 0,
    max_rss_kib: 0,
    executor: Executor::Process,
    sandbox: SandboxLevel::None,
    exit_code: None,
    signal: None,
    cause: Cause::WorkerLost,
    bundle: None,
    cache: None,
};

impl State {
    /// Replaces the records of a segment with a reference to the stored file, if its content
    /// matches this state.
    pub(super) fn archive(&mut self, archived: &ArchivedSegment) -> Changed {
        let ArchivedSegment {
            job: id,
            range,
            ref file,
        } = *archived;
        let job = self
            .jobs
            .get(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        if job.segments.with(range.first) == Some((range, file.file)) {
            return Ok(0);
        }

        let bytes = job
            .segment(range)
            .map_err(|error| RequestOutcome::refused(error.to_string()))?
            .encode();
        if (content::hash_bytes(&bytes), bytes.len() as u64) != (file.hash, file.length) {
            let detail = format!("file {} is not {range:?} of job {}", file.file, job.number);
            return Err(RequestOutcome::refused(detail));
        }

        self.files.store(file, &[], self.stamp)?;
        self.files.set_class(file.file, FileClass::Segment);
        self.files.hold(file.file, self.jobs[&id].owner);
        self.change(id, |job| job.archive(range, file.file))?;
        self.keep_for(id, file.file);
        Ok(1)
    }

    /// Replaces the definition of an ended job with a reference to the stored file, if the file's
    /// content matches.
    pub(super) fn archive_definition(&mut self, archived: &ArchivedDefinition) -> Changed {
        let ArchivedDefinition { job: id, ref file } = *archived;
        let job = self
            .jobs
            .get(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        let Some(definition) = job.definition().filter(|_| !job.is_live()) else {
            return Ok(0);
        };

        if (content::hash_bytes(definition), definition.len() as u64) != (file.hash, file.length) {
            let detail = format!(
                "file {} is not the definition of job {}",
                file.file, job.number
            );
            return Err(RequestOutcome::refused(detail));
        }

        self.files.store(file, &[], self.stamp)?;
        self.files.set_class(file.file, FileClass::Segment);
        self.files.hold(file.file, self.jobs[&id].owner);

        self.drop_definition(id);
        self.jobs
            .get_mut(&id)
            .expect("it was found above")
            .definition_file = Some(file.file);
        self.keep_for(id, file.file);
        Ok(1)
    }
}
