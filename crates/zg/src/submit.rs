//! `zg submit` and `zg run`: submit a job or a graph, and follow it if asked to.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use client::request::{Referents, Text};
use client::{Connection, JobDraft, JobRequest, ReadError};
use wire::job::{replace as replace_all, shell_word};
use wire::{ErrorCode, JobState};

use super::attend::{self, Attendance, HEADING};
use super::context::{CommandResult, Context};
use super::draft::{self, Defaults, DraftBuilder, PreparedJobs};
use super::failure::Failure;
use super::output::Output;
use super::printer::{self, Printer};
use super::table::{Cells, LocalRows, RemoteRows};
use super::{graph_file, ledger, progress, reuse, transfer, unread, wait};

pub const SUBMIT_EXAMPLES: &str = "\
Examples:
  zg submit --name sim --array 1-1000 -- ./simulate.sh
  zg submit --param lr=0.1,0.01 --param seed=1-10 -- python train.py --lr {lr} --seed {seed}
  zg submit --after sim --input job:sim:runs --get plots -- ./plot.sh runs
  zg submit --file graph.toml --wait";

pub const RUN_EXAMPLES: &str = "\
Examples:
  zg run -- hostname
  zg run --array 1-10 -- sh -c 'echo chunk $ZG_CHUNK'
  zg run --get . -- python train.py
  zg run --each-file '*.csv' --keep-order -- wc -l {file}
  zg run --each-file 'clips/*.avi' --get . --merge -- ffmpeg -i {file} {file.stem}.mp4";

#[derive(Args)]
pub struct JobCommandLine {
    /// Command to run; it does on a worker what it does here
    ///
    /// If the command names something in this folder, the folder is sent, and the program runs in a private copy at the
    /// same path. Its venv or conda environment is sent too. Other programs must be installed on the workers.
    ///
    /// Arguments reach the program as typed, except for the {columns} of the job's table. $ZG_CHUNK is the number of the
    /// chunk. New and changed files are kept, and /tmp is private. For pipes and variables, use --shell '...'.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<Text>,
    #[command(flatten)]
    request: JobRequest,
    /// Submit several jobs and their dependencies from a TOML or JSON file; see doc/jobs.md
    ///
    /// Either all jobs are accepted or none. Options on the command line apply to all of them.
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with = "command",
        help_heading = "Command and environment"
    )]
    file: Option<PathBuf>,
    /// Go on with an earlier job: keep its finished chunks, and run the others with today's files
    ///
    /// The table must be the same, row for row [default: your newest job from this folder].
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    #[arg(conflicts_with = "file", help_heading = "Failures")]
    resume: Option<String>,
    /// Print the command of each chunk, and submit nothing
    #[arg(long, conflicts_with_all = ["file", "resume"], help_heading = "Command and environment")]
    dry_run: bool,
}

impl JobCommandLine {
    /// Refuses a missing command before connecting to the cluster.
    fn check(&self) -> Result<(), Failure> {
        let JobRequest {
            shell, noop, image, ..
        } = &self.request;
        if self.command.is_empty()
            && shell.is_none()
            && !noop
            && image.is_none()
            && self.file.is_none()
        {
            return Err(Failure::usage("no command given")
                .hint("Add it at the end: zg run [OPTIONS] -- COMMAND"));
        }
        Ok(())
    }

    /// Builds the jobs, and stores their files.
    fn prepare(
        self,
        connection: &mut Connection,
        defaults: Defaults,
        output: &Output,
    ) -> Result<PreparedJobs, Failure> {
        if let Some(file) = &self.file {
            return graph_file::prepare(connection, file, self.request, output);
        }
        let mut builder = DraftBuilder::new(connection, defaults, output);
        builder.add(draft::with_script_options(JobRequest {
            command: self.command,
            ..self.request
        })?)?;
        if let Some(word) = &self.resume {
            builder.resume(word)?;
        }
        builder.finish()
    }

