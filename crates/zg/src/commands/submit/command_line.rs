//! The part of the command line that `zg submit` and `zg run` share.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use client::request::{COMMON, Referents, Text};
use client::{Connection, JobRequest, ReadError};
use submit::draft::{self, Defaults, DraftBuilder, PreparedJobs};
use submit::graph_file;
use submit::table::{Cells, LocalRows, RemoteRows};
use terminal::context::CommandResult;
use terminal::output::Output;
use wire::job::{ChunkValues, replace as replace_all, shell_word};

#[derive(Args)]
pub struct JobCommandLine {
    /// Command to run; it behaves as it would locally
    ///
    /// The program sees private copies of your project and home directories, at their usual paths.
    /// Project files and software are uploaded when the program reads them; you are asked before
    /// any other file is uploaded. System programs must be installed on the workers.
    ///
    /// Arguments are passed as typed, except that the {columns} of the job's table are replaced.
    /// $ZG_CHUNK is the number of the chunk. New and changed files are kept as results, and /tmp is
    /// private. For pipes and shell variables, use --shell '...'.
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
    /// Rerun only the unfinished chunks of an earlier job
    ///
    /// The results of its finished chunks are kept, and the other chunks run with your current
    /// files. Rows are matched by their values. JOB defaults to your newest job with the same
    /// command and project directory.
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    #[arg(conflicts_with = "file", help_heading = COMMON)]
    pub resume: Option<String>,
    /// Print the command of each chunk without submitting the job
    #[arg(long, conflicts_with_all = ["file", "resume"], help_heading = "Command and environment")]
    pub dry_run: bool,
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
        defaults: Defaults,
        output: &Output,
    ) -> Result<PreparedJobs, Failure> {
        if let Some(file) = &self.file {
            return graph_file::prepare(connection, file, self.request, defaults, output);
        }
        let mut builder = DraftBuilder::new(connection, defaults, output);
        let request = draft::with_script_options(
            JobRequest {
                command: self.command,
                ..self.request
            },
            output,
        )?;
        match &self.resume {
            Some(word) => builder.add_resumed(request, word)?,
            None => builder.add(request)?,
        }
        builder.finish()
    }

    /// `--dry-run`: prints each chunk's command as a line for a shell.
    pub fn print_commands(self, output: &Output) -> CommandResult {
        let mut request = draft::with_script_options(
            JobRequest {
                command: self.command,
                ..self.request
            },
            output,
        )?;
        let rows = LocalRows::read(&mut request, &mut DryRun)?;
        rows.warn(&request, output);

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
        let invocation = invocation.to_draft(&Referents::default())?.spec.command;

        let mut stdout = io::BufWriter::new(io::stdout().lock());
        let mut commands = Vec::new();
        rows.for_each(u64::MAX, |values| {
            let row = &submit::project::row_with_paths(&input, values);
            let mut words = invocation.arguments_with(&ChunkValues { row, ..*values });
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
                    .map(|word| quote(word))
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

/// Quotes an argument for a shell, unless its only special character is `=`.
fn quote(word: &[u8]) -> Vec<u8> {
    let is_plain = shell_word(&replace_all(word, b"=", b""), false).first() != Some(&b'\'');
    if is_plain {
        word.to_vec()
    } else {
        shell_word(word, false)
    }
}

/// A dry run does not use the cluster.
struct DryRun;

impl RemoteRows for DryRun {
    fn stored(&mut self, _: usize) -> Result<Vec<u8>, Failure> {
        Err(Failure::usage("--dry-run cannot read a stored table"))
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
