//! `zg submit` and `zg run`: submit a job, and follow it if asked to.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use client::{ClientError, Connection, GraphDraft, JobDraft, Submitted};
use serde_json::json;

use super::context::{CommandResult, Context};
use super::draft;
use super::failure::Failure;
use super::flags::JobFlags;
use super::output::Output;
use super::printer::Printer;
use super::{graph_file, ledger, results, unread, wait};

#[derive(Args)]
pub struct JobCommandLine {
    #[command(flatten)]
    flags: JobFlags,
    /// Command to run; its arguments reach the program as typed
    ///
    /// A program with a relative path, such as ./PROGRAM, is sent to the workers. Any other program must be installed
    /// there.
    ///
    /// The program starts in a directory of its own, /zg/work, which contains the inputs. $ZG_CHUNK is the number of
    /// the chunk. Files in $ZG_OUTPUT_DIR are kept, and /tmp is private. For pipes and variables, use sh -c '...'.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

impl JobCommandLine {
    /// Refuses a missing command before connecting to the cluster.
    fn check(&self) -> Result<(), Failure> {
        match self.command.is_empty() && !self.flags.noop && self.flags.image.is_none() {
            true => Err(draft::no_command()),
            false => Ok(()),
        }
    }
}

#[derive(Args)]
pub struct SubmitCommand {
    #[command(flatten)]
    pub job: JobCommandLine,
    /// Submit several jobs and their dependencies from a TOML file; see doc/jobs.md
    ///
    /// Either all jobs are accepted or none. Options on the command line apply to all of them.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["command", "follow", "get"])]
    file: Option<PathBuf>,
    /// Run the job on the workers of an agreement; see `zg market buy`
    #[arg(long, value_name = "ADDRESS", conflicts_with = "file")]
    agreement: Option<String>,
    /// Wait until the job has ended; fail if a chunk failed
    #[arg(long)]
    wait: bool,
    /// Wait like --wait, and print the output of the chunks
    #[arg(long)]
    follow: bool,
    /// With --follow, print the number of the chunk before each line
    #[arg(long, requires = "follow")]
    label: bool,
    /// Wait like --wait, then copy the job's result files to this directory
    #[arg(long, value_name = "DIR")]
    get: Option<PathBuf>,
}

#[derive(Args)]
pub struct RunCommand {
    #[command(flatten)]
    job: JobCommandLine,
    /// Exit with 0 even if a chunk failed
    #[arg(long)]
    ignore_failures: bool,
    /// Print the number of the chunk before each line
    #[arg(long)]
    label: bool,
    /// When the job has ended, copy its result files to this directory
    #[arg(long, value_name = "DIR")]
    get: Option<PathBuf>,
}

/// Prints the number of a new job, or of a graph with `num_jobs` jobs.
pub fn print_submitted(output: &Output, submitted: &Submitted, num_jobs: usize) {
    let job = json!({ "id": submitted.job.to_string(), "number": submitted.number });
    output.value("job", job, || match output.is_quiet() {
        true => submitted.number.to_string(),
        false if num_jobs > 1 => format!("graph {} with {num_jobs} jobs ({})", submitted.number, submitted.job),
        false => format!("job {} ({})", submitted.number, submitted.job),
    });
}

/// Submits a single job, or several as a graph, and prints the number.
pub fn submit_all(
    connection: &mut Connection,
    output: &Output,
    mut graph: GraphDraft,
) -> Result<Submitted, ClientError> {
    let submitted = match &mut graph.jobs[..] {
        [job] => {
            if job.spec.name.is_empty() {
                job.spec.name = graph.name;
            }
            connection.submit(job)?
        }
        _ => connection.submit_graph(&graph)?,
    };
    print_submitted(output, &submitted, graph.jobs.len());
    Ok(submitted)
}

impl SubmitCommand {
    fn submit_file(self, file: &Path, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        let graph = graph_file::prepare(&mut connection, file, self.job.flags, &context.output)?;
        let submitted = submit_all(&mut connection, &context.output, graph)?;
        if !self.wait {
            return Ok(0);
        }
        let record = connection.job_by_id(submitted.job)?;
        let ended = wait::wait_all(&mut connection, &context.output, &record, None)?;
        wait::report_ended(&context.output, &[ended], false)
    }

