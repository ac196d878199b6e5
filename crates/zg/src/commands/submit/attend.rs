//! `--wait`, `--follow` and `--get`: what a verb does after it has made a job or a graph.

use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use client::request::{COMMON, Text};
use client::{Connection, GraphDraft, JobDraft, LoadedTable, ReadError, Streams, Submitted};
use serde_json::json;
use submit::draft::PreparedJobs;
use submit::local::refuse_url;
use submit::transfer;
use terminal::context::CommandResult;
use terminal::job::{survive_restarts, wait_failure};
use terminal::output::Output;
use wire::record::JobRecord;

use super::agreement::{check_served, wait_served};
use crate::commands::job::get::{self, GetOptions};
use crate::ui::printer::{PrintOptions, Printer};
use crate::ui::questions::{self, WithoutTerminal};
use crate::ui::wait::{self, note_reuse, wait_for_transfers};

pub const HEADING: &str = "Waiting and results";

#[derive(Args, Default)]
#[command(next_help_heading = HEADING)]
pub struct Attendance {
    /// Wait until the job has ended; fail if a chunk failed
    #[arg(long)]
    pub wait: bool,
    /// Wait like --wait, and print the output of the chunks
    #[arg(long)]
    pub follow: bool,
    #[command(flatten)]
    pub printing: PrintOptions,
    /// Wait, then copy the result files to DIR
    #[arg(long, value_name = "DIR", help_heading = COMMON)]
    pub get: Option<PathBuf>,
    /// Write the job's result files to s3://BUCKET/PREFIX or hdfs://HOST:PORT/PATH, in the layout
    /// of --get
    ///
    /// A second job writes the files of each chunk once it has finished, and replaces objects of
    /// the same name.
    #[arg(long, value_name = "URL")]
    pub put: Option<Text>,
    #[command(flatten)]
    pub getting: GetOptions,
}

/// Each job of a submission with its number and its table.
pub fn numbered(
    submitted: Submitted,
    jobs: Vec<JobDraft>,
    tables: Vec<LoadedTable>,
) -> Vec<(Submitted, JobDraft, LoadedTable)> {
    // A graph has a number of its own.
    let first = submitted.number + u64::from(jobs.len() > 1);
    let numbered = |(number, (draft, table)): (u64, (JobDraft, _))| {
        (
            Submitted {
                job: draft.job,
                number,
                ..submitted
            },
            draft,
            table,
        )
    };
    (first..)
        .zip(jobs.into_iter().zip(tables))
        .map(numbered)
        .collect()
}

impl Attendance {
    /// Refuses options that would have no effect. `prints` means that the command prints output
    /// without `--follow`.
    pub fn check(&self, prints: bool) -> Result<(), Failure> {
        if let Some(directory) = &self.get {
            refuse_url(
                directory,
                &format!("To write the results there: --put {}", directory.display()),
            )?;
        }
        if let Some(url) = &self.put {
            transfer::check_destination(url)?;
        }

        let prints = prints || self.follow;
        let gets = self.get.is_some();
        let needs = [
            (self.printing.label && !prints, "--label needs --follow"),
            (
                self.printing.keep_order && !prints,
                "--keep-order needs --follow",
            ),
            (
                self.getting.merge && !gets && self.put.is_none(),
                "--merge needs --get DIR or --put URL",
            ),
            (self.getting.force && !gets, "--force needs --get DIR"),
        ];
        needs
            .into_iter()
            .find(|(is_broken, _)| *is_broken)
            .map_or(Ok(()), |(_, why)| Err(Failure::usage(why)))
    }

    /// Submits a job or a graph whose files are stored, and attends it.
    pub fn submit(
        &self,
        connection: &mut Connection,
        output: &Output,
        graph: GraphDraft,
    ) -> CommandResult {
        let load = |job| {
            if self.follow {
                connection.load_table(job)
            } else {
                Ok(LoadedTable::default())
            }
        };
        let tables = graph.jobs.iter().map(load).collect::<Result<_, _>>()?;

        self.check_jobs(&graph)?;
        let submitted = connection.submit_graph(&graph)?;
        self.attend(
            connection,
            output,
            submitted,
            PreparedJobs {
                graph,
                tables,
                notes: Vec::new(),
                imports: Vec::new(),
            },
            None,
        )
    }

