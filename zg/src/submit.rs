//! `zg submit` and `zg run`: submit a job or a graph, and follow it if asked to.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use client::request::Text;
use client::{Connection, GraphDraft, JobRequest};
use wire::{ErrorCode, JobState};

use super::attend::{self, Attendance, HEADING};
use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::printer::{self, Printer};
use super::{draft, graph_file, ledger, unread, wait};

pub const SUBMIT_EXAMPLES: &str = "\
Examples:
  zg submit --name sim --array 1-1000 -- ./simulate.sh
  zg submit --after sim --input job:sim:runs --get plots -- ./plot.sh runs
  zg submit --file graph.toml --wait";

pub const RUN_EXAMPLES: &str = "\
Examples:
  zg run -- hostname
  zg run --array 1-10 -- sh -c 'echo chunk $ZG_CHUNK'
  zg run --input data.csv --output sorted.csv --get . -- sort -o sorted.csv data.csv
  ls *.csv | zg run --each-line - -I {} --input {} -- wc -l {}";

#[derive(Args)]
pub struct JobCommandLine {
    /// Command to run; its arguments reach the program as typed
    ///
    /// A program with a relative path, such as ./PROGRAM, is sent to the workers. Any other program must be installed
    /// there.
    ///
    /// The program starts in a directory of its own, /zg/work, which contains the inputs. $ZG_CHUNK is the number of
    /// the chunk. Files in $ZG_OUTPUT_DIR are kept, and /tmp is private. For pipes and variables, use sh -c '...'.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<Text>,
    #[command(flatten)]
    request: JobRequest,
    /// Submit several jobs and their dependencies from a TOML or JSON file; see doc/jobs.md
    ///
    /// Either all jobs are accepted or none. Options on the command line apply to all of them.
    #[arg(long, value_name = "FILE", conflicts_with = "command", help_heading = "Command and environment")]
    file: Option<PathBuf>,
}

impl JobCommandLine {
    /// Refuses a missing command before connecting to the cluster.
    fn check(&self) -> Result<(), Failure> {
        if self.command.is_empty() && !self.request.noop && self.request.image.is_none() && self.file.is_none() {
            return Err(Failure::usage("no command given").hint("Add it at the end: zg run [OPTIONS] -- COMMAND"));
        }
        Ok(())
    }

    /// Builds the jobs, and stores their files.
    fn prepare(self, connection: &mut Connection, context: &Context) -> Result<GraphDraft, Failure> {
        if let Some(file) = &self.file {
            return graph_file::prepare(connection, file, self.request, &context.output);
        }
        let request = JobRequest { command: self.command, ..self.request };
        Ok(GraphDraft::new(Vec::new(), vec![draft::prepare(connection, request, &context.output)?]))
    }
}

#[derive(Args)]
pub struct SubmitCommand {
    #[command(flatten)]
    pub job: JobCommandLine,
    /// Run the job on the workers of an agreement; see `zg market buy`
    #[arg(long, value_name = "ADDRESS", conflicts_with = "file", help_heading = "Payment and verification")]
    agreement: Option<String>,
    #[command(flatten)]
    attendance: Attendance,
}

#[derive(Args)]
#[command(mut_arg("wait", |wait| wait.hide(true)), mut_arg("follow", |follow| follow.hide(true)))]
pub struct RunCommand {
    #[command(flatten)]
    job: JobCommandLine,
    // `--wait` and `--follow` are implied.
    #[command(flatten)]
    attendance: Attendance,
    /// Exit with 0 even if a chunk failed
    #[arg(long, help_heading = HEADING)]
    ignore_failures: bool,
}

impl SubmitCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        self.job.check()?;
        self.attendance.check()?;
        let mut connection = context.connect()?;
        let agreement = self.agreement.as_deref();
        let client = agreement.map(|agreement| ledger::client_of(&mut connection, agreement)).transpose()?;
        self.job.request.hold |= client.is_some();
        let graph = self.job.prepare(&mut connection, context)?;
        let submitted = connection.submit_graph(&graph)?;
        if let Some((client, agreement)) = client.zip(agreement) {
            ledger::attach(&mut connection, &client, agreement, submitted)?;
        }
        self.attendance.attend(&mut connection, &context.output, submitted, graph.jobs, agreement)
    }
}

/// Runs a job like `zg run`.
pub fn run(context: &Context, mut request: JobRequest, label: bool) -> CommandResult {
    let job = JobCommandLine { command: std::mem::take(&mut request.command), request, file: None };
    RunCommand { job, attendance: Attendance { label, ..Attendance::default() }, ignore_failures: false }
        .execute(context)
}

impl RunCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        self.job.check()?;
        let (mut connection, output) = (context.connect()?, &context.output);
        let graph = self.job.prepare(&mut connection, context)?;
        connection.catch_signals();
        let submitted = connection.submit_graph(&graph)?;
        let number = submitted.number;
        let is_graph = graph.jobs.len() > 1;
        // A script may read the program's standard error, so `zg` adds this note only on a terminal.
        if io::stderr().is_terminal() {
            output.note(&format!("{} {number} ({})", if is_graph { "graph" } else { "job" }, submitted.job));
        }
        wait::survive_restarts(&mut connection, output, number);
        let mut is_note_settled = graph.jobs.iter().any(|job| job.spec.inputs.stdin.is_some());
        let mut note_unread = || {
            if !is_note_settled && unread::has_data() {
                output.note("zg: standard input is not passed to the program; to pass it, add --stdin -");
                is_note_settled = true;
            }
        };
        note_unread();
        let jobs = attend::numbered(submitted, graph.jobs);
        let ids: Vec<_> = jobs.iter().map(|(job, _)| job.job).collect();
        let (mut unfinished, mut chunk_count, mut exit, mut reason) = (0, 0, 0, None);
        for (job, draft) in jobs {
            let mut printer = Printer::new(&mut connection, job, draft, output, self.attendance.label)?;
            if let Err(error) = printer.print_all() {
                return Err(printer::stop(&mut connection, error, number, &ids));
            }
            unfinished += u64::from(printer.unfinished);
            chunk_count += u64::from(printer.chunk_count);
            exit = exit.max(if is_graph { printer.exit.min(1) } else { printer.exit });
            reason = reason.or(printer.reason);
        }
        // Data may have arrived in the pipe after the first check.
        note_unread();
        let mut missing = 0;
        if is_graph || self.attendance.get.is_some() {
            let ended = connection.job_by_id(submitted.job)?;
            missing = self.attendance.get_results(&mut connection, output, &ended)?;
            // A graph also succeeds without the jobs that would only have run after a failure.
            if is_graph && ended.state == JobState::Finished {
                return Ok(missing);
            }
        }
        if unfinished > 0 {
            let message = format!("{unfinished} of {chunk_count} chunks did not finish");
            let hint = format!("See: zg {} {number}", if is_graph { "job info" } else { "chunk list" });
            if output.is_json() && !self.ignore_failures {
                let message = format!("{message}: {}", reason.unwrap_or_default());
                return Err(Failure::new(ErrorCode::ChunksFailed, message).exit(exit).hint(hint));
            }
            if chunk_count > 1 {
                output.note(&format!("zg: {message}. {hint}"));
            }
        }
        Ok(if self.ignore_failures { missing } else { exit.max(missing) })
    }
}
