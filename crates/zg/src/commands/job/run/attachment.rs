//! Connects the only chunk of `zg run` to this process, as ssh does: its input, terminal, ports
//! and live files, and Ctrl-C.

use std::io::{self, IsTerminal};

use clap::Args;
use client::report::Failure;
use client::{ClientError, Connection, GraphDraft, JobDraft, ReadError, Streams, Submitted};
use terminal::output::Output;
use wire::change::JobStep;
use wire::record::ChunkRecord;
use wire::stream::ClientStdin;
use wire::{ChunkRange, ChunkState, Duration, SignalTarget};

use super::forward::{ForwardedPort, OpenConnections, PortListener};
use super::live_files::LiveFiles;
use crate::commands::job::submit::attend::HEADING;
use crate::ui::printer::Printer;
use crate::ui::screen::{terminal_size, terminal_type};
use crate::ui::stdin::{self, OwnInput};

/// How long to wait for the result of a program that was killed.
const KILL_TIME: Duration = Duration::from_secs(60);

#[derive(Args, Default)]
#[command(next_help_heading = HEADING)]
pub struct AttachOptions {
    /// Run the program in a terminal, e.g. for a debugger or an editor
    ///
    /// The job must have a single chunk, and it ends when this command exits.
    #[arg(long)]
    pub pty: bool,
    /// Forward a TCP port of the chunk to localhost, e.g. for Jupyter; can be repeated
    ///
    /// The job must have a single chunk. Only your own processes can connect to the port.
    #[arg(long, value_name = "[LOCAL:]PORT")]
    pub(super) forward: Vec<ForwardedPort>,
    /// Do not read or forward standard input.
    #[arg(skip)]
    pub ignores_stdin: bool,
}

/// The input, terminal and ports that this process connects to its job.
#[derive(Default)]
pub struct Attachment {
    has_terminal: bool,
    input: Option<OwnInput>,
    ports: Vec<PortListener>,
    files: Option<LiveFiles>,
}

/// Forwards Ctrl-C to the only chunk of a job.
#[derive(Clone, Copy)]
pub struct Interruption {
    grace: Duration,
    has_retries: bool,
}

impl AttachOptions {
    /// Decides what the jobs get as their standard input, and binds the ports.
    pub fn prepare(
        &self,
        connection: &mut Connection,
        graph: &mut GraphDraft,
        output: &Output,
    ) -> Result<Attachment, Failure> {
        let is_single = match &graph.jobs[..] {
            [draft] => draft.chunk_count()? == 1 && draft.spec.redundancy.is_none(),
            _ => false,
        };
        if !is_single && (self.pty || !self.forward.is_empty()) {
            return Err(
                Failure::usage("--pty and --forward need a job of one chunk")
                    .hint("For a terminal in one of several chunks: zg job shell JOB.CHUNK"),
            );
        }
        if !is_single && graph.jobs.iter().any(|it| it.spec.inputs.has_live_files) {
            return Err(Failure::usage("zg shell needs a job of one chunk")
                .hint("For several chunks, use: zg run"));
        }
        if !self.forward.is_empty() && graph.jobs[0].spec.inputs.image.is_some() {
            return Err(Failure::usage(
                "--forward cannot be used with --image: a container has no network",
            ));
        }

        let ports = self.forward.iter().map(|port| port.listen());
        let mut attachment = Attachment {
            ports: ports.collect::<Result<_, _>>()?,
            has_terminal: self.pty && io::stdin().is_terminal(),
            input: None,
            files: LiveFiles::new(connection, &graph.jobs[0])?,
        };
        if self.pty && !attachment.has_terminal {
            output
                .note("zg: the program gets no terminal, because standard input is not a terminal");
        }

        let spec = &mut graph.jobs[0].spec;
        if attachment.has_terminal {
            spec.inputs.client_stdin = ClientStdin::Terminal(terminal_size());
            let variables = &mut spec.command.environment;
            variables
                .entry(b"TERM".to_vec())
                .or_insert_with(terminal_type);
        } else if !is_single {
            stdin::withhold(graph);
        } else if !self.ignores_stdin && !spec.has_stdin_file() && !spec.command.is_noop {
            attachment.input = OwnInput::find();
            if attachment.input.is_some() {
                spec.inputs.client_stdin = ClientStdin::Pipe;
            }
        }
        Ok(attachment)
    }
}

impl Attachment {
    /// Serves the job's only chunk, for the rest of this process.
    pub fn start(self, streams: &Streams, submitted: Submitted) -> OpenConnections {
        let job = submitted.job;
        if let Some(files) = self.files {
            files.serve(streams.clone(), submitted);
        }
        if self.has_terminal {
            node::signal::stop_on_hangup();
            stdin::pass_terminal(streams.clone(), job);
        }
        if let Some(input) = self.input {
            input.pass(streams.clone(), job);
        }

        let open = OpenConnections::default();
        for port in self.ports {
            port.forward(streams.clone(), job, &open);
        }
        open
    }
}

impl Interruption {
    /// Returns the Ctrl-C forwarding for `jobs`, or `None` if they have several chunks.
    pub fn of(jobs: &[JobDraft]) -> Option<Self> {
        let [draft] = jobs else { return None };
        (draft.chunk_count().ok()? == 1).then_some(Self {
            grace: Duration::from_millis(draft.spec.limits.grace_ms),
            has_retries: draft.spec.retry.count > 0,
        })
    }

    /// Sends SIGINT to a running program, and prints its output until it has ended. The program is
    /// killed after its grace period. Fails with `Interrupted` if the job should be canceled
    /// instead.
    pub fn pass_on(self, printer: &mut Printer<'_>) -> Result<(), ReadError> {
        if printer.connection.is_waiting() {
            return Err(ClientError::Interrupted.into());
        }

        let job = printer.submitted.job;
        let chunk = printer.connection.chunk_at(job, 0)?;
        if chunk.state != ChunkState::Running {
            return Err(ClientError::Interrupted.into());
        }
        if self.has_retries {
            printer.connection.change_job(job, JobStep::Hold)?;
        }

        for (signal, time) in [(libc::SIGINT, self.grace), (libc::SIGKILL, KILL_TIME)] {
            let chunks = std::slice::from_ref(&chunk);
            let count = printer
                .connection
                .signal(job, chunks, signal as u8, SignalTarget::All)?;
            if count == 0 && signal == libc::SIGINT {
                break;
            }

            printer.deadline = Some(printer.connection.clock().now() + time);
            let mut is_running = true;
            printer.print_while(|connection| {
                let current = connection.chunk_at(job, 0);
                is_running = current.is_ok_and(|current| !awaits_retry(&chunk, &current));
                is_running
            })?;

            if !is_running {
                printer.deadline = None;
                printer
                    .connection
                    .cancel_each(&[(job, ChunkRange::one(0))])?;
                printer.print_while(|_| true)?;
            }
            if printer.is_complete() {
                return Ok(());
            }
        }
        Err(ClientError::Interrupted.into())
    }
}

/// True if the attempt in `before` is over, but its chunk is not.
fn awaits_retry(before: &ChunkRecord, now: &ChunkRecord) -> bool {
    !now.state.is_terminal() && (now.attempt, now.failures) != (before.attempt, before.failures)
}
