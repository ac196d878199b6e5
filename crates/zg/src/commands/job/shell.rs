//! `zg job shell`: opens a shell in a running chunk, or in a recreation of a chunk that has ended.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::{io, thread};

use clap::Args;
use client::escape::printable;
use client::jobs::selection::select_chunks;
use client::records::RecordSocket;
use client::report::Failure;
use client::{
    ChunkSelector, Connection, GraphDraft, OnWaiting, Opened, PartialOutputChoice, ReadError,
    ResultEntry, ResultPages, ResultSelector, Streams,
};
use submit::draft::PreparedJobs;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::{ChunkRecord, JobRecord};
use wire::stream::{SessionCommand, StreamPurpose};
use wire::{ChunkState, Duration, ErrorCode};

use super::run::PreparedRun;
use crate::ui::screen::{
    RestoreTerminal, TerminalMode, is_interactive, terminal_size, terminal_type,
};
use crate::ui::session::{receive_output, send_input, send_keys};

/// Interval at which signals are checked while a session runs.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// Skips startup files, because the environment variables are already set and the files would need
/// the user's consent. Disables the history, which would become a result file.
const START_SHELL: &str = "command -v bash > /dev/null && HISTFILE= PS1='\\u@\\h:\\w (zg)\\$ ' \
                           exec bash --norc; exec sh";

/// Open a shell in a running chunk, or with the files of a chunk that has ended
///
/// If the chunk is running, the shell has the program's files, environment and permissions, on
/// whichever machine it runs. Otherwise the shell runs as a new job on a worker, with the chunk's
/// inputs and environment variables, and the files that the chunk left behind.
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
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        connection.settle_chunks(&mut self.chunk)?;
        let job = connection.job(&self.chunk.job)?;
        let chunks = select_chunks(&mut connection, &job, &self.chunk)?;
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

        let mut words: Vec<Vec<u8>> = self.command.into_iter().map(OsString::into_vec).collect();
        if words.is_empty() {
            words = shell_command().map(Into::into).into();
        }

        // A chunk listed as waiting may have started since its worker's last report.
        let may_run = matches!(chunk.state, ChunkState::Waiting | ChunkState::Running);
        if may_run
            && self.attempt.is_none_or(|attempt| attempt == chunk.attempt)
            && let Some(code) =
                beside_program(&mut connection, &context.output, &job, chunk, words.clone())?
        {
            return Ok(code);
        }
        in_place_of_chunk(
            connection,
            &context.output,
            &job,
            chunk,
            self.attempt,
            words,
        )
    }
}

/// The command that starts the best shell available on a worker.
pub fn shell_command() -> [&'static str; 3] {
    ["sh", "-c", START_SHELL]
}

/// Runs a command with the files, environment and permissions of a running program. Returns its
/// exit code, or `None` if the chunk is not running.
fn beside_program(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
    chunk: &ChunkRecord,
    words: Vec<Vec<u8>>,
) -> Result<Option<u8>, Failure> {
    let command = SessionCommand {
        terminal_type: terminal_type(),
        terminal: is_interactive().then(terminal_size),
        words,
    };
    let streams = Streams::new(connection.cluster());
    let socket = match streams.open(job.job, chunk.chunk, StreamPurpose::Session(command))? {
        Opened::Stream(stream) => RecordSocket::new(stream.socket),
        Opened::Over if connection.chunk_at(job.job, chunk.chunk)?.state == ChunkState::Running => {
            let message = "the worker accepts no more commands for this chunk";
            return Err(Failure::new(ErrorCode::Busy, message));
        }
        Opened::NotRunning | Opened::Over => return Ok(None),
    };

    connection.catch_signals();
    node::signal::stop_on_hangup();
    let ended = converse(
        connection,
        &streams,
        socket,
        output.outage_status(job.number),
    );
    streams.close();

    let message =
        "the command was killed: its chunk has ended, or this client was unreachable for too long";
    match ended {
        Ok(Some(code)) => Ok(Some(code)),
        Ok(None) => Err(Failure::new(ErrorCode::SessionLost, message)),
        Err(ReadError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            node::signal::end_by_broken_pipe()
        }
        Err(error) => Err(error.into()),
    }
}

