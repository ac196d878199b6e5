//! Requeues running chunks: their programs are stopped, and start again as a new attempt.
//!
//! The request goes through the leader to the worker and is not logged. If the worker is lost before it has reported the
//! end of the program, the chunk starts again all the same.

use wire::record::ChunkRecord;
use wire::{Duration, FixedPart, JobId, OutputStream, READ_REQUEUE, ReadOutput, ToClient};

use crate::{ClientError, Connection};

/// Time after which a request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The leader learns from heartbeats which chunks run, so a chunk that has just started looks like a waiting one.
const START_TIMEOUT: Duration = Duration::from_secs(3);
const START_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

impl Connection {
    /// Requeues those of these chunks that run, and returns their number.
    pub fn requeue(&mut self, job: JobId, chunks: &[ChunkRecord]) -> Result<usize, ClientError> {
        let open: Vec<&ChunkRecord> = chunks.iter().filter(|chunk| !chunk.state.is_terminal()).collect();
        if let [only] = open[..] {
            return Ok(self.requeue_soon(job, only)?.into());
        }
        let running = open.into_iter().filter(|chunk| chunk.state == wire::ChunkState::Running);
        running.map(|chunk| self.requeue_attempt(job, chunk).map(usize::from)).sum()
    }

    /// Requeues a chunk that may have started a moment ago.
    fn requeue_soon(&mut self, job: JobId, chunk: &ChunkRecord) -> Result<bool, ClientError> {
        let deadline = self.clock.now() + START_TIMEOUT;
        while !self.requeue_attempt(job, chunk)? {
            let current = self.chunks_from(job, chunk.chunk, 1)?.pop();
            // The answer to an earlier copy of the request may have been lost.
            if current.as_ref().is_some_and(|current| current.attempt > chunk.attempt) {
                return Ok(true);
            }
            if current.is_none_or(|current| current.state.is_terminal()) || deadline < self.clock.now() {
                return Ok(false);
            }
            std::thread::sleep(START_INTERVAL);
        }
        Ok(true)
    }

    /// Returns false if the attempt does not run.
    fn requeue_attempt(&mut self, job: JobId, chunk: &ChunkRecord) -> Result<bool, ClientError> {
        let (sender, timeout) = (self.cluster.node, self.query_timeout);
        let frame = self.request_until(None, REPEAT_INTERVAL, timeout, |request| {
            let (chunk, attempt, stream) = (chunk.chunk, chunk.attempt, OutputStream::Output as u8);
            let read = ReadOutput { request, job_uuid: job, chunk, attempt, stream, ..ReadOutput::DEFAULT };
            ReadOutput { flags: READ_REQUEUE, ..read }.frame(sender, b"")
        })?;
        match ToClient::decode(&frame.expect("without `end` there is an answer or an error"))? {
            ToClient::OutputRead(answer, _) => Ok(answer.attempt != 0),
            _ => Err(ClientError::Protocol("unexpected message in answer to a requeue".into())),
        }
    }
}
