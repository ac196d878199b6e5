//! `zg job shell`: a shell in a running chunk, or in the files of a chunk that has ended.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender, TrySendError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use clap::Args;
use client::escape::quoted;
use client::report::Failure;
use client::selected::select_chunks;
use client::{
    ChunkSelector, ClientError, Connection, Fetched, RemainsChoice, ResultPages, ResultSelector,
    Session, SessionState,
};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkState, ErrorCode, OutputStream, SessionCommand};

use crate::ui::screen::{stty, terminal_size};

/// Time between two requests: short after input, longer while nothing happens.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How often the size of the terminal is read.
const SIZE_INTERVAL: Duration = Duration::from_secs(1);

/// Open a shell in a running chunk, or in the files of a chunk that has ended
///
/// For a running chunk, the shell has the program's files, environment and permissions, whichever
/// machine it runs on. Otherwise the shell starts on this machine, in a copy of the chunk's files.
#[derive(Args)]
pub struct ShellCommand {
    /// A chunk, e.g. 36.1
    chunk: ChunkSelector,
    /// Use the files of this attempt [default: the last one]
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
    /// Run this command instead of a shell
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl ShellCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &self.chunk;
        let attempt = self.attempt;
        let command = &self.command;

        let job = connection.job(&selector.job)?;
        let chunks = select_chunks(connection, &job, selector)?;
        let [chunk] = &chunks[..] else {
            let message = format!(
                "job {} has {} chunks, but a shell needs exactly one",
                job.number,
                chunks.len()
            );
            return Err(Failure::usage(message).hint(format!(
                "For example: zg job shell {}.{}",
                job.number,
                job.array.number(0)
            )));
        };

        // A chunk listed as waiting may have started since its worker's last report.
        let may_run = matches!(chunk.state, ChunkState::Waiting | ChunkState::Running);
        if may_run
            && attempt.is_none_or(|attempt| attempt == chunk.attempt)
            && let Some(code) = beside_program(connection, &job, chunk, command)?
        {
            return Ok(code);
        }

        let status = in_remains(connection, output, &job, chunk, attempt, command)?;
        Ok(status
            .code()
            .or(status.signal().map(|signal| 128 + signal))
            .unwrap_or(1) as u8)
    }
}

/// Returns `command`, or a shell if `command` is empty.
fn with_shell(command: &[OsString]) -> Vec<OsString> {
    match command {
        [] if io::stdin().is_terminal() => vec!["/bin/sh".into(), "-i".into()],
        [] => vec!["/bin/sh".into()],
        command => command.to_vec(),
    }
}

/// Runs a command with the files, environment and permissions of a running program. Returns its
/// exit code, or `None` if the chunk is not running.
fn beside_program(
    connection: &mut Connection,
    job: &JobRecord,
    chunk: &ChunkRecord,
    command: &[OsString],
) -> Result<Option<u8>, Failure> {
    let terminal = RawTerminal::new();
    let words = with_shell(command)
        .into_iter()
        .map(OsString::into_vec)
        .collect();
    let kind = std::env::var_os("TERM")
        .unwrap_or_else(|| "dumb".into())
        .into_vec();
    let size = terminal.as_ref().map(|_| terminal_size());
    let mut session = Session::new(
        job.job,
        chunk.chunk,
        SessionCommand {
            terminal: kind,
            words,
        },
        size,
    );

    connection.catch_signals();
    let ended = converse(connection, &mut session, terminal.as_ref());
    drop(terminal);
    connection.ignore_signals();
    connection.end_session(&session);
    ended
}

/// Relays input and output until the command ends. Returns its exit code, or `None` if the chunk is
/// not running.
fn converse(
    connection: &mut Connection,
    session: &mut Session,
    terminal: Option<&RawTerminal>,
) -> Result<Option<u8>, Failure> {
    let (typed, input) = mpsc::sync_channel(1);
    // This thread ends with the process if its read never returns.
    thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(length @ 1..) = io::stdin().read(&mut bytes) {
            if typed.send(bytes[..length].to_vec()).is_err() {
                return;
            }
        }
    });

    let mut outputs = vec![StreamPrinter::new(OutputStream::Output, io::stdout())];
    if terminal.is_none() {
        outputs.push(StreamPrinter::new(OutputStream::Error, io::stderr()));
    }

    let clock = connection.clock();
    let mut sized_at = clock.now();
    let mut pause = PAUSE_MIN;
    loop {
        if session.input.is_empty() && !session.is_input_complete {
            match input.recv_timeout(pause) {
                Ok(bytes) => session.input = bytes,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => session.is_input_complete = true,
            }
        } else {
            thread::sleep(pause);
        }
        if terminal.is_some() && clock.now().since(sized_at) > SIZE_INTERVAL {
            session.terminal = Some(terminal_size());
            sized_at = clock.now();
        }

        let is_busy = !session.input.is_empty();
        let mut has_output = false;
        for output in &mut outputs {
            // While the output's reader is stalled, the request only keeps the session alive.
            let room = if output.has_room() { usize::MAX } else { 0 };
            let (bytes, state) = connection.converse(session, output.stream, room)?;
            has_output |= !bytes.is_empty();
            output.print(bytes)?;
            match state {
                SessionState::Running => {}
                SessionState::Ended(code) => output.ended = Some(code),
                SessionState::NotRunning => return Ok(None),
                SessionState::Lost => {
                    outputs.into_iter().for_each(StreamPrinter::finish);
                    let message = "the command was killed: its chunk has ended, or this client was suspended for a minute";
                    return Err(Failure::new(ErrorCode::SessionLost, message));
                }
            }
        }

        if let Some(code) = outputs[0]
            .ended
            .filter(|_| outputs.iter().all(|output| output.ended.is_some()))
        {
            outputs.into_iter().for_each(StreamPrinter::finish);
            return Ok(Some(code));
        }
        pause = match (has_output, is_busy) {
            (true, _) => Duration::ZERO,
            (false, true) => PAUSE_MIN,
            (false, false) => (pause * 2).min(PAUSE_MAX),
        };
    }
}

