//! Waits for changes of jobs: watches the events after a log index, and queries the state when
//! something has changed.

use wire::event::LogEvent;
use wire::query::ListAsking;
use wire::record::{ChunkRecord, JobRecord};
use wire::workspace::AskingJobs;
use wire::{
    ChunkRange, ChunkState, Duration, FixedPart, Instant, JobId, Reader, Record, ToClient, Watch,
};

use crate::{ClientError, Connection};

/// Interval at which a watch is sent again. Masters respond to a watch after 1 s even if nothing
/// has happened.
const WATCH_RESEND_INTERVAL: Duration = Duration::from_millis(1500);

/// Changes of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// The log index from which to watch next.
    pub index: u64,
    pub ended: Vec<ChunkRange>,
    pub job_ended: bool,
    /// The record of the job's only chunk, if the job has ended.
    pub record: Option<ChunkRecord>,
    /// True if events may be missing, in which case the caller must query the state.
    pub is_gap: bool,
}

impl Connection {
    /// Waits for changes of `job` after log index `after`, for two seconds at most and not beyond
    /// `end`.
    pub fn watch_job(
        &mut self,
        job: JobId,
        after: u64,
        end: Option<Instant>,
    ) -> Result<Change, ClientError> {
        let sender = self.cluster.node;
        let frame = self.request_until(end, WATCH_RESEND_INTERVAL, self.timeout, |request| {
            Watch {
                request,
                after,
                job_uuid: job,
                wants_record: true,
                ..Watch::DEFAULT
            }
            .frame(sender, &[])
        })?;

        let mut change = Change {
            index: after,
            ..Change::default()
        };
        let Some(frame) = frame else {
            return Ok(change);
        };
        let ToClient::WatchBatch(batch, body) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a watch".into(),
            ));
        };

        change.index = batch.index.max(after);
        // Only the first part of a large answer is read. The caller queries the state instead.
        change.is_gap = batch.is_snapshot || batch.parts > 1;
        let mut from = Reader::new(body);
        for _ in 0..batch.num_events {
            match LogEvent::decode(&mut from) {
                Ok(LogEvent::ChunksEnded {
                    job: of, ranges, ..
                }) if of == job => change.ended.extend(ranges),
                Ok(LogEvent::JobEnded { job: of, .. }) if of == job => change.job_ended = true,
                // Ignore the events of other jobs, and events that do not end a chunk or the job.
                Ok(_) => {}
                // Newer masters may send events that this version cannot read.
                Err(_) => {
                    return Ok(Change {
                        is_gap: true,
                        ..change
                    });
                }
            }
        }

        let record = Some(from.rest()).filter(|bytes| !bytes.is_empty());
        change.record = record.and_then(|bytes| ChunkRecord::from_record_lenient(bytes).ok());
        Ok(change)
    }

    /// Finds the jobs of a computer that have file requests. If it has only other jobs, the answer
    /// takes up to a second.
    pub fn watch_file_requests(&mut self, query: &ListAsking) -> Result<AskingJobs, ClientError> {
        self.ask_with_interval(query, WATCH_RESEND_INTERVAL)
    }

    /// Waits until the chunk with index `chunk` has ended, and returns its record.
    pub fn wait_chunk(&mut self, job: JobId, chunk: u32) -> Result<ChunkRecord, ClientError> {
        loop {
            let record = self.chunk_at(job, chunk)?;
            if record.state.is_terminal() {
                return Ok(record);
            }

            // No event is sent when a chunk leaves the stopping state.
            let is_stopping = record.state == ChunkState::Stopping;
            let mut change = self.watch_job(job, self.index, None)?;
            while !is_stopping
                && !change.is_gap
                && !change.job_ended
                && !change.ended.iter().any(|range| range.contains(chunk))
            {
                change = self.watch_job(job, change.index, None)?;
            }
        }
    }

    /// The record of the chunk with index `chunk`.
    pub fn chunk_at(&mut self, job: JobId, chunk: u32) -> Result<ChunkRecord, ClientError> {
        let record = self.chunks_from(job, chunk, 1)?.pop();
        record.ok_or_else(|| ClientError::NotFound(format!("no chunk with index {chunk}")))
    }

    /// Waits until a job has ended, and returns its record. Calls `progress` with each newer
    /// record.
    pub fn wait_job(
        &mut self,
        job: JobId,
        deadline: Option<Instant>,
        mut progress: impl FnMut(&mut Self, &JobRecord),
    ) -> Result<JobRecord, ClientError> {
        const QUERY_INTERVAL: Duration = Duration::from_secs(1);
        let begun = self.clock.now();
        loop {
            let record = self.job_by_id(job)?;
            progress(self, &record);
            if record.state.is_terminal() {
                return Ok(record);
            }

            // A job with many chunks changes all the time, so its record is read at most once per
            // second.
            let query_at = self.clock.now() + QUERY_INTERVAL;
            let mut after = self.index;
            loop {
                let now = self.clock.now();
                if deadline.is_some_and(|deadline| now >= deadline) {
                    let what = format!("job {} has not ended", record.number);
                    return Err(ClientError::TimedOut {
                        what,
                        waited: now.since(begun),
                    });
                }
                let change = self.watch_job(job, after, deadline)?;
                after = change.index;
                if change.job_ended || change.is_gap || self.clock.now() >= query_at {
                    break;
                }
            }
        }
    }
}
