//! Follows the output of a chunk through a stream, across restarts of the chunk.

use std::io::Write;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use stream::records::RecordSocket;
use wire::stream::{FromChunk, StreamPurpose, ToChunk};
use wire::{Duration, JobId, OutputStream};

use super::cursor::RunIdentity;
use crate::{
    ChunkStream, ClientError, Connection, Opened, OutputCursor, ReadError, ReadOutcome, Streams,
};

/// Time after which `Follower::wait` returns even if nothing has happened.
const IDLE_TIME: Duration = Duration::from_millis(500);

/// Receives the output of a chunk's runs.
pub struct Follower {
    streams: Streams,
    job: JobId,
    chunk: u32,
    /// The stream to the current run, and its attempt.
    current: Option<(RecordSocket, u32)>,
}

/// One output of a chunk, and where it is written.
pub struct FollowedOutput<'a> {
    pub cursor: &'a mut OutputCursor,
    pub to: &'a mut dyn Write,
}

/// The result of `Follower::wait`, to be passed to `Follower::deliver`.
pub enum LiveEvent {
    Idle,
    Started(ChunkStream),
    Output(OutputStream, Vec<u8>),
    /// The chunk has ended, or cannot be followed. The rest of its output will be on storage.
    Over,
}

impl Follower {
    pub fn new(streams: Streams, job: JobId, chunk: u32) -> Self {
        Self {
            streams,
            job,
            chunk,
            current: None,
        }
    }

    /// Waits for about a second at most, unless the cluster does not answer.
    pub fn wait(&mut self) -> Result<LiveEvent, ClientError> {
        let Some((socket, _)) = &self.current else {
            return match self
                .streams
                .open(self.job, self.chunk, StreamPurpose::Output)
            {
                Ok(Opened::Stream(stream)) => Ok(LiveEvent::Started(stream)),
                Ok(Opened::NotRunning) => Ok(LiveEvent::Idle),
                Ok(Opened::Over) => Ok(LiveEvent::Over),
                Err(error @ ClientError::NoMaster { .. }) => Err(error),
                Err(error) if error.is_outage() => Ok(LiveEvent::Idle),
                // Without a stream, the caller still gets the stored output.
                Err(_) => Ok(LiveEvent::Over),
            };
        };

        let mut polled = [PollFd::new(socket.socket(), PollFlags::IN)];
        if poll(&mut polled, Timespec::try_from(IDLE_TIME).ok().as_ref()) != Ok(1) {
            return Ok(LiveEvent::Idle);
        }
        match socket.receive() {
            Some(FromChunk::Output { stream, bytes }) => {
                return Ok(LiveEvent::Output(stream, bytes));
            }
            Some(FromChunk::HasRead | FromChunk::Exited(_)) | None => self.current = None,
        }
        Ok(LiveEvent::Idle)
    }

    /// Writes the new output of an event, and flushes it. If a later run's output differs from the
    /// bytes already delivered, returns the index of that output and the run's attempt. The caller
    /// then restarts its cursor, or stops.
    pub fn deliver(
        &mut self,
        event: LiveEvent,
        outputs: &mut [FollowedOutput<'_>],
    ) -> Result<Option<(usize, u32)>, ReadError> {
        match event {
            LiveEvent::Idle | LiveEvent::Over => {}
            LiveEvent::Started(stream) => self.request(stream, outputs),
            LiveEvent::Output(stream, bytes) => {
                let position = outputs.iter().position(|it| it.cursor.stream == stream);
                if let Some(position) = position {
                    let FollowedOutput { cursor, to } = &mut outputs[position];
                    if !cursor.take(&bytes, to).map_err(ReadError::Output)? {
                        return Ok(self.current.take().map(|(_, attempt)| (position, attempt)));
                    }
                }
            }
        }

        for output in outputs {
            output.to.flush().map_err(ReadError::Output)?;
        }
        Ok(None)
    }

    fn request(&mut self, stream: ChunkStream, outputs: &mut [FollowedOutput<'_>]) {
        let run = RunIdentity {
            worker: stream.worker,
            attempt: stream.attempt,
            number: Some(stream.run),
        };
        let is_error_first = outputs
            .iter()
            .any(|it| it.cursor.stream == OutputStream::Error && it.cursor.is_within_line());
        let mut offset_of = |wanted| {
            let output = outputs.iter_mut().find(|it| it.cursor.stream == wanted)?;
            output.cursor.set_run(run);
            Some(output.cursor.offset())
        };
        let request = ToChunk::Follow {
            output: offset_of(OutputStream::Output),
            error: offset_of(OutputStream::Error),
            is_error_first,
        };

        let socket = RecordSocket::new(stream.socket);
        // If this fails, the next `wait` finds the end of the stream.
        let _ = socket.send(&request);
        self.current = Some((socket, stream.attempt));
    }
}

impl Connection {
    /// Writes the outputs of one chunk as they are produced, until the chunk ends or an output
    /// changes. Returns the outcome, and the index of the output that it refers to.
    pub fn follow_output(
        &mut self,
        streams: &Streams,
        outputs: &mut [FollowedOutput<'_>],
    ) -> Result<(ReadOutcome, usize), ReadError> {
        let (job, chunk) = outputs[0].cursor.chunk();
        let mut follower = Follower::new(streams.clone(), job, chunk);
        loop {
            self.check_signals()?;
            let event = follower.wait();
            // This request reports an outage of the cluster, and then waits for its end or fails.
            if event.is_err() || streams.is_interrupted() {
                self.chunk_at(job, chunk)?;
            }

            let event = event.unwrap_or(LiveEvent::Idle);
            if let LiveEvent::Over = event {
                break;
            }
            if let Some((position, attempt)) = follower.deliver(event, outputs)? {
                let rerun = Some(attempt);
                return Ok((ReadOutcome::Changed { rerun }, position));
            }
        }

        let ended = self.wait_chunk(job, chunk)?;
        let mut outputs = Vec::from_iter(outputs.iter_mut().enumerate());
        outputs.sort_by_key(|(_, output)| !output.cursor.is_within_line());
        for (position, FollowedOutput { cursor, to }) in outputs {
            let outcome = self.read_stored_output(cursor, ended.clone(), to)?;
            to.flush().map_err(ReadError::Output)?;
            if let ReadOutcome::Changed { .. } = outcome {
                return Ok((outcome, position));
            }
        }
        Ok((ReadOutcome::Ended(Box::new(ended)), 0))
    }
}
