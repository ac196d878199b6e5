//! `zg run`: submits a job or a graph, prints its output, and exits with its exit code.

pub mod attachment;
mod detach;
mod forward;
mod live_files;

use std::mem::take;
use std::thread;

use clap::Args;
use client::report::Failure;
use client::{
    ClientError, Connection, GraphDraft, JobDraft, JobRequest, LoadedTable, ReadError, Streams,
    Submitted,
};
use slurm::TaskInput;
use submit::Caller;
use submit::draft::{PreparedJobs, Purpose};
use submit::resume::record_output;
use terminal::context::{CommandResult, Context};
use terminal::job::survive_outages;
use terminal::output::{Output, eprint};
use wire::{ErrorCode, JobState};

use super::get::GetReport;
use super::submit::agreement::{AgreementOption, OpenAgreement, check_served};
use super::submit::attend::{self, Attendance, HEADING};
use super::submit::command_line::JobCommandLine;
use crate::help;
use crate::ui::file_requests::{self, WithoutTerminal};
use crate::ui::printer::{self, PrintOptions, Printer};
use crate::ui::progress::{self, JobSummary};
use crate::ui::screen::{RestoreTerminal, TerminalMode};
use crate::ui::upload_notes::UploadNotes;
use crate::ui::wait::{note_reuse, wait_for_transfers};
use attachment::{AttachOptions, Interruption};

pub const EXAMPLES: &str = "\
Examples:
  zg run -- hostname
  zg run --array 1-10 -- sh -c 'echo chunk $ZG_CHUNK'
  zg run --get . -- python train.py
  seq 5 | zg run -- wc -l
  zg run --pty -- python -m pdb train.py
  zg run --each-file '*.csv' --keep-order -- wc -l {file}
  zg run --each-file 'clips/*.avi' --get . --merge -- ffmpeg -i {file} {file.stem}.mp4";

/// Submit a job, stream its output, and exit with its exit code
///
/// The output of a single chunk is printed as it is written. If there are several chunks, the
/// output of each is printed when it ends; --label shows which chunk wrote a line. Until then, a
/// terminal shows the latest line of each running chunk.
///
/// If the job has a single chunk, piped or redirected input is forwarded to it. Ctrl-C sends it
/// SIGINT, and a second Ctrl-C cancels the job. If there are several chunks, Ctrl-C asks
/// whether to cancel the job or to detach from it; without a terminal, it cancels the job.
#[derive(Args)]
#[command(after_help = EXAMPLES, mut_args = help::shorten)]
#[command(mut_arg("wait", |wait| wait.hide(true)), mut_arg("follow", |follow| follow.hide(true)))]
pub struct RunCommand {
    #[command(flatten)]
    pub job: JobCommandLine,
    #[command(flatten)]
    agreement: AgreementOption,
    // `--wait` and `--follow` are implied.
    #[command(flatten)]
    attendance: Attendance,
    #[command(flatten)]
    pub attach: AttachOptions,
    /// Exit with 0 even if a chunk failed
    #[arg(long, help_heading = HEADING)]
    ignore_failures: bool,
}

impl RunCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        self.execute_with(context, Caller::Attended)
    }

    pub fn execute_with(self, context: &Context, caller: Caller) -> CommandResult {
        self.job.check()?;
        self.attendance.check(true)?;
        if self.job.dry_run {
            self.job.print_dry_run(context, caller)
        } else {
            self.run(context, caller)
        }
    }

    fn run(mut self, context: &Context, caller: Caller) -> CommandResult {
        let mut connection = context.connect()?;

        let agreement = self.agreement.open(&mut connection)?;
        let job_caller = if agreement.is_some() {
            OpenAgreement::adapt(&mut self.job)
        } else {
            caller
        };
        self.attendance.add_target(&mut self.job.request);
        let prepared = self.job.prepare(
            &mut connection,
            job_caller,
            Purpose::SubmitWithTrees,
            &context.output,
        )?;

        let run = PreparedRun {
            attendance: self.attendance,
            attach: self.attach,
            ignore_failures: self.ignore_failures,
            agreement,
            may_summarize: caller != Caller::Slurm,
        };
        run.execute(connection, &context.output, prepared)
    }
}

/// The part of `zg run` that follows once the jobs' files are stored.
#[derive(Default)]
pub struct PreparedRun {
    attendance: Attendance,
    attach: AttachOptions,
    ignore_failures: bool,
    agreement: Option<OpenAgreement>,
    may_summarize: bool,
}

impl PreparedRun {
    /// Creates a run that gives the program a terminal if `pty` is true.
    pub fn with_pty(pty: bool) -> Self {
        let mut run = Self::default();
        run.attach.pty = pty;
        run
    }

