//! Sessions: commands that users run alongside a chunk's program (`zg job shell`).
//!
//! A command gets a terminal if its client has one. Otherwise it gets pipes, so that all bytes pass
//! unchanged. The kernel buffers input and output until they are read, so a session needs no
//! thread. Requests are idempotent: each carries the offset of its input and the offset of the
//! output to return.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};
use rustix::io::ioctl_fionbio;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::{
    Duration, Instant, OutputStream, SessionCommand, SessionReply, SessionStep, TerminalSize,
};

use super::error::ProgramError;
use super::program::SessionStreams;
use super::slots::CommandError;
use crate::core::SlotIndex;
use crate::shell::Shell;

/// Maximum number of concurrent sessions on a worker.
const SESSIONS_MAX: usize = 64;
/// A session ends after this time without a request, because its client is assumed to be gone.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How long to wait for more output after a command has ended.
const REST_TIME: Duration = Duration::from_millis(200);

/// Why a session cannot be opened.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("too many sessions on this worker: the limit is {SESSIONS_MAX}")]
    TooMany,
    #[error("cannot open the standard streams of the command: {0}")]
    Streams(io::Error),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Command(#[from] CommandError),
}

/// All sessions, by number.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    by_number: BTreeMap<u64, ShellSession>,
}

/// One command. Dropping it hangs up its terminal or breaks its pipes.
#[derive(Debug)]
struct ShellSession {
    slot: SlotIndex,
    run: u64,
    /// `None` once the input has ended.
    input: Option<File>,
    /// Standard output and error, or the terminal.
    outputs: Vec<SessionOutput>,
    /// The command's end of the terminal. Kept open until the command has opened it too, because
    /// the terminal would otherwise appear closed.
    other: Option<OwnedFd>,
    /// Named pipes that the program has not opened yet.
    pipes: NamedPipes,
    has_started: bool,
    /// `None` = the command has no terminal.
    size: Option<TerminalSize>,
    /// Number of input bytes passed to the command.
    taken: u64,
    exit_code: Option<u8>,
    /// Time of the first request after the command has ended.
    ended_at: Option<Instant>,
    used_at: Instant,
}

#[derive(Debug)]
struct SessionOutput {
    file: File,
    /// Output that the client has not acknowledged yet, and its offset.
    unread: Vec<u8>,
    position: u64,
}

impl Shell {
    /// Takes a step of a session, and starts the command if the session is new. Returns the reply
    /// and its body.
    pub(crate) fn converse(
        &mut self,
        slot: SlotIndex,
        run: u64,
        session: u64,
        step: &SessionStep,
    ) -> (SessionReply, Vec<u8>) {
        let not_found = (SessionReply::DEFAULT, Vec::new());
        if !self.runs.slots.is_running(slot, run) {
            return not_found;
        }

        if !self.runs.sessions.by_number.contains_key(&session) {
            // Only a session's first request has the command. Any other request for an unknown
            // session means that the worker has restarted or the session has timed out.
            let Some(command) = &step.start else {
                return not_found;
            };
            if let Err(why) =
                self.open_session(slot, run, session, command, step.terminal.is_some())
            {
                self.runs.sessions.by_number.remove(&session);
                // A terminal has only one stream.
                let is_error = step.stream == OutputStream::Error || step.terminal.is_some();
                let text = if is_error {
                    format!("zg-worker: {why}\n").into_bytes()
                } else {
                    Vec::new()
                };
                return (
                    SessionReply {
                        is_found: true,
                        has_ended: true,
                        exit_code: 126,
                        ..SessionReply::DEFAULT
                    },
                    text,
                );
            }
        }

        let answer = self
            .runs
            .sessions
            .by_number
            .get_mut(&session)
            .expect("it is open")
            .converse(step, self.now);
        if step.is_last {
            self.runs.sessions.by_number.remove(&session);
            self.runs.slots.at(slot).leave(run, session);
        }
        answer
    }

    /// Ends sessions whose client is gone or whose run has ended.
    pub(crate) fn end_unused_sessions(&mut self) {
        let slots = &mut self.runs.slots;
        let now = self.now;
        self.runs.sessions.by_number.retain(|number, session| {
            let is_running = slots.is_running(session.slot, session.run);
            let is_used = now.since(session.used_at) < SILENCE_MAX;
            if is_running && !is_used {
                slots.at(session.slot).leave(session.run, *number);
            }
            is_running && is_used
        });
    }

    fn open_session(
        &mut self,
        slot: SlotIndex,
        run: u64,
        session: u64,
        command: &SessionCommand,
        has_terminal: bool,
    ) -> Result<(), SessionError> {
        let at = self.runs.slots.at(slot);
        let streams = self.runs.sessions.open(
            session,
            has_terminal,
            (slot, run),
            &at.path.join("spool"),
            self.now,
        )?;

        let current = at.current.as_ref().expect("the slot has a run");
        let start = self.runs.environment.join(
            &current.run,
            &self.directory,
            (&at.path, current.isolation),
            current.image.as_deref(),
            (session, command),
            streams,
        )?;
        Ok(self.runs.slots.join(slot, session, start)?)
    }
}

