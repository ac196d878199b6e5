//! Runs commands in the sandbox of a running chunk, and relays their input and output through the masters.

use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::{
    Duration, FixedPart, JobId, NodeId, OutputStream, ReadOutput, SESSION_ENDS, SESSION_INPUT_ENDS, SESSION_STARTS,
    SessionCommand, ToClient,
};

use crate::{ClientError, Connection};

/// Time after which a request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Input bytes per request.
const INPUT_SIZE_MAX: usize = 4096;

/// A command in the sandbox of a running chunk.
pub struct Session {
    job: JobId,
    chunk: u32,
    /// Identifies the session; chosen at random.
    number: u64,
    command: SessionCommand,
    /// Rows and columns of the terminal. Zero means no terminal: input and output are passed on unchanged.
    pub size: (u16, u16),
    /// Input that the worker has not taken yet.
    pub input: Vec<u8>,
    /// True if nothing follows `input`.
    pub is_input_complete: bool,
    /// Number of input bytes that the worker has taken.
    taken: u64,
    /// Number of bytes received from standard output and from standard error.
    received: [u64; 2],
    has_started: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionState {
    Running,
    /// The command has ended with this exit code.
    Ended(u8),
    /// The chunk is not running.
    NotRunning,
    /// The worker has dropped the session: the chunk has ended, or this client was silent for too long.
    Lost,
}

impl Session {
    /// Describes a command that starts with the first `converse`.
    pub fn new(job: JobId, chunk: u32, command: SessionCommand, size: (u16, u16)) -> Self {
        let number = NodeId::random().halves().0 | 1;
        let (input, is_input_complete) = (Vec::new(), false);
        let (taken, received, has_started) = (0, [0; 2], false);
        Self { job, chunk, number, command, size, input, is_input_complete, taken, received, has_started }
    }

    /// Builds a request that carries pending input and asks for at most `length` bytes of a stream.
    fn request(&self, request: u64, stream: OutputStream, length: u32, flags: u32) -> (ReadOutput, Vec<u8>) {
        let input = &self.input[..self.input.len().min(INPUT_SIZE_MAX)];
        let is_last = self.is_input_complete && input.len() == self.input.len();
        let starts = if self.has_started { 0 } else { SESSION_STARTS };
        let fixed = ReadOutput {
            request,
            job_uuid: self.job,
            chunk: self.chunk,
            stream: stream as u8,
            offset: self.received[position(stream)],
            length,
            session: self.number,
            input_offset: self.taken,
            rows: self.size.0,
            columns: self.size.1,
            flags: flags | starts | if is_last { SESSION_INPUT_ENDS } else { 0 },
            ..ReadOutput::DEFAULT
        };
        let command = if self.has_started { &SessionCommand::default() } else { &self.command };
        (fixed, command.encode(input))
    }
}

fn position(stream: OutputStream) -> usize {
    usize::from(stream == OutputStream::Error)
}

impl Connection {
    /// Sends input to the command and returns at most `length` new bytes of a stream. A terminal has only standard
    /// output. The command is killed if this is not called for a minute.
    pub fn converse(
        &mut self,
        session: &mut Session,
        stream: OutputStream,
        length: usize,
    ) -> Result<(Vec<u8>, SessionState), ClientError> {
        let length = length.min(OUTPUT_READ_SIZE_MAX) as u32;
        let (sender, timeout) = (self.cluster.node, self.query_timeout);
        let frame = self.request_until(None, REPEAT_INTERVAL, timeout, |request| {
            let (fixed, body) = session.request(request, stream, length, 0);
            fixed.frame(sender, &body)
        })?;
        let frame = frame.expect("without `end` there is an answer or an error");
        let ToClient::OutputRead(read, output) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol("unexpected message in answer to a session".into()));
        };
        if read.attempt == 0 {
            let state = if session.has_started { SessionState::Lost } else { SessionState::NotRunning };
            return Ok((Vec::new(), state));
        }
        let taken = read.taken.saturating_sub(session.taken).min(session.input.len() as u64);
        session.input.drain(..taken as usize);
        session.taken += taken;
        session.received[position(stream)] += output.len() as u64;
        // If the command could not start, keep sending it: the request for standard error is answered with the reason.
        session.has_started |= read.ended == 0;
        let state = match read.ended {
            0 => SessionState::Running,
            code => SessionState::Ended((code - 1) as u8),
        };
        Ok((output.to_vec(), state))
    }

    /// Ends the command. If no master answers soon, the worker ends it after a minute.
    pub fn end_session(&mut self, session: &Session) {
        let (sender, end) = (self.cluster.node, self.clock.now() + REPEAT_INTERVAL);
        let _ = self.request_until(Some(end), REPEAT_INTERVAL, REPEAT_INTERVAL, |request| {
            let (fixed, body) = session.request(request, OutputStream::Output, 0, SESSION_ENDS);
            fixed.frame(sender, &body)
        });
    }
}