/// Prints a stream on a thread of its own, because the reader may pause.
struct StreamPrinter {
    stream: OutputStream,
    printed: Option<SyncSender<Vec<u8>>>,
    thread: Option<JoinHandle<()>>,
    /// Output that the thread has no room for yet.
    held: Vec<u8>,
    ended: Option<u8>,
}

impl StreamPrinter {
    fn new(stream: OutputStream, mut to: impl Write + Send + 'static) -> Self {
        let (printed, bytes) = mpsc::sync_channel::<Vec<u8>>(1);
        let thread = thread::spawn(move || {
            let mut bytes = bytes.into_iter();
            while bytes
                .next()
                .is_some_and(|bytes| to.write_all(&bytes).and_then(|()| to.flush()).is_ok())
            {
            }
        });
        Self {
            stream,
            printed: Some(printed),
            thread: Some(thread),
            held: Vec::new(),
            ended: None,
        }
    }

    fn has_room(&mut self) -> bool {
        // The next `print` reports any error.
        let _ = self.print(Vec::new());
        self.held.is_empty()
    }

    fn print(&mut self, bytes: Vec<u8>) -> Result<(), Failure> {
        self.held.extend(bytes);
        if self.held.is_empty() {
            return Ok(());
        }
        let printed = self.printed.as_ref().expect("it is open until the end");
        match printed.try_send(std::mem::take(&mut self.held)) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(held)) => {
                self.held = held;
                Ok(())
            }
            Err(TrySendError::Disconnected(_)) => Err(Failure::new(
                ErrorCode::System,
                "cannot write the output of the command: its reader has closed the pipe",
            )),
        }
    }

    /// Waits until everything is printed.
    fn finish(mut self) {
        // If the reader is gone, the rest is lost.
        let printed = self.printed.take().expect("it is open until the end");
        let _ = printed.send(std::mem::take(&mut self.held));
        drop(printed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The user's terminal in raw mode. Dropping this restores its settings.
struct RawTerminal {
    settings: String,
}

impl RawTerminal {
    /// `None` if standard input and output are not both a terminal.
    fn new() -> Option<Self> {
        let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
        let settings = stty(&["-g"]).filter(|_| is_terminal)?;
        stty(&["raw", "-echo"])?;
        Some(Self { settings })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        stty(&[&self.settings]);
    }
}

/// Runs a command in a temporary copy of an attempt's files.
fn in_remains(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
    chunk: &ChunkRecord,
    attempt: Option<u32>,
    command: &[OsString],
) -> Result<ExitStatus, Failure> {
    let number = job.array.number(chunk.chunk);
    let selector: ResultSelector = format!("{}.{number}", job.number)
        .parse()
        .expect("numbers select a chunk");
    let mut pages = ResultPages::new(job, &selector, RemainsChoice::Attempt(attempt))
        .expect("the chunk exists");

    let failed = |error: std::io::Error| {
        Failure::new(ErrorCode::System, format!("cannot start a shell: {error}"))
    };
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let directory = tempfile::Builder::new()
        .permissions(private)
        .prefix(&format!("zg-{}.{number}-", job.number))
        .tempdir()
        .map_err(failed)?;

    let mut fetched = Fetched::default();
    while let Some(page) = pages.next(connection)? {
        let root = content::DirectoryHandle::open(directory.path());
        let root = root.map_err(|error| ClientError::local(directory.path().display(), error))?;
        connection.fetch_results(
            &page,
            &root,
            &mut client::Destination::default(),
            &mut fetched,
        )?;
    }

    if fetched.files == 0 && chunk.state == ChunkState::Waiting && attempt.is_none() {
        let message = format!("chunk {}.{number} has not started", job.number);
        return Err(Failure::new(ErrorCode::NotStarted, message)
            .hint(format!("See: zg job info {}", job.number)));
    }
    if let Some(attempt) = attempt.filter(|_| fetched.files == 0) {
        let message = format!(
            "attempt {attempt} of chunk {}.{number} left no files",
            job.number
        );
        return Err(Failure::new(ErrorCode::NotFound, message)
            .hint(format!("See: zg chunk info {}.{number}", job.number)));
    }
    if let Some(damaged) = pages.damaged.iter().chain(&fetched.failed).next() {
        output.note(&format!("zg: some files are missing: {damaged}"));
    }

    let place = quoted(directory.path());
    output.note(&format!(
        "zg: {place} is a copy of the chunk's files. It is deleted when this shell ends"
    ));

    let command = with_shell(command);
    let mut shell = Command::new(&command[0]);
    shell.args(&command[1..]).current_dir(directory.path());
    shell.envs([
        ("ZG_JOB_NUMBER", job.number.to_string()),
        ("ZG_CHUNK", number.to_string()),
    ]);
    shell.status().map_err(|error| {
        Failure::new(
            ErrorCode::System,
            format!("cannot run {}: {error}", command[0].display()),
        )
    })
}
