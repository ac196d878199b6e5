//! `--wait`, `--follow` and `--get`: the steps that follow the submission of a job or a graph.

use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use client::request::{COMMON, JobRequest};
use client::{Connection, GraphDraft, JobDraft, LoadedTable, Streams, Submitted};
use job::is_url;
use serde_json::json;
use submit::draft::{PreparedJobs, ResultTarget};
use submit::resume::record_output;
use submit::url;
use terminal::context::CommandResult;
use terminal::job::survive_outages;
use terminal::output::{Output, eprint};

use super::agreement::{check_served, wait_served};
use super::deliveries::Deliveries;
use crate::commands::job::get::{GetOptions, GetReport};
use crate::ui::file_requests::{self, WithoutTerminal};
use crate::ui::printer::{PrintOptions, Printer};
use crate::ui::wait::{self, note_reuse, wait_for_transfers};

pub const HEADING: &str = "Waiting and results";

#[derive(Args, Default)]
#[command(next_help_heading = HEADING)]
pub struct Attendance {
    /// Wait until the job has ended; fail if a chunk failed
    #[arg(long)]
    pub wait: bool,
    /// Wait like --wait, and print the output of the chunks
    #[arg(short, long)]
    pub follow: bool,
    #[command(flatten)]
    pub printing: PrintOptions,
    /// Wait, then copy the result files to DIR, or a URL
    ///
    /// Each chunk of an array gets its own directory, such as lr=0.1/seed=3. To choose other names,
    /// end DIR with columns, as in 'out/{sample}'.
    ///
    /// A URL is s3://BUCKET/PREFIX or hdfs://HOST:PORT/PATH. Access to it is tested before the job
    /// is submitted, and zg submit does not wait for the job. The files of each chunk are written
    /// as soon as the chunk has finished, and _zg_manifest is written last.
    #[arg(long, value_name = "DIR", help_heading = COMMON)]
    pub get: Option<PathBuf>,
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
        if let Some(target) = self.target().filter(|it| is_url(&it.to.0)) {
            url::check_destination(&target.to)?;
        }

        let prints = prints || self.follow;
        let gets = self.get.is_some();
        let needs = [
            (self.printing.label && !prints, "--label needs --follow"),
            (
                self.printing.keep_order && !prints,
                "--keep-order needs --follow",
            ),
            (self.getting.merge && !gets, "--merge needs --get DIR"),
            (self.getting.force && !gets, "--force needs --get DIR"),
        ];
        needs
            .into_iter()
            .find(|(is_broken, _)| *is_broken)
            .map_or(Ok(()), |(_, why)| Err(Failure::usage(why)))
    }

    fn target(&self) -> Option<ResultTarget> {
        Some(ResultTarget {
            to: self.get.as_ref()?.into(),
            is_merged: self.getting.merge,
        })
    }

    /// Sets the destination of the results in a request.
    pub fn add_target(&self, request: &mut JobRequest) {
        if let Some(ResultTarget { to, is_merged }) = self.target() {
            request.get = Some(to);
            request.merge = is_merged;
        }
    }

    /// Submits a job or a graph whose files are stored, and then calls `attend`.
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

        let prepared = PreparedJobs {
            graph,
            tables,
            ..PreparedJobs::default()
        };

        let deliveries = self.deliveries(connection, output, &prepared)?;
        let submitted = connection.submit_graph(&prepared.graph)?;
        self.attend(connection, output, submitted, prepared, &deliveries, None)
    }

    /// Prints the number of a new job or graph, and waits for it if that is asked for. With an
    /// `agreement`, the wait ends if the agreement does.
    pub fn attend(
        &self,
        connection: &mut Connection,
        output: &Output,
        submitted: Submitted,
        prepared: PreparedJobs,
        deliveries: &Deliveries,
        agreement: Option<&str>,
    ) -> CommandResult {
        let PreparedJobs {
            graph: GraphDraft { jobs, .. },
            tables,
            imports,
            ..
        } = prepared;
        let has_workspace = file_requests::start_for(connection.cluster(), output, &jobs);
        let puts = deliveries.submit_writes(connection, output, submitted)?;
        record_output(jobs[0].job);
        print_submitted(output, &submitted, jobs.len());
        if let Some(warning) = connection.budget_warning_for(submitted, &jobs) {
            eprint(&format!("{warning}\n"));
        }
        if !self.wait && !self.follow && !deliveries.has_directories() {
            return Ok(0);
        }

        if has_workspace {
            let ids = jobs.iter().map(|draft| draft.job).collect();
            file_requests::attend(connection.cluster(), ids, WithoutTerminal::Wait);
        }
        survive_outages(connection, output, submitted.number);
        let streams = Streams::new(connection.cluster());
        let options = self.printing.of_stages(jobs.len() > 1);
        let mut output_failure = None;
        for (job, draft, table) in numbered(submitted, jobs, tables)
            .into_iter()
            .filter(|_| self.follow)
        {
            let mut printer =
                Printer::new(connection, &streams, job, draft, table, output, options)?;
            let mut served = Ok(());
            printer.print_while(|connection| {
                served =
                    agreement.map_or(Ok(()), |agreement| check_served(connection, agreement, job));
                served.is_ok()
            })?;
            served?;
            output_failure = output_failure.or(printer.output_failure());
        }

        let ended = match agreement {
            Some(agreement) => wait_served(connection, agreement, submitted)?,
            None => {
                let record = connection.job_by_id(submitted.job)?;
                wait::wait_all(connection, output, &record, None)?
            }
        };

        note_reuse(connection, output, &ended)?;
        let report = if self.follow {
            GetReport::Note
        } else {
            GetReport::Output
        };
        let missing = deliveries.get(connection, output, &ended, report)?;
        wait_for_transfers(connection, output, &[imports, puts].concat())?;
        let fetched = self.get.as_deref().filter(|_| missing == 0);
        wait::summarize(connection, output, &ended, fetched);
        let exit = wait::report_ended(output, &[ended], false)?.max(missing);
        output_failure.map_or(Ok(exit), Err)
    }

    /// Returns the destinations of these jobs' results. Fails if a destination is unusable.
    pub fn deliveries(
        &self,
        connection: &mut Connection,
        output: &Output,
        prepared: &PreparedJobs,
    ) -> Result<Deliveries, Failure> {
        Deliveries::check(
            connection,
            output,
            prepared,
            self.target(),
            self.getting.force,
        )
    }
}

/// Prints the number of a new job, or of a graph with `num_jobs` jobs.
fn print_submitted(output: &Output, submitted: &Submitted, num_jobs: usize) {
    let job = json!({ "id": submitted.job.to_string(), "number": submitted.number });
    output.value("job", job, || match output.is_quiet() {
        true => submitted.number.to_string(),
        false if num_jobs > 1 => format!("graph {} with {num_jobs} jobs", submitted.number),
        false => format!("job {}", submitted.number),
    });
}