impl Sessions {
    /// Creates the standard streams of a new session, with named pipes in this directory.
    fn open(
        &mut self,
        number: u64,
        has_terminal: bool,
        (slot, run): (SlotIndex, u64),
        directory: &Path,
        now: Instant,
    ) -> Result<SessionStreams, SessionError> {
        if self.by_number.len() >= SESSIONS_MAX {
            // Drop ended sessions: their clients may never read the remaining output.
            self.by_number
                .retain(|_, session| session.exit_code.is_none());
        }
        if self.by_number.len() >= SESSIONS_MAX {
            return Err(SessionError::TooMany);
        }

        let opened = if has_terminal {
            ShellSession::with_terminal((slot, run), now)
        } else {
            let name = directory.join(format!("session-{number}"));
            ShellSession::with_pipes(&name, (slot, run), now)
        };
        let (session, streams) = opened.map_err(SessionError::Streams)?;
        self.by_number.insert(number, session);
        Ok(streams)
    }

    /// Records that the command has started or, if there is an exit code, ended.
    pub(crate) fn on_joined(&mut self, session: u64, exit_code: Option<u8>) {
        if let Some(session) = self.by_number.get_mut(&session) {
            session.has_started = true;
            session.exit_code = exit_code;
            session.other = None;
            session.pipes = NamedPipes::default();
        }
    }
}

