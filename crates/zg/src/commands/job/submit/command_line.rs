//! The part of the command line that `zg submit` and `zg run` share.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use client::request::{COMMON, CacheChoice, Referents, StoredSource, Text};
use client::{Connection, JobRequest, ReadError};
use job::{ChunkValues, TemplateNames, shell_word};
use submit::Caller;
use submit::draft::{self, PrepareOptions, PreparedJobs, Purpose, graph_file};
use submit::resume::{Resume, StagePlan};
use submit::table::{Cells, LocalRows, RemoteRows};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::job::TableFactor;
use wire::path::RelativePath;

#[derive(Args)]
pub struct JobCommandLine {
    /// Command to run; it behaves as it would locally
    ///
    /// The program sees private copies of your project and home directories, at their usual paths.
    /// Project files and software are uploaded when the program reads them; you are asked before
    /// any other file is uploaded. System programs must be installed on the workers.
    ///
    /// Arguments are passed as typed, except that placeholders are replaced: the {columns} of the
    /// job's table, {#} for the number of the chunk, and values such as {zg.job}.
    ///
    /// New and changed files are kept as results, and /tmp is private. For pipes and shell
    /// variables, use --shell '...'.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<Text>,
    #[command(flatten)]
    pub request: JobRequest,
    /// Submit several jobs and their dependencies from a TOML or JSON file
    ///
    /// Either all jobs are accepted or none. Options on the command line apply to all of them.
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with = "command",
        help_heading = "Command and environment"
    )]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub resume: ResumeOptions,
    /// Print the command of each chunk without submitting the job
    ///
    /// With --resume or --file, print how many chunks of each job would run, and why.
    #[arg(long, help_heading = "Command and environment")]
    pub dry_run: bool,
}

#[derive(Args, Default)]
pub struct ResumeOptions {
    /// Run only the new, unfinished and changed rows of an earlier job
    ///
    /// A row runs again if its values, its job: inputs, or a file that its cells or placeholders name
    /// have changed. Any other change, such as an edit of the script, is listed, and you decide
    /// about it. JOB defaults to your newest job from this directory with the same name or command,
    /// and may still be running. With --checkpoint, the unfinished chunks continue from their
    /// checkpoints.
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    #[arg(help_heading = COMMON)]
    resume: Option<String>,
    /// With --resume, keep the results even if the code or a shared input has changed
    #[arg(long, requires = "resume", help_heading = "Command and environment")]
    keep_results: bool,
    /// With --resume, the value that a new parameter has in the earlier rows
    #[arg(long, requires = "resume", value_name = "NAME=VALUE", value_parser = old_value)]
    #[arg(help_heading = "Command and environment")]
    old_value: Vec<(String, String)>,
    /// The notebook that submits the job, whose edits are no change
    #[arg(long, requires = "resume", hide = true)]
    submitted_by: Vec<PathBuf>,
}

fn old_value(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.into(), value.into()))
}

impl ResumeOptions {
    fn into_options(self, is_dry_run: bool, purpose: Purpose) -> PrepareOptions {
        let old_values = self.old_value.into_iter();
        let resume = self.resume.map(|job| Resume {
            job: Some(job).filter(|job| !job.is_empty()),
            keeps_results: self.keep_results,
            old_values: old_values
                .map(|(name, value)| (name, value.into()))
                .collect(),
        });
        PrepareOptions {
            resume,
            sources: self.submitted_by,
            is_dry_run,
            purpose,
        }
    }
}