    /// Prints the number of a new job or graph, and waits for it if that is asked for. With an
    /// `agreement`, the wait ends if the agreement does.
    pub fn attend(
        &self,
        connection: &mut Connection,
        output: &Output,
        submitted: Submitted,
        prepared: PreparedJobs,
        agreement: Option<&str>,
    ) -> CommandResult {
        let PreparedJobs {
            graph: GraphDraft { jobs, .. },
            tables,
            imports,
            ..
        } = prepared;
        let has_view = questions::start_for(connection.cluster(), output, &jobs);
        let puts = self.submit_puts(connection, output, submitted, &jobs)?;
        print_submitted(output, &submitted, jobs.len());
        if !self.wait && !self.follow && self.get.is_none() {
            return Ok(0);
        }

        if has_view {
            let ids = jobs.iter().map(|draft| draft.job).collect();
            questions::attend(connection.cluster(), ids, WithoutTerminal::Wait);
        }
        survive_restarts(connection, output, submitted.number);
        let streams = Streams::new(connection.cluster());
        for (job, draft, table) in numbered(submitted, jobs, tables)
            .into_iter()
            .filter(|_| self.follow)
        {
            let mut printer = Printer::new(
                connection,
                &streams,
                job,
                draft,
                table,
                output,
                self.printing,
            )?;
            let mut served = Ok(());
            let printed = printer.print_while(|connection| {
                served =
                    agreement.map_or(Ok(()), |agreement| check_served(connection, agreement, job));
                served.is_ok()
            });
            printed.map_err(|error| match error {
                ReadError::Client(error) => wait_failure(error, job.number),
                ReadError::Output(_) => error.into(),
            })?;
            served?;
        }

        let ended = match agreement {
            Some(agreement) => wait_served(connection, agreement, submitted)?,
            None => {
                let record = connection.job_by_id(submitted.job)?;
                wait::wait_all(connection, output, &record, None)?
            }
        };

        note_reuse(output, &ended);
        let missing = self.get_results(connection, output, &ended, self.follow)?;
        wait_for_transfers(connection, output, &[imports, puts].concat())?;
        wait::summarize(connection, output, &ended, self.get.as_deref());
        Ok(wait::report_ended(output, &[ended], false)?.max(missing))
    }

    /// Refuses options that do not suit these jobs.
    pub fn check_jobs(&self, graph: &GraphDraft) -> Result<(), Failure> {
        if self.put.is_some() && self.getting.merge && graph.jobs.len() > 1 {
            return Err(
                Failure::usage("--put cannot merge the results of several jobs")
                    .hint("Remove --merge"),
            );
        }
        Ok(())
    }

    /// Obeys `--put`.
    pub fn submit_puts(
        &self,
        connection: &mut Connection,
        output: &Output,
        submitted: Submitted,
        jobs: &[JobDraft],
    ) -> Result<Vec<Submitted>, Failure> {
        let Some(url) = &self.put else {
            return Ok(Vec::new());
        };
        let puts = transfer::put(connection, submitted, jobs, url, self.getting.merge);
        let puts = puts.map_err(|failure| {
            failure.at(&format!("job {} runs without --put", submitted.number))
        })?;
        let numbers: Vec<String> = puts.iter().map(|put| put.number.to_string()).collect();
        output.note(&format!(
            "zg: job {} writes the results to {url}",
            numbers.join(",")
        ));
        Ok(puts)
    }

    /// Obeys `--get`, unless no chunk has left anything to get. Returns the exit code.
    pub fn get_results(
        &self,
        connection: &mut Connection,
        output: &Output,
        ended: &JobRecord,
        is_after_output: bool,
    ) -> CommandResult {
        match self
            .get
            .as_ref()
            .filter(|_| ended.counts.finished > 0 || ended.counts.total() == 1)
        {
            Some(directory) => get::get_all(
                connection,
                output,
                ended.number,
                directory,
                GetOptions {
                    is_after_output,
                    ..self.getting
                },
            ),
            None => Ok(0),
        }
    }
}

/// Prints the number of a new job, or of a graph with `num_jobs` jobs.
fn print_submitted(output: &Output, submitted: &Submitted, num_jobs: usize) {
    let job = json!({ "id": submitted.job.to_string(), "number": submitted.number });
    output.value("job", job, || match output.is_quiet() {
        true => submitted.number.to_string(),
        false if num_jobs > 1 => format!(
            "graph {} with {num_jobs} jobs ({})",
            submitted.number, submitted.job
        ),
        false => format!("job {} ({})", submitted.number, submitted.job),
    });
}