impl ShellSession {
    fn with_terminal(place: (SlotIndex, u64), now: Instant) -> io::Result<(Self, SessionStreams)> {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
        grantpt(&terminal)?;
        unlockpt(&terminal)?;
        let input = ptsname(&terminal, Vec::new())?;
        let other = rustix::fs::open(
            &*input,
            OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;

        let terminal = File::from(terminal);
        let session = Self {
            other: Some(other),
            ..Self::new(terminal.try_clone()?, vec![terminal], place, now)?
        };
        Ok((
            session,
            SessionStreams {
                input,
                ..SessionStreams::default()
            },
        ))
    }

    fn with_pipes(
        name: &Path,
        place: (SlotIndex, u64),
        now: Instant,
    ) -> io::Result<(Self, SessionStreams)> {
        let pipes = ["in", "out", "err"].map(|stream| name.with_extension(stream));
        let named = NamedPipes(pipes.to_vec());
        // Open for reading and writing, so that the call does not block until the program opens the
        // pipe.
        let both = |path: &Path| File::options().read(true).write(true).open(path);
        let mut held = Vec::new();
        for pipe in &pipes {
            mknodat(CWD, pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
            held.push(both(pipe)?);
        }

        // Reopen the outputs read-only: a pipe reports its end only when no process has it open for
        // writing.
        let outputs = vec![File::open(&pipes[1])?, File::open(&pipes[2])?];
        let path =
            |path: &Path| CString::new(path.as_os_str().as_bytes()).map_err(io::Error::other);
        let streams = SessionStreams {
            input: path(&pipes[0])?,
            outputs: [path(&pipes[1])?, path(&pipes[2])?],
        };
        Ok((
            Self {
                pipes: named,
                ..Self::new(held.swap_remove(0), outputs, place, now)?
            },
            streams,
        ))
    }

    fn new(
        input: File,
        outputs: Vec<File>,
        (slot, run): (SlotIndex, u64),
        now: Instant,
    ) -> io::Result<Self> {
        for file in outputs.iter().chain([&input]) {
            ioctl_fionbio(file, true)?;
        }
        let output = |file| SessionOutput {
            file,
            unread: Vec::new(),
            position: 0,
        };
        Ok(Self {
            slot,
            run,
            input: Some(input),
            outputs: outputs.into_iter().map(output).collect(),
            other: None,
            pipes: NamedPipes::default(),
            has_started: false,
            size: None,
            taken: 0,
            exit_code: None,
            ended_at: None,
            used_at: now,
        })
    }

    /// Passes input to the command, and returns its output.
    fn converse(&mut self, step: &SessionStep, now: Instant) -> (SessionReply, Vec<u8>) {
        self.used_at = now;
        if let Some(size) = step.terminal {
            self.set_size(size);
        }
        self.take(&step.input, step.input_offset, step.is_input_complete);

        let position = usize::from(step.stream == OutputStream::Error).min(self.outputs.len() - 1);
        let output = &mut self.outputs[position];
        let is_closed = output.read(step.offset);
        let ended_at = self.exit_code.map(|_| *self.ended_at.get_or_insert(now));
        // Background processes of the command may keep its output open.
        let is_complete = is_closed || ended_at.is_some_and(|at| now.since(at) >= REST_TIME);

        let asked = output.unread.len().min(step.length as usize);
        let reply = SessionReply {
            is_found: true,
            taken: self.taken,
            has_ended: self.exit_code.is_some() && is_complete && asked == output.unread.len(),
            exit_code: self.exit_code.unwrap_or(0),
            ..SessionReply::DEFAULT
        };
        (reply, output.unread[..asked].to_vec())
    }

    fn set_size(&mut self, size: TerminalSize) {
        if self.size.replace(size) != Some(size) {
            let TerminalSize {
                rows: ws_row,
                columns: ws_col,
            } = size;
            // If this fails, the program assumes a default size.
            let _ = tcsetwinsize(
                &self.outputs[0].file,
                Winsize {
                    ws_row,
                    ws_col,
                    ws_xpixel: 0,
                    ws_ypixel: 0,
                },
            );
        }
    }

    /// Writes `input`, which starts at `offset`, to the command. Skips bytes that were already
    /// written, and stops when the buffer is full.
    fn take(&mut self, input: &[u8], offset: u64, is_end: bool) {
        let Some(file) = &mut self.input else { return };
        let known = usize::try_from(self.taken.saturating_sub(offset)).unwrap_or(usize::MAX);
        let Some(mut new) = input.get(known..).filter(|_| offset <= self.taken) else {
            return;
        };

        while !new.is_empty() {
            match file.write(new) {
                Ok(written) if written > 0 => {
                    self.taken += written as u64;
                    new = &new[written..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
                // The buffer is full.
                Ok(_) | Err(_) => return,
            }
        }

        // Close the pipe only after the command has opened it, or its content would be lost. A
        // terminal (which has a size) is not closed here: its input ends when it is hung up.
        if is_end && self.has_started && self.size.is_none() {
            self.input = None;
        }
    }
}

impl SessionOutput {
    /// Discards output before `offset` and reads more. Returns true at the end of the output.
    fn read(&mut self, offset: u64) -> bool {
        let received = offset
            .saturating_sub(self.position)
            .min(self.unread.len() as u64);
        self.unread.drain(..received as usize);
        self.position += received;
        let mut bytes = [0; 4096];
        while self.unread.len() + bytes.len() <= OUTPUT_READ_SIZE_MAX {
            match self.file.read(&mut bytes) {
                Ok(0) => return true,
                Ok(length) => self.unread.extend_from_slice(&bytes[..length]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                // The last process has closed the terminal.
                Err(_) => return true,
            }
        }
        false
    }
}

/// Named pipes, which are removed when this is dropped.
#[derive(Debug, Default)]
struct NamedPipes(Vec<PathBuf>);

impl Drop for NamedPipes {
    fn drop(&mut self) {
        // Pipes that cannot be removed here are removed when the slot is cleaned.
        self.0.iter().for_each(|pipe| drop(fs::remove_file(pipe)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Runs `cat` in a session with this input, and returns its output.
    fn copy(input: &[u8]) -> Vec<u8> {
        let mut sessions = Sessions::default();
        let now = Instant(0);
        let directory = tempfile::tempdir().expect("a directory");
        let streams = sessions
            .open(1, false, (0, 1), directory.path(), now)
            .expect("two pipes");
        let open = |path: &CString, reads: bool| {
            File::options()
                .read(reads)
                .write(!reads)
                .open(path.to_str().expect("text"))
                .expect("it is there")
        };
        let mut program = Command::new("cat");
        program
            .stdin(open(&streams.input, true))
            .stdout(open(&streams.outputs[0], false))
            .stderr(open(&streams.outputs[1], false));
        let mut running = program.spawn().expect("it starts");
        drop(program);
        sessions.on_joined(1, None);
        let mut taken = 0;
        let mut output = Vec::new();
        loop {
            let step = SessionStep {
                start: None,
                terminal: None,
                input: input[taken as usize..].to_vec(),
                input_offset: taken,
                is_input_complete: true,
                stream: OutputStream::Output,
                offset: output.len() as u64,
                length: 65_536,
                is_last: false,
            };
            let session = sessions.by_number.get_mut(&1).expect("it is open");
            // Twice, as if the answer had been lost.
            session.converse(&step, now);
            let (answer, bytes) = session.converse(&step, now);
            output.extend(bytes);
            taken = answer.taken;
            if let Some(status) = running.try_wait().expect("it runs") {
                sessions.on_joined(1, Some(status.code().expect("a code") as u8));
            }
            if answer.has_ended {
                assert_eq!(answer.exit_code, 0);
                assert_eq!(fs::read_dir(directory.path()).expect("it reads").count(), 0);
                return output;
            }
        }
    }

    #[test]
    fn input_and_output_arrive_unchanged() {
        let all: Vec<u8> = (0..=255).cycle().take(1_000_000).collect();
        for input in [&b""[..], b"a", b"a\nb\n", &all] {
            assert!(copy(input) == input, "{} bytes", input.len());
        }
    }
}
