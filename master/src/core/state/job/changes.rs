//! The changes that a request has made to the chunks of a job, and their events.

use wire::job::JobControl;
use wire::{BootNonce, ChunkRange, ChunkState, JobId, JobState, NodeId, WallTime, event::LogEvent};

/// Maximum number of ranges per event, so that an event fits into a frame.
const EVENT_RANGES_MAX: usize = 65_536;

/// The terminal states of chunks, in the order of `AcceptedJob::ended`.
pub const TERMINAL: [ChunkState; 4] = [
    ChunkState::Finished,
    ChunkState::Failed,
    ChunkState::Canceled,
    ChunkState::Aborted,
];

/// A worker that no longer holds certain chunks, up to a given attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkHolder {
    pub worker: NodeId,
    pub boot: BootNonce,
    pub attempt_max: u32,
}

/// How a request changed the chunks of one job.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobChanges {
    /// The worker that reported the failures or was lost. `None` for other requests.
    pub holder: Option<ChunkHolder>,
    /// Chunks that `holder` no longer holds. Some of them may not have ended.
    pub freed: Vec<ChunkRange>,
    /// Chunks that wait for a retry.
    pub(super) waiting: Vec<Retry>,
    /// The chunks in `waiting` that first wait for the upload of a workspace file.
    pub(super) blocked: Vec<ChunkRange>,
    /// The new settings, if they changed.
    pub(super) control: Option<JobControl>,
    /// Ended chunks, by `TERMINAL` state.
    pub(super) ended: [Vec<ChunkRange>; 4],
    /// A chunk that had ended before, and whose run is now known to have stopped.
    pub(super) stopped: Option<u32>,
    /// Final state and time, if the last chunk ended.
    pub(super) job_ended: Option<JobEnd>,
    /// Number of chunks whose state or attempt changed.
    pub changed: u64,
}

/// Chunks that start the given attempt after a delay.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Retry {
    pub range: ChunkRange,
    pub attempt: u32,
    pub wait_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct JobEnd {
    pub state: JobState,
    pub at: WallTime,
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

        for ranges in event_ranges(self.blocked) {
            events.push(LogEvent::ChunksBlocked { job, ranges });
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