    /// `--dry-run`: prints each chunk's command as a line for a shell.
    fn print_commands(self, output: &Output) -> CommandResult {
        let mut request = draft::with_script_options(JobRequest {
            command: self.command,
            ..self.request
        })?;
        let rows = LocalRows::read(&mut request, &mut DryRun)?;
        rows.warn(&request);
        let JobRequest {
            command,
            shell,
            table,
            replace,
            noop,
            ..
        } = request;
        let is_used = |text: &Text| command.iter().chain(&shell).any(|word| text.is_in(&word.0));
        let replace = replace.filter(is_used);
        let invocation = JobRequest {
            command,
            shell,
            table,
            replace,
            noop,
            ..JobRequest::default()
        };
        let invocation = invocation.to_draft(&Referents::default())?.spec.command;
        let mut stdout = io::BufWriter::new(io::stdout().lock());
        let mut commands = Vec::new();
        rows.for_each(u64::MAX, |values| {
            let mut words = invocation.arguments_with(values);
            if output.is_json() {
                commands.push(serde_json::json!(
                    words.into_iter().map(Text).collect::<Vec<_>>()
                ));
                return Ok(());
            }
            let is_plain = |word: &[u8]| {
                shell_word(&replace_all(word, b"=", b""), false).first() != Some(&b'\'')
            };
            let quote = |word: &Vec<u8>| {
                if is_plain(word) {
                    word.clone()
                } else {
                    shell_word(word, false)
                }
            };
            let line = match invocation.is_shell {
                true => words.pop().unwrap_or_default(),
                false => words.iter().map(quote).collect::<Vec<_>>().join(&b' '),
            };
            Ok(stdout
                .write_all(&line)
                .and_then(|()| writeln!(stdout))
                .map_err(ReadError::Output)?)
        })?;
        stdout.flush().map_err(ReadError::Output)?;
        output.value("commands", commands.into(), String::new);
        Ok(0)
    }
}

/// A dry run does not use the cluster.
struct DryRun;

impl RemoteRows for DryRun {
    fn stored(&mut self, _: usize) -> Result<Vec<u8>, Failure> {
        Err(Failure::usage("--dry-run cannot read a stored table"))
    }

    fn objects(&mut self, _: &str, url: &Text) -> Result<Cells, Failure> {
        Err(Failure::usage(format!(
            "--dry-run cannot list {url}, because that takes a job"
        )))
    }
}

#[derive(Args)]
pub struct SubmitCommand {
    #[command(flatten)]
    pub job: JobCommandLine,
    /// Run the job on the workers of an agreement; see `zg ledger market buy`
    #[arg(
        long,
        value_name = "ADDRESS",
        conflicts_with = "file",
        help_heading = "Payment and verification"
    )]
    agreement: Option<String>,
    /// Store the job's files and print its definition, for --file or the REST API; submit nothing
    #[arg(long, conflicts_with_all = ["agreement", "resume", "dry_run", "wait", "follow", "get", "put"])]
    #[arg(help_heading = "Command and environment")]
    store_only: bool,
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
        self.attendance.check(false)?;
        if self.job.dry_run {
            return self.job.print_commands(&context.output);
        }
        let mut connection = context.connect()?;
        let agreement = self.agreement.as_deref();
        let client = agreement
            .map(|agreement| ledger::client_of(&mut connection, agreement))
            .transpose()?;
        self.job.request.hold |= client.is_some();
        let defaults = if client.is_some() {
            Defaults::Nothing
        } else {
            Defaults::Project
        };
        let prepared = self
            .job
            .prepare(&mut connection, defaults, &context.output)?;
        if self.store_only {
            let [draft] = &prepared.graph.jobs[..] else {
                return Err(Failure::usage(
                    "--store-only takes a single job, but the file has several",
                ));
            };
            let definition = serde_json::Value::from(connection.request_for(draft).to_json());
            let notes: Vec<&String> = prepared
                .advice
                .iter()
                .filter(|line| *line != draft::NO_FOLDER)
                .collect();
            context.output.object(
                serde_json::json!({ "spec": definition, "notes": notes }),
                || format!("{definition:#}\n"),
            );
            return Ok(0);
        }
        self.attendance.check_jobs(&prepared.graph)?;
        let is_unpaid_only = |job: &JobDraft| {
            job.spec.cache.is_some() || !job.spec.project.object_columns.is_empty()
        };
        if agreement.is_some() && prepared.graph.jobs.iter().any(is_unpaid_only) {
            return Err(Failure::usage(
                "a job with --agreement cannot use --cache, or --each-file with a URL",
            ));
        }
        let submitted = connection.submit_graph(&prepared.graph)?;
        if let Some((client, agreement)) = client.zip(agreement) {
            ledger::attach(&mut connection, &client, agreement, submitted)?;
        }
        self.attendance.attend(
            &mut connection,
            &context.output,
            submitted,
            prepared,
            agreement,
        )
    }
}

/// Runs a job like `zg run`, with only the files and variables that the request names.
pub fn run(context: &Context, mut request: JobRequest) -> CommandResult {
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
        attendance: Attendance::default(),
        ignore_failures: false,
    }
    .run(context, Defaults::Nothing)
}

