//! The records of chunks.

use wire::query::{ChunkOfJob, ListPartialOutputs, ListRunning, Page, Paging};
use wire::record::{ChunkRecord, SegmentRecord, StateRecord};
use wire::{Cause, ChunkRange, ChunkSet, ChunkState};

use super::super::Core;
use super::super::presence::ReportedRun;
use super::super::state::access::may_see;
use super::super::state::{AcceptedJob, AcceptedResult, Caller, TrackedFile};
use super::page::{by_position, limit_of, page_of};

impl Core {
    /// Lists the chunks that are not archived.
    pub(super) fn chunks(&self, job: &AcceptedJob, paging: Paging) -> Page<ChunkRecord> {
        let first = u32::try_from(paging.start.unwrap_or(0)).unwrap_or(u32::MAX);
        let rest = ChunkRange::new(first, job.settings.chunk_count.saturating_sub(first));
        let mut records = Vec::new();
        // Fetch one chunk more than the page holds, to find where the next page starts.
        let mut wanted = limit_of(paging) + 1;
        for gap in job.segments.gaps(rest) {
            let range = ChunkRange::new(gap.first, gap.count.min(wanted));
            self.add_chunks(job, range, &mut records);
            wanted -= range.count;
            if wanted == 0 {
                break;
            }
        }
        page_of(
            records
                .into_iter()
                .map(|record| (record.chunk.into(), record)),
            paging,
        )
    }

    fn add_chunks(&self, job: &AcceptedJob, range: ChunkRange, records: &mut Vec<ChunkRecord>) {
        let running = self.presence.runs_of(job, range);
        let accepted = job.results.read(range);
        let mut accepted = accepted.iter().peekable();
        for chunk in range.chunks() {
            let result = accepted
                .next_if(|accepted| accepted.chunk == chunk)
                .filter(|_| !job.is_hidden);
            records.push(chunk_record(job, chunk, result, running.get(&chunk)));
        }
    }

    /// Lists the set of chunks in each state except waiting.
    pub(super) fn states(&self, job: &AcceptedJob, paging: Paging) -> Page<StateRecord> {
        let running: ChunkSet = self
            .presence
            .runs_of(job, job.range())
            .into_keys()
            .map(ChunkRange::one)
            .collect();
        let mut records = vec![StateRecord {
            state: ChunkState::Running,
            chunks: running,
        }];

        let stopping: ChunkSet = job.stopping().map(ChunkRange::one).collect();
        for (state, ended) in job.ended_sets() {
            let mut chunks = ended.clone();
            chunks.subtract(&stopping);
            records.push(StateRecord { state, chunks });
        }
        if !stopping.is_empty() {
            records.push(StateRecord {
                state: ChunkState::Stopping,
                chunks: stopping,
            });
        }
        by_position(records.into_iter(), paging)
    }

    pub(super) fn segments(&self, job: &AcceptedJob, paging: Paging) -> Page<SegmentRecord> {
        let segments = job
            .segments
            .iter()
            .skip_while(|(range, _)| range.end() <= paging.start.unwrap_or(0));
        let records = segments.map(|(range, file)| {
            let TrackedFile { hash, length, .. } = *self
                .state
                .files
                .get(file)
                .expect("a job references its segments");
            (
                range.first.into(),
                SegmentRecord {
                    range,
                    file,
                    hash,
                    length,
                },
            )
        });
        page_of(records, paging)
    }

    pub(super) fn running_on(&self, by: Caller, list: &ListRunning) -> Page<ChunkOfJob> {
        let runs = self.presence.runs_on(list.worker, &self.state);
        let running = runs.iter().filter_map(|run| {
            let job = self
                .state
                .jobs
                .get(&run.job)
                .filter(|job| run.is_current(job) && may_see(by, job))?;
            Some(ChunkOfJob {
                job: run.job,
                chunk: chunk_record(job, run.chunk, None, Some(run)),
            })
        });
        by_position(running, list.page)
    }
}

/// Lists a job's partial outputs. The key holds the chunk in its upper 32 bits and the attempt in
/// its lower 32 bits.
pub(super) fn partial_outputs(job: &AcceptedJob, list: &ListPartialOutputs) -> Page<ChunkRecord> {
    let key_of = |chunk: u32, attempt: u32| u64::from(chunk) << 32 | u64::from(attempt);
    let start = list
        .page
        .start
        .unwrap_or(0)
        .max(key_of(list.first_chunk, 0));
    let first = (start >> 32) as u32;
    let count = if job.is_hidden {
        0
    } else {
        job.settings.chunk_count.saturating_sub(first)
    };

    let records = job
        .partial_outputs
        .read(ChunkRange::new(first, count))
        .into_iter()
        .map(|kept| {
            let AcceptedResult {
                chunk,
                attempt,
                worker,
                result,
            } = kept;
            let is_canceled = matches!(result.cause, Cause::None | Cause::Canceled);
            let record = ChunkRecord {
                chunk,
                state: if is_canceled {
                    ChunkState::Canceled
                } else {
                    ChunkState::Failed
                },
                attempt,
                failures: 0,
                stops: 0,
                members: Vec::new(),
                node: Some(worker),
                started_at: result.started_at,
                finished_at: result.finished_at(),
                result: Some(result),
                load: None,
            };
            (key_of(chunk, attempt), record)
        });
    page_of(records.filter(|(key, _)| *key >= start), list.page)
}

/// The record of a job's only chunk, if the job has ended and the record is not archived.
pub(in crate::core) fn only_ended_chunk(job: &AcceptedJob) -> Option<ChunkRecord> {
    if job.is_live() || job.settings.chunk_count != 1 || job.segments.iter().next().is_some() {
        return None;
    }

    let accepted = job.results.read(job.range());
    let accepted = accepted.first().filter(|_| !job.is_hidden);
    Some(chunk_record(job, 0, accepted, None))
}

/// The record of a chunk that is not archived.
fn chunk_record(
    job: &AcceptedJob,
    chunk: u32,
    accepted: Option<&AcceptedResult>,
    running: Option<&ReportedRun>,
) -> ChunkRecord {
    if !job.open.contains(chunk) {
        let mut record = job.ended_record(chunk, accepted);
        record.members = job.workers_of(chunk);
        if let Some(holder) = job.holders_of(chunk).next() {
            record.state = ChunkState::Stopping;
            record.node = Some(holder.of.worker);
            record.finished_at = None;
        }
        return record;
    }

    let tries = job.tries.of(chunk);
    ChunkRecord {
        chunk,
        state: if running.is_some() {
            ChunkState::Running
        } else {
            ChunkState::Waiting
        },
        attempt: running.map_or(tries.attempt, |run| run.attempt),
        failures: tries.failures(),
        stops: tries.stops,
        members: job.workers_of(chunk),
        node: running.map(|item| item.worker),
        started_at: running.map(|run| run.started_at),
        finished_at: None,
        result: None,
        load: running.and_then(|run| run.load),
    }
}
