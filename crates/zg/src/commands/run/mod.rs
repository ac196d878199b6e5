//! `zg run`: submits a job or a graph, prints its output, and exits as it does.

mod unread;

use std::io::{self, IsTerminal};

use clap::Args;
use client::report::Failure;
use client::{Connection, JobDraft, JobRequest, LoadedTable, Submitted};
use submit::draft::{Defaults, PreparedJobs};
use terminal::context::{CommandResult, Context};
use terminal::job::survive_restarts;
use terminal::output::Output;
use wire::{ErrorCode, JobId, JobState};

use super::submit::agreement::{AgreementOption, OpenAgreement, check_served};
use super::submit::attend::{self, Attendance, HEADING};
use super::submit::command_line::JobCommandLine;
use crate::help;
use crate::ui::printer::{self, PrintOptions, Printer};
use crate::ui::progress;
use crate::ui::progress::JobSummary;
use crate::ui::questions::{self, WithoutTerminal};
use crate::ui::wait::{note_reuse, wait_for_transfers};

pub const EXAMPLES: &str = "\
Examples:
  zg run -- hostname
  zg run --array 1-10 -- sh -c 'echo chunk $ZG_CHUNK'
  zg run --get . -- python train.py
  zg run --each-file '*.csv' --keep-order -- wc -l {file}
  zg run --each-file 'clips/*.avi' --get . --merge -- ffmpeg -i {file} {file.stem}.mp4";

/// Submit a job, stream its output, and exit with its exit code
///
/// The output of a single chunk is printed as it is written. If there are several chunks, the
/// output of each is printed when it ends; --label shows which chunk wrote a line. Ctrl-C cancels
/// the job.
#[derive(Args)]
#[command(after_help = EXAMPLES, mut_args = help::shorten)]
#[command(mut_arg("wait", |wait| wait.hide(true)), mut_arg("follow", |follow| follow.hide(true)))]
pub struct RunCommand {
    #[command(flatten)]
    job: JobCommandLine,
    #[command(flatten)]
    agreement: AgreementOption,
    // `--wait` and `--follow` are implied.
    #[command(flatten)]
    attendance: Attendance,
    /// Exit with 0 even if a chunk failed
    #[arg(long, help_heading = HEADING)]
    ignore_failures: bool,
}