    pub fn execute(
        self,
        mut connection: Connection,
        output: &Output,
        prepared: PreparedJobs,
    ) -> CommandResult {
        let deliveries = self
            .attendance
            .deliveries(&mut connection, output, &prepared)?;
        let PreparedJobs {
            mut graph,
            tables,
            imports,
            mut trees,
            ..
        } = prepared;
        let agreement = &self.agreement;
        let attachment = self.attach.prepare(&mut connection, &mut graph, output)?;

        let submitted =
            trees.submit(&mut connection, output, &mut graph, |connection, graph| {
                submit(connection, graph, agreement.as_ref())
            })?;
        if file_requests::start_for(connection.cluster(), output, &graph.jobs) {
            let jobs = graph.jobs.iter().map(|draft| draft.job).collect();
            file_requests::attend(connection.cluster(), jobs, WithoutTerminal::Deny);
        }
        let _uploads = UploadNotes::start(take(&mut trees.listed), output, submitted.number);
        // Freeing 100,000 entries takes milliseconds, which need not delay the job.
        let _ = thread::Builder::new().spawn(move || drop(trees));
        record_output(graph.jobs[0].job);
        let number = submitted.number;
        let is_graph = graph.jobs.len() > 1;
        if let Some(warning) = connection.budget_warning_for(submitted, &graph.jobs) {
            eprint(&format!("{warning}\n"));
        }

        let puts = deliveries.submit_writes(&mut connection, output, submitted)?;
        let is_cached = graph.jobs.iter().any(|job| job.spec.cache.is_some());
        connection.catch_signals();
        survive_outages(&mut connection, output, number);
        let streams = Streams::new(connection.cluster());
        let _restore = RestoreTerminal;
        let _connections = attachment.start(&streams, submitted);
        let interruption = Interruption::of(&graph.jobs);

        let jobs = attend::numbered(submitted, graph.jobs, tables);
        let own = jobs.iter().map(|(job, ..)| job);
        let ids: Vec<_> = imports
            .iter()
            .chain(own)
            .chain(&puts)
            .map(|job| job.job)
            .collect();

        let printing = JobPrinting {
            output,
            streams: &streams,
            options: self.attendance.printing,
            agreement: agreement.as_ref(),
            interruption,
        };
        let printed = printing.print(&mut connection, jobs);
        if let Err(error) = &printed
            && interruption.is_none()
            && self.may_summarize
            && detach::offer(&connection, error, number)
        {
            return Ok(detach::EXIT_CODE);
        }
        let mut printed = printed
            .unwrap_or_else(|error| Err(printer::stop(&mut connection, error, number, &ids)))?;
        TerminalMode::restore();

        let shows_summary =
            !is_graph && self.may_summarize && progress::is_shown_with_output(output);
        if !shows_summary {
            printed.summary = None;
        }

        let mut missing = 0;
        let mut is_success = false;
        let mut record = None;
        if is_graph || is_cached || deliveries.has_directories() || shows_summary {
            deliveries.send_ahead(&mut connection, submitted);
            let ended = connection.job_by_id(submitted.job)?;
            note_reuse(&mut connection, output, &ended)?;
            let is_finished = ended.state == JobState::Finished;
            let report = if shows_summary && is_finished && self.attendance.get.is_some() {
                GetReport::Nothing
            } else {
                GetReport::Note
            };
            missing = deliveries.get(&mut connection, output, &ended, report)?;
            // A graph succeeds even if the jobs that depend on a failure never ran.
            is_success = is_graph && is_finished;
            record = Some(ended);
        }

        if let Err(failure) = wait_for_transfers(&mut connection, output, &[imports, puts].concat())
        {
            return Err(match connection.check_signals() {
                Err(error) => printer::stop(&mut connection, error.into(), number, &ids),
                Ok(()) => failure,
            });
        }
        if let Some((summary, ended)) = printed.summary.as_ref().zip(record) {
            summary.print(
                &mut connection,
                output,
                &ended,
                self.attendance.get.as_deref().filter(|_| missing == 0),
            );
        }
        if let Some(failure) = printed.output_failure {
            return Err(failure);
        }
        if is_success {
            if progress::is_shown_with_output(output) {
                output.note(&format!("zg: graph {number} finished"));
            }
            return Ok(missing);
        }

        if printed.unfinished > 0 {
            let hint = format!(
                "See: zg {} {number}",
                if is_graph { "job info" } else { "chunk list" }
            );
            printed.report_unfinished(output, hint, self.ignore_failures)?;
        }
        Ok(if self.ignore_failures {
            missing
        } else {
            printed.exit.max(missing)
        })
    }
}

