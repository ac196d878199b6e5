//! `--wait`, `--follow` and `--get`: what a verb does after it has made a job or a graph.

use std::path::PathBuf;

use clap::Args;
use client::{Connection, GraphDraft, JobDraft, ReadError, Submitted};
use serde_json::json;
use wire::record::JobRecord;

use super::context::CommandResult;
use super::failure::Failure;
use super::output::Output;
use super::printer::Printer;
use super::{ledger, results, wait};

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
    /// Print the number of the chunk before each line of its output
    #[arg(long)]
    pub label: bool,
    /// Wait like --wait, then copy the job's result files to this directory
    #[arg(long, value_name = "DIR")]
    pub get: Option<PathBuf>,
}

/// Each job of a submission with its number.
pub fn numbered(submitted: Submitted, jobs: Vec<JobDraft>) -> Vec<(Submitted, JobDraft)> {
    // A graph has a number of its own.
    let first = submitted.number + u64::from(jobs.len() > 1);
    (first..).zip(jobs).map(|(number, draft)| (Submitted { job: draft.job, number, ..submitted }, draft)).collect()
}

impl Attendance {
    /// Refuses `--label` if no output is printed.
    pub fn check(&self) -> Result<(), Failure> {
        match self.label && !self.follow {
            true => Err(Failure::usage("--label needs --follow")),
            false => Ok(()),
        }
    }

    /// Submits a job or a graph, and attends it.
    pub fn submit(&self, connection: &mut Connection, output: &Output, graph: GraphDraft) -> CommandResult {
        let submitted = connection.submit_graph(&graph)?;
        self.attend(connection, output, submitted, graph.jobs, None)
    }

    /// Prints the number of a new job or graph, and waits for it if that is asked for. With an `agreement`, the wait
    /// ends if the agreement does.
    pub fn attend(
        &self,
        connection: &mut Connection,
        output: &Output,
        submitted: Submitted,
        jobs: Vec<JobDraft>,
        agreement: Option<&str>,
    ) -> CommandResult {
        print_submitted(output, &submitted, jobs.len());
        if !self.wait && !self.follow && self.get.is_none() {
            return Ok(0);
        }
        wait::survive_restarts(connection, output, submitted.number);
        for (job, draft) in numbered(submitted, jobs).into_iter().filter(|_| self.follow) {
            let mut printer = Printer::new(connection, job, draft, output, self.label)?;
            let mut served = Ok(());
            let printed = printer.print_while(|connection| {
                served = agreement.map_or(Ok(()), |agreement| ledger::check_served(connection, agreement, job));
                served.is_ok()
            });
            printed.map_err(|error| match error {
                ReadError::Client(error) => wait::wait_failure(error, job.number),
                ReadError::Output(_) => error.into(),
            })?;
            served?;
        }
        let ended = match agreement {
            Some(agreement) => ledger::wait_served(connection, agreement, submitted)?,
            None => {
                let record = connection.job_by_id(submitted.job)?;
                wait::wait_all(connection, output, &record, None)?
            }
        };
        let missing = self.get_results(connection, output, &ended)?;
        Ok(wait::report_ended(output, &[ended], false)?.max(missing))
    }

    /// Obeys `--get`, unless no chunk has left anything to get. Returns the exit code.
    pub fn get_results(&self, connection: &mut Connection, output: &Output, ended: &JobRecord) -> CommandResult {
        match self.get.as_ref().filter(|_| ended.counts.finished > 0 || ended.counts.total() == 1) {
            Some(directory) => results::get_all(connection, output, ended.number, directory),
            None => Ok(0),
        }
    }
}

/// Prints the number of a new job, or of a graph with `num_jobs` jobs.
fn print_submitted(output: &Output, submitted: &Submitted, num_jobs: usize) {
    let job = json!({ "id": submitted.job.to_string(), "number": submitted.number });
    output.value("job", job, || match output.is_quiet() {
        true => submitted.number.to_string(),
        false if num_jobs > 1 => format!("graph {} with {num_jobs} jobs ({})", submitted.number, submitted.job),
        false => format!("job {} ({})", submitted.number, submitted.job),
    });
}