impl RunCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        self.job.check()?;
        self.attendance.check(true)?;
        if self.job.dry_run {
            self.job.print_commands(&context.output)
        } else {
            self.run(context, Defaults::Project)
        }
    }

    fn run(self, context: &Context, defaults: Defaults) -> CommandResult {
        let (mut connection, output) = (context.connect()?, &context.output);
        let PreparedJobs {
            graph,
            tables,
            advice,
            imports,
        } = self.job.prepare(&mut connection, defaults, output)?;
        self.attendance.check_jobs(&graph)?;
        connection.catch_signals();
        let submitted = connection.submit_graph(&graph)?;
        let number = submitted.number;
        let is_graph = graph.jobs.len() > 1;
        // A script may read the program's standard error, so `zg` adds this note only on a terminal.
        if io::stderr().is_terminal() {
            output.note(&format!(
                "{} {number} ({})",
                if is_graph { "graph" } else { "job" },
                submitted.job
            ));
        }
        let puts = self
            .attendance
            .submit_puts(&mut connection, output, submitted, &graph.jobs)?;
        let is_cached = graph.jobs.iter().any(|job| job.spec.cache.is_some());
        wait::survive_restarts(&mut connection, output, number);
        let mut is_note_settled = graph.jobs.iter().any(|job| job.spec.inputs.stdin.is_some());
        let mut note_unread = || {
            if !is_note_settled && unread::has_data() {
                output.note(
                    "zg: standard input is not passed to the program; to pass it, add --stdin -",
                );
                is_note_settled = true;
            }
        };
        note_unread();
        let jobs = attend::numbered(submitted, graph.jobs, tables);
        let own = jobs.iter().map(|(job, ..)| job);
        let ids: Vec<_> = imports
            .iter()
            .chain(own)
            .chain(&puts)
            .map(|job| job.job)
            .collect();
        let (mut unfinished, mut chunk_count, mut exit, mut reason) = (0, 0, 0, None);
        let mut summary = None;
        for (job, draft, table) in jobs {
            let mut printer = Printer::new(
                &mut connection,
                job,
                draft,
                table,
                output,
                self.attendance.printing,
            )?;
            if let Err(error) = printer.print_all() {
                drop(printer);
                return Err(printer::stop(&mut connection, error, number, &ids));
            }
            unfinished += u64::from(printer.unfinished);
            chunk_count += u64::from(printer.chunk_count);
            exit = exit.max(if is_graph {
                printer.exit.min(1)
            } else {
                printer.exit
            });
            reason = reason.or(printer.reason);
            summary = Some((printer.summary, printer.table)).filter(|_| {
                !is_graph && defaults == Defaults::Project && progress::is_shown(output)
            });
        }
        // Data may have arrived in the pipe after the first check.
        note_unread();
        let mut missing = 0;
        let mut is_success = false;
        if is_graph || is_cached || self.attendance.get.is_some() || summary.is_some() {
            let ended = connection.job_by_id(submitted.job)?;
            reuse::note(output, &ended);
            missing = self
                .attendance
                .get_results(&mut connection, output, &ended, true)?;
            if let Some((summary, table)) = &summary {
                summary.print(output, &ended, table, self.attendance.get.as_deref());
            }
            // A graph also succeeds without the jobs that would only have run after a failure.
            is_success = is_graph && ended.state == JobState::Finished;
        }
        if let Err(failure) = transfer::wait_for(&mut connection, output, &[imports, puts].concat())
        {
            return Err(match connection.check_signals() {
                Err(error) => printer::stop(&mut connection, error.into(), number, &ids),
                Ok(()) => failure,
            });
        }
        if is_success {
            return Ok(missing);
        }
        if unfinished > 0 {
            let message = format!("{unfinished} of {chunk_count} chunks did not finish");
            let hint = format!(
                "See: zg {} {number}",
                if is_graph { "job info" } else { "chunk list" }
            );
            if output.is_json() && !self.ignore_failures {
                let message = format!("{message}: {}", reason.unwrap_or_default());
                return Err(Failure::new(ErrorCode::ChunksFailed, message)
                    .exit(exit)
                    .hint(hint));
            }
            advice.iter().for_each(|line| output.note(line));
            if chunk_count > 1 && summary.is_none() {
                output.note(&format!("zg: {message}. {hint}"));
            }
        }
        Ok(if self.ignore_failures {
            missing
        } else {
            exit.max(missing)
        })
    }
}