/// Passes input and output until the command ends, or a signal arrives.
fn converse(
    connection: &Connection,
    streams: &Streams,
    socket: RecordSocket,
    mut on_waiting: Option<OnWaiting>,
) -> Result<Option<u8>, ReadError> {
    let has_terminal = is_interactive();
    let _restore = RestoreTerminal;
    TerminalMode::lock().set_raw(has_terminal);

    // These threads end with the process if they block.
    let sender = socket.clone();
    let shared = streams.clone();
    thread::spawn(move || {
        if has_terminal {
            send_keys(&sender, &shared);
        } else {
            send_input(io::stdin(), &sender);
        }
    });
    let (ended, has_ended) = node::channel::unbounded();
    thread::spawn(move || ended.send(receive_output(&socket, io::stdout(), io::stderr())));

    let mut is_interrupted = false;
    loop {
        connection.check_signals()?;
        if let Some(on_waiting) = &mut on_waiting
            && is_interrupted != streams.is_interrupted()
        {
            is_interrupted = !is_interrupted;
            on_waiting(is_interrupted.then_some("waiting for its worker"));
        }

        if let Ok(outcome) = has_ended.recv_timeout(SIGNAL_INTERVAL) {
            return outcome.map_err(ReadError::Output);
        }
    }
}

/// Runs a command as a new job, with the inputs and environment variables of a chunk and the files
/// of one of its attempts.
fn in_place_of_chunk(
    mut connection: Connection,
    output: &Output,
    job: &JobRecord,
    chunk: &ChunkRecord,
    attempt: Option<u32>,
    words: Vec<Vec<u8>>,
) -> CommandResult {
    let name = format!("{}.{}", job.number, job.array.number(chunk.chunk));
    let partial_outputs = list_partial_outputs(&mut connection, output, job, &name, attempt)?;
    if partial_outputs.is_empty() && chunk.state == ChunkState::Waiting && attempt.is_none() {
        let message = format!("chunk {name} has not started");
        return Err(Failure::new(ErrorCode::NotStarted, message)
            .hint(format!("See: zg job info {}", job.number)));
    }
    if let Some(attempt) = attempt.filter(|_| partial_outputs.is_empty()) {
        let message = format!("attempt {attempt} of chunk {name} left no files");
        return Err(
            Failure::new(ErrorCode::NotFound, message).hint(format!("See: zg chunk info {name}"))
        );
    }

    let (draft, left_out) = connection.job_in_place_of(job, chunk.chunk, words, partial_outputs)?;
    if let Some(first) = left_out.first() {
        output.note(&format!(
            "zg: the shell is missing {} of the chunk's output files, such as {}. See: zg ls {name}",
            left_out.len(),
            printable(&first.entry.name)
        ));
    }

    let prepared = PreparedJobs {
        tables: vec![connection.load_table(&draft)?],
        graph: GraphDraft::new(Vec::new(), vec![draft]),
        ..PreparedJobs::default()
    };
    PreparedRun::with_pty(is_interactive()).execute(connection, output, prepared)
}

fn list_partial_outputs(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
    chunk: &str,
    attempt: Option<u32>,
) -> Result<Vec<ResultEntry>, Failure> {
    let selector: ResultSelector = chunk.parse().expect("numbers select a chunk");
    let mut pages = ResultPages::new(job, &selector, PartialOutputChoice::Attempt(attempt))
        .expect("the chunk exists");

    let mut partial_outputs = Vec::new();
    while let Some(page) = pages.next(connection)? {
        partial_outputs.extend(page);
    }
    if let Some(damaged) = pages.damaged.first() {
        output.note(&format!("zg: some files are missing: {damaged}"));
    }
    Ok(partial_outputs)
}