impl RunCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        self.job.check()?;
        self.attendance.check(true)?;
        if self.job.dry_run {
            self.job.print_commands(&context.output)
        } else {
            self.run(context, Defaults::AttendedView)
        }
    }

    fn run(mut self, context: &Context, defaults: Defaults) -> CommandResult {
        let mut connection = context.connect()?;
        let output = &context.output;

        let agreement = self.agreement.open(&mut connection)?;
        let job_defaults = if agreement.is_some() {
            OpenAgreement::adapt(&mut self.job)
        } else {
            defaults
        };
        let PreparedJobs {
            graph,
            tables,
            imports,
            ..
        } = self.job.prepare(&mut connection, job_defaults, output)?;
        self.attendance.check_jobs(&graph)?;

        connection.catch_signals();
        let submitted = match &agreement {
            Some(agreement) => agreement.submit(&mut connection, &graph)?,
            None => connection.submit_graph(&graph)?,
        };
        if questions::start_for(connection.cluster(), output, &graph.jobs) {
            let jobs = graph.jobs.iter().map(|draft| draft.job).collect();
            questions::attend(connection.cluster(), jobs, WithoutTerminal::Deny);
        }

        let number = submitted.number;
        let is_graph = graph.jobs.len() > 1;
        note_submitted(output, submitted, is_graph);

        let puts = self
            .attendance
            .submit_puts(&mut connection, output, submitted, &graph.jobs)?;
        let is_cached = graph.jobs.iter().any(|job| job.spec.cache.is_some());
        survive_restarts(&mut connection, output, number);
        let has_stdin = graph.jobs.iter().any(|job| job.spec.inputs.stdin.is_some());
        let is_note_settled = has_stdin || note_unread(output);

        let jobs = attend::numbered(submitted, graph.jobs, tables);
        let own = jobs.iter().map(|(job, ..)| job);
        let ids: Vec<_> = imports
            .iter()
            .chain(own)
            .chain(&puts)
            .map(|job| job.job)
            .collect();

        let mut printed = print_jobs(
            &mut connection,
            output,
            jobs,
            self.attendance.printing,
            number,
            &ids,
            agreement.as_ref(),
        )?;
        let shows_summary =
            !is_graph && defaults == Defaults::AttendedView && progress::is_shown(output);
        if !shows_summary {
            printed.summary = None;
        }

        // Data may have arrived in the pipe after the first check.
        if !is_note_settled {
            note_unread(output);
        }

        let mut missing = 0;
        let mut is_success = false;
        if is_graph || is_cached || self.attendance.get.is_some() || shows_summary {
            let ended = connection.job_by_id(submitted.job)?;
            note_reuse(output, &ended);
            missing = self
                .attendance
                .get_results(&mut connection, output, &ended, true)?;
            if let Some((summary, table)) = &printed.summary {
                summary.print(output, &ended, table, self.attendance.get.as_deref());
            }
            // A graph also succeeds without the jobs that would only have run after a failure.
            is_success = is_graph && ended.state == JobState::Finished;
        }

        if let Err(failure) = wait_for_transfers(&mut connection, output, &[imports, puts].concat())
        {
            return Err(match connection.check_signals() {
                Err(error) => printer::stop(&mut connection, error.into(), number, &ids),
                Ok(()) => failure,
            });
        }
        if is_success {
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

/// Runs a job like `zg run`, with only the files and variables that the request names.
pub fn run_request(context: &Context, mut request: JobRequest) -> CommandResult {
    let command = std::mem::take(&mut request.command);
    let job = JobCommandLine {
        command,
        request,
        file: None,
        resume: None,
        dry_run: false,
    };
    RunCommand {
        job,
        agreement: AgreementOption::default(),
        attendance: Attendance::default(),
        ignore_failures: false,
    }
    .run(context, Defaults::Nothing)
}

/// What the printed chunks of all jobs have come to.
#[derive(Default)]
struct Printed {
    chunk_count: u64,
    unfinished: u64,
    exit: u8,
    /// Why the first unsuccessful chunk did not finish.
    reason: Option<String>,
    /// The summary and the table of the last job.
    summary: Option<(JobSummary, LoadedTable)>,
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

/// Prints the output of the jobs of submission `number`, one after the other. Ctrl-C cancels `ids`.
/// Fails if the `agreement` ends before its job.
fn print_jobs(
    connection: &mut Connection,
    output: &Output,
    jobs: Vec<(Submitted, JobDraft, LoadedTable)>,
    options: PrintOptions,
    number: u64,
    ids: &[JobId],
    agreement: Option<&OpenAgreement>,
) -> Result<Printed, Failure> {
    let exit_max = if jobs.len() > 1 { 1 } else { u8::MAX };

    let mut printed = Printed::default();
    for (job, draft, table) in jobs {
        let mut printer = Printer::new(connection, job, draft, table, output, options)?;
        let mut served = Ok(());
        let outcome = printer.print_while(|connection| {
            served = agreement.map_or(Ok(()), |open| check_served(connection, &open.address, job));
            served.is_ok()
        });
        if let Err(error) = outcome {
            drop(printer);
            return Err(printer::stop(connection, error, number, ids));
        }
        served?;

        printed.unfinished += u64::from(printer.unfinished);
        printed.chunk_count += u64::from(printer.chunk_count);
        printed.exit = printed.exit.max(printer.exit.min(exit_max));
        printed.reason = printed.reason.or(printer.reason);
        printed.summary = Some((printer.summary, printer.table));
    }
    Ok(printed)
}

/// Prints a note if standard input has data that the program does not get. Returns true if so.
fn note_unread(output: &Output) -> bool {
    let has_data = unread::has_data();
    if has_data {
        output.note("zg: standard input is not passed to the program; to pass it, add --stdin -");
    }
    has_data
}

fn note_submitted(output: &Output, submitted: Submitted, is_graph: bool) {
    // A script may read the program's standard error, so `zg` adds this note only on a terminal.
    if io::stderr().is_terminal() {
        output.note(&format!(
            "{} {} ({})",
            if is_graph { "graph" } else { "job" },
            submitted.number,
            submitted.job
        ));
    }
}