impl JobCommandLine {
    /// Refuses a missing command before connecting to the cluster.
    pub fn check(&self) -> Result<(), Failure> {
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
    pub fn prepare(
        self,
        connection: &mut Connection,
        caller: Caller,
        purpose: Purpose,
        output: &Output,
    ) -> Result<PreparedJobs, Failure> {
        let options = &self.resume.into_options(self.dry_run, purpose);
        if let Some(file) = &self.file {
            return graph_file::prepare(connection, file, self.request, options, caller, output);
        }

        let request = JobRequest {
            command: self.command,
            ..self.request
        };
        draft::prepare(connection, request, options, caller, output)
    }

    /// `--dry-run`: prints what would run.
    pub fn print_dry_run(self, context: &Context, caller: Caller) -> CommandResult {
        if self.file.is_none() && self.resume.resume.is_none() {
            return self.print_commands(context);
        }

        let output = &context.output;
        let plans = self
            .prepare(&mut context.connect()?, caller, Purpose::Submit, output)?
            .plans;
        output.value("jobs", plans.iter().map(StagePlan::json).collect(), || {
            plans.iter().map(|plan| plan.text() + "\n").collect()
        });
        Ok(0)
    }

    /// Prints each chunk's command as a line for a shell.
    fn print_commands(self, context: &Context) -> CommandResult {
        let output = &context.output;
        let request = draft::with_script_options(
            JobRequest {
                command: self.command,
                ..self.request
            },
            output,
        )?;
        let mut request = draft::with_followed_chunks(request);
        let mut remote = DryRun::inherit_rows(&mut request, context)?;
        let (request, rows) = LocalRows::read(&request, &mut remote, output)?;
        if request.is_cached() && request.cache != Some(CacheChoice::Refresh) {
            output
                .note("zg: --dry-run cannot know which chunks --cache will reuse, so it lists all");
        }

        let JobRequest {
            command,
            input,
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
        let mut invocation = invocation.to_draft(&Referents::default())?.spec.command;
        for argument in &mut invocation.arguments {
            rows.names()
                .check(argument)
                .map_err(|error| Failure::usage(error.to_string()))?;
            *argument = without_run_values(argument, &rows.names());
        }

        let mut stdout = io::BufWriter::new(io::stdout().lock());
        let mut commands = Vec::new();
        rows.for_each(u64::MAX, |values| {
            let row = &submit::row_with_paths(&input, values);
            let mut words = ChunkValues { row, ..*values }.arguments(&invocation);
            if output.is_json() {
                commands.push(serde_json::json!(
                    words.into_iter().map(Text).collect::<Vec<_>>()
                ));
                return Ok(());
            }

            let line = if invocation.is_shell {
                words.pop().unwrap_or_default()
            } else {
                words
                    .iter()
                    .map(|word| shell_word(word))
                    .collect::<Vec<_>>()
                    .join(&b' ')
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

/// Escapes the placeholders such as `{zg.job}`, whose values a dry run cannot know.
fn without_run_values(template: &[u8], names: &TemplateNames<'_>) -> Vec<u8> {
    let mut escaped = template.to_vec();
    for found in names.find(template).iter().rev() {
        if found.by.needs_worker() {
            escaped.insert(found.range.end, b'}');
            escaped.insert(found.range.start, b'{');
        }
    }
    escaped
}

/// A dry run uses the cluster only for the table that the job inherits.
#[derive(Default)]
struct DryRun {
    /// The stored factors of that table, by their input paths.
    factors: BTreeMap<RelativePath, Vec<u8>>,
}

impl DryRun {
    fn inherit_rows(request: &mut JobRequest, context: &Context) -> Result<Self, Failure> {
        let mut remote = Self::default();
        if !request.table.0.is_empty() || request.each_parents().is_empty() {
            return Ok(remote);
        }

        let mut connection = context.connect()?;
        let own_inputs = request.input.len();
        connection.inherit_rows(request, &Referents::default())?;
        for source in request.input[own_inputs..]
            .iter()
            .filter_map(StoredSource::parse)
        {
            let bytes = connection.read_bytes(source.address)?;
            remote.factors.insert(source.path, bytes);
        }
        Ok(remote)
    }
}

impl RemoteRows for DryRun {
    fn stored(&mut self, position: usize) -> Result<Vec<u8>, Failure> {
        let factor = self.factors.remove(&TableFactor::input_path(position));
        factor.ok_or_else(|| Failure::usage("--dry-run cannot read a stored table"))
    }

    fn download(&mut self, url: &Text) -> Result<Vec<u8>, Failure> {
        self.objects("", url).map(|_| Vec::new())
    }

    fn objects(&mut self, _: &str, url: &Text) -> Result<Cells, Failure> {
        Err(Failure::usage(format!(
            "--dry-run cannot list {url}, because that takes a job"
        )))
    }
}