    pub fn execute(self, context: &Context) -> CommandResult {
        if let Some(file) = self.file.clone() {
            return self.submit_file(&file, context);
        }
        self.job.check()?;
        let mut connection = context.connect()?;
        let agreement = self.agreement;
        let client = agreement.as_ref().map(|agreement| ledger::client_of(&mut connection, agreement)).transpose()?;
        let flags = JobFlags { hold: self.job.flags.hold || client.is_some(), ..self.job.flags };
        let draft = draft::prepare(&mut connection, flags, self.job.command, &context.output)?;
        let submitted = connection.submit(&draft)?;
        if let Some((client, agreement)) = client.zip(agreement.as_ref()) {
            ledger::attach(&mut connection, &client, agreement, submitted)?;
        }
        print_submitted(&context.output, &submitted, 1);
        if !self.wait && !self.follow && self.get.is_none() {
            return Ok(0);
        }
        wait::survive_restarts(&mut connection, &context.output, submitted.number);
        if self.follow {
            let mut printer = Printer::new(&mut connection, submitted, draft, &context.output, self.label)?;
            let mut served = Ok(());
            let printed = printer.print_while(|connection| {
                served = agreement.as_ref().map_or(Ok(()), |it| ledger::check_served(connection, it, submitted));
                served.is_ok()
            });
            printed.map_err(|error| match error {
                client::ReadError::Client(error) => wait::wait_failure(error, submitted.number),
                client::ReadError::Output(_) => error.into(),
            })?;
            served?;
        }
        let ended = match agreement {
            Some(agreement) => ledger::wait_served(&mut connection, &agreement, submitted)?,
            None => wait::wait_job(&mut connection, &context.output, submitted.job, submitted.number, None)?,
        };
        let mut missing = 0;
        if let Some(directory) = self.get.filter(|_| ended.counts.finished > 0 || ended.counts.total() == 1) {
            missing = results::get_all(&mut connection, &context.output, submitted.number, &directory)?;
        }
        let exit = wait::report_ended(&context.output, &[ended], false)?;
        Ok(exit.max(missing))
    }
}

impl RunCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        self.job.check()?;
        let mut connection = context.connect()?;
        let draft = draft::prepare(&mut connection, self.job.flags, self.job.command, &context.output)?;
        run_draft(connection, draft, context, self.label, self.get, self.ignore_failures)
    }
}

/// Runs a job like `zg run`.
pub fn run(context: &Context, flags: JobFlags, command: Vec<OsString>, label: bool) -> CommandResult {
    let mut connection = context.connect()?;
    let draft = draft::prepare(&mut connection, flags, command, &context.output)?;
    run_draft(connection, draft, context, label, None, false)
}

fn run_draft(
    mut connection: Connection,
    draft: JobDraft,
    context: &Context,
    label: bool,
    get: Option<PathBuf>,
    ignore_failures: bool,
) -> CommandResult {
    connection.catch_signals();
    let submitted = connection.submit(&draft)?;
    let number = submitted.number;
    // A script may read the program's standard error, so `zg` adds this note only on a terminal.
    if io::stderr().is_terminal() {
        context.output.note(&format!("job {number} ({})", submitted.job));
    }
    wait::survive_restarts(&mut connection, &context.output, number);
    let mut is_note_settled = draft.spec.inputs.stdin.is_some();
    let mut note_unread = || {
        if !is_note_settled && unread::has_data() {
            context.output.note("zg: standard input is not passed to the program; to pass it, add --stdin -");
            is_note_settled = true;
        }
    };
    note_unread();
    let mut printer = Printer::new(&mut connection, submitted, draft, &context.output, label)?;
    if let Err(error) = printer.print_all() {
        return Err(printer.stop(error));
    }
    // Data may have arrived in the pipe after the first check.
    note_unread();
    let Printer { unfinished, chunk_count, exit, reason, .. } = printer;
    let mut missing = 0;
    if let Some(directory) =
        get.filter(|_| u64::from(unfinished) < u64::from(chunk_count) || u64::from(chunk_count) == 1)
    {
        missing = results::get_all(&mut connection, &context.output, number, &directory)?;
    }
    if unfinished > 0 {
        let message = format!("{unfinished} of {chunk_count} chunks did not finish");
        let hint = format!("See: zg chunk list {number}");
        if context.output.is_json() && !ignore_failures {
            let message = format!("{message}: {}", reason.unwrap_or_default());
            return Err(Failure::new("chunks_failed", message).exit(exit).hint(hint));
        }
        if chunk_count > 1 {
            context.output.note(&format!("zg: {message}. {hint}"));
        }
    }
    Ok(if ignore_failures { missing } else { exit.max(missing) })
}