fn submit(
    connection: &mut Connection,
    graph: &GraphDraft,
    agreement: Option<&OpenAgreement>,
) -> Result<Submitted, Failure> {
    // An interrupted submission could still be accepted, and nothing would cancel its jobs.
    connection.defer_signals();
    let submitted = match agreement {
        Some(agreement) => agreement.submit(connection, graph),
        None => connection.submit_graph(graph).map_err(|error| match error {
            ClientError::Interrupted => {
                Failure::from(error).hint("The job may have been accepted. See: zg job list")
            }
            _ => Failure::from(error),
        }),
    };
    submitted.inspect_err(|_| connection.catch_signals())
}

/// Runs a job like `zg run`, with only the files and environment variables that the request names.
pub fn run_request(context: &Context, mut request: JobRequest, input: TaskInput) -> CommandResult {
    let attach = AttachOptions {
        pty: input == TaskInput::Terminal,
        ignores_stdin: input == TaskInput::Nothing,
        forward: Vec::new(),
    };

    let command = std::mem::take(&mut request.command);
    let job = JobCommandLine {
        command,
        request,
        file: None,
        resume: Default::default(),
        dry_run: false,
    };
    RunCommand {
        job,
        agreement: AgreementOption::default(),
        attendance: Attendance::default(),
        attach,
        ignore_failures: false,
    }
    .run(context, Caller::Slurm)
}

/// The combined outcome of the printed chunks of all jobs.
#[derive(Default)]
struct Printed {
    chunk_count: u64,
    unfinished: u64,
    exit: u8,
    /// Why the first unsuccessful chunk did not finish.
    reason: Option<String>,
    /// See `Printer::output_failure`.
    output_failure: Option<Failure>,
    /// The summary of the last job.
    summary: Option<JobSummary>,
}

impl Printed {
    /// Reports the chunks that did not finish: as a failure with `--json`, and otherwise in notes.
    fn report_unfinished(
        &self,
        output: &Output,
        hint: String,
        ignore_failures: bool,
    ) -> Result<(), Failure> {
        let message = format!(
            "{} of {} chunks did not finish",
            self.unfinished, self.chunk_count
        );
        if output.is_json() && !ignore_failures {
            let message = format!("{message}: {}", self.reason.as_deref().unwrap_or_default());
            return Err(Failure::new(ErrorCode::ChunksFailed, message)
                .exit(self.exit)
                .hint(hint));
        }

        if self.chunk_count > 1 && self.summary.is_none() {
            output.note(&format!("zg: {message}. {hint}"));
        }
        Ok(())
    }
}

/// How the output of the jobs is printed.
struct JobPrinting<'a> {
    output: &'a Output,
    streams: &'a Streams,
    options: PrintOptions,
    agreement: Option<&'a OpenAgreement>,
    interruption: Option<Interruption>,
}

impl JobPrinting<'_> {
    /// Prints the output of the jobs, one after the other. The inner result fails if the agreement
    /// ends before its job.
    fn print(
        &self,
        connection: &mut Connection,
        jobs: Vec<(Submitted, JobDraft, LoadedTable)>,
    ) -> Result<Result<Printed, Failure>, ReadError> {
        let is_graph = jobs.len() > 1;
        let exit_max = if is_graph { 1 } else { u8::MAX };

        let options = self.options.of_stages(is_graph);
        let mut printed = Printed::default();
        for (job, draft, table) in jobs {
            let mut printer = Printer::new(
                connection,
                self.streams,
                job,
                draft,
                table,
                self.output,
                options,
            )?;
            let mut served = Ok(());
            let outcome = printer.print_while(|connection| {
                served = self
                    .agreement
                    .map_or(Ok(()), |open| check_served(connection, &open.address, job));
                served.is_ok()
            });
            match (outcome, self.interruption) {
                (Err(ReadError::Client(ClientError::Interrupted)), Some(interruption))
                    if node::signal::take_interrupt() =>
                {
                    interruption.pass_on(&mut printer)?;
                }
                (outcome, _) => outcome?,
            }
            if let Err(failure) = served {
                return Ok(Err(failure));
            }

            printed.unfinished += u64::from(printer.unfinished);
            printed.chunk_count += u64::from(printer.chunk_count);
            printed.exit = printed.exit.max(printer.exit.min(exit_max));
            printed.output_failure = printed.output_failure.or(printer.output_failure());
            printed.reason = printed.reason.or(printer.reason);
            printed.summary = Some(printer.summary);
        }
        Ok(Ok(printed))
    }
}
