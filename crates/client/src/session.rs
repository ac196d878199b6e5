//! Runs commands in the sandbox of a running chunk, and relays their input and output through the
//! masters.

use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::{
    Duration, FixedPart, JobId, NodeId, OutputStream, Record, SessionCommand, SessionRequest,
    SessionStep, TerminalSize, ToClient,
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
    /// `None` = no terminal: input and output are passed on unchanged.
    pub terminal: Option<TerminalSize>,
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
    /// The worker has dropped the session: the chunk has ended, or this client was silent for too
    /// long.
    Lost,
}

impl Session {
    /// Describes a command that starts with the first `converse`.
    pub fn new(
        job: JobId,
        chunk: u32,
        command: SessionCommand,
        terminal: Option<TerminalSize>,
    ) -> Self {
        Self {
            job,
            chunk,
            number: NodeId::random().halves().0,
            command,
            terminal,
            input: Vec::new(),
            is_input_complete: false,
            taken: 0,
            received: [0; 2],
            has_started: false,
        }
    }

    /// The step that carries pending input and asks for at most `length` bytes of a stream.
    fn step(&self, stream: OutputStream, length: u32) -> SessionStep {
        let input = &self.input[..self.input.len().min(INPUT_SIZE_MAX)];
        SessionStep {
            start: (!self.has_started).then(|| self.command.clone()),
            terminal: self.terminal,
            input: input.to_vec(),
            input_offset: self.taken,
            is_input_complete: self.is_input_complete && input.len() == self.input.len(),
            stream,
            offset: self.received[position(stream)],
            length,
            is_last: false,
        }
    }

    fn frame(&self, sender: NodeId, request: u64, step: &SessionStep) -> Vec<u8> {
        let Self {
            job, chunk, number, ..
        } = *self;
        let fixed = SessionRequest {
            request,
            job_uuid: job,
            chunk,
            session: number,
            ..SessionRequest::DEFAULT
        };
        fixed.frame(sender, &step.to_record())
    }
}

fn position(stream: OutputStream) -> usize {
    usize::from(stream == OutputStream::Error)
}

impl Connection {
    /// Sends input to the command and returns at most `length` new bytes of a stream. A terminal
    /// has only standard output. The command is killed if this is not called for a minute.
    pub fn converse(
        &mut self,
        session: &mut Session,
        stream: OutputStream,
        length: usize,
    ) -> Result<(Vec<u8>, SessionState), ClientError> {
        let length = length.min(OUTPUT_READ_SIZE_MAX) as u32;
        let sender = self.cluster.node;
        let timeout = self.query_timeout;
        let step = session.step(stream, length);
        let frame = self.request_until(None, REPEAT_INTERVAL, timeout, |request| {
            session.frame(sender, request, &step)
        })?;
        let frame = frame.expect("without `end` there is an answer or an error");
        let ToClient::SessionReply(read, output) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a session".into(),
            ));
        };

        if !read.is_found {
            let state = if session.has_started {
                SessionState::Lost
            } else {
                SessionState::NotRunning
            };
            return Ok((Vec::new(), state));
        }

        let taken = read
            .taken
            .saturating_sub(session.taken)
            .min(session.input.len() as u64);
        session.input.drain(..taken as usize);
        session.taken += taken;
        session.received[position(stream)] += output.len() as u64;
        // If the command could not start, keep sending it: the request for standard error is
        // answered with the reason.
        session.has_started |= !read.has_ended;

        let state = if read.has_ended {
            SessionState::Ended(read.exit_code)
        } else {
            SessionState::Running
        };
        Ok((output.to_vec(), state))
    }

    /// Ends the command. If no master answers soon, the worker ends it after a minute.
    pub fn end_session(&mut self, session: &Session) {
        let sender = self.cluster.node;
        let end = self.clock.now() + REPEAT_INTERVAL;
        let step = SessionStep {
            is_last: true,
            ..session.step(OutputStream::Output, 0)
        };
        let build = |request| session.frame(sender, request, &step);
        let _ = self.request_until(Some(end), REPEAT_INTERVAL, REPEAT_INTERVAL, build);
    }
}
