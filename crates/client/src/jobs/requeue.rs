//! Signals and requeues running chunks. A requeued program is stopped, and starts again as a new
//! attempt.
//!
//! The request goes through the leader to the worker and is not logged. If the worker is lost
//! before it reports the end of the program, the chunk is restarted anyway.

use wire::record::ChunkRecord;
use wire::{
    ChunkState, Duration, FixedPart, JobId, RequeueChunk, SignalChunk, SignalTarget, ToClient,
};

use crate::{ClientError, Connection};

/// Time after which a request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for chunks to be listed as running. Until its worker's next heartbeat, a
/// started chunk without a lease is still listed as waiting.
const START_TIMEOUT: Duration = Duration::from_secs(2);
const START_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

impl Connection {
    /// Requeues the running chunks among `chunks`, which must be sorted. Returns how many were
    /// requeued.
    pub fn requeue(&mut self, job: JobId, chunks: &[ChunkRecord]) -> Result<usize, ClientError> {
        // Find all running chunks before stopping any: a freed slot would start the next chunk.
        let running = self.running_among(job, chunks)?;
        running
            .iter()
            .map(|chunk| self.requeue_attempt(job, chunk).map(usize::from))
            .sum()
    }

    /// Sends a signal to the running chunks among `chunks`, which must be sorted. Returns how many
    /// received it.
    pub fn signal(
        &mut self,
        job: JobId,
        chunks: &[ChunkRecord],
        signal: u8,
        target: SignalTarget,
    ) -> Result<usize, ClientError> {
        let sender = self.cluster.node;
        let timeout = self.query_timeout;
        let nonce = self.clock.wall().0 ^ u64::from(std::process::id()) << 40;
        let target = target as u8;

        let mut count = 0;
        for ChunkRecord { chunk, attempt, .. } in self.running_among(job, chunks)? {
            let frame = self.request_until(None, REPEAT_INTERVAL, timeout, |request| {
                SignalChunk {
                    request,
                    job_uuid: job,
                    chunk,
                    attempt,
                    nonce,
                    signal,
                    target,
                    ..SignalChunk::DEFAULT
                }
                .frame(sender, b"")
            })?;
            match ToClient::decode(&frame.expect("without `end` there is an answer or an error"))? {
                ToClient::ChunkSignaled(answer, _) => count += usize::from(answer.was_running),
                _ => {
                    return Err(ClientError::Protocol(
                        "unexpected message in answer to a signal".into(),
                    ));
                }
            }
        }
        Ok(count)
    }

    fn running_among(
        &mut self,
        job: JobId,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<ChunkRecord>, ClientError> {
        let mut open: Vec<ChunkRecord> = chunks
            .iter()
            .filter(|chunk| !chunk.state.is_terminal())
            .cloned()
            .collect();

        let deadline = self.clock.now() + START_TIMEOUT;
        while open.iter().any(|chunk| chunk.state == ChunkState::Waiting)
            && self.clock.now() < deadline
        {
            std::thread::sleep(START_INTERVAL);
            let first = open[0].chunk;
            let last = open[open.len() - 1].chunk;
            let mut current = if first == last {
                self.chunks_from(job, first, 1)?
            } else {
                self.chunks(job)?
            };
            current.retain(|it| {
                !it.state.is_terminal()
                    && open.binary_search_by_key(&it.chunk, |it| it.chunk).is_ok()
            });
            open = current;
        }

        open.retain(|chunk| chunk.state == ChunkState::Running);
        Ok(open)
    }

    /// Requeues one attempt of a chunk. Returns false if the attempt is not running.
    fn requeue_attempt(&mut self, job: JobId, chunk: &ChunkRecord) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let timeout = self.query_timeout;
        let frame = self.request_until(None, REPEAT_INTERVAL, timeout, |request| {
            let ChunkRecord { chunk, attempt, .. } = *chunk;
            RequeueChunk {
                request,
                job_uuid: job,
                chunk,
                attempt,
                ..RequeueChunk::DEFAULT
            }
            .frame(sender, b"")
        })?;
        match ToClient::decode(&frame.expect("without `end` there is an answer or an error"))? {
            ToClient::ChunkRequeued(answer, _) => Ok(answer.was_running),
            _ => Err(ClientError::Protocol(
                "unexpected message in answer to a requeue".into(),
            )),
        }
    }
}
