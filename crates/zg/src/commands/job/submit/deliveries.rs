//! Where the results of a submission go: `--get`, or the `get` of the jobs in a file.

use client::report::Failure;
use client::{Connection, Submitted};
use job::is_url;
use submit::download::{check_target, submit_writes};
use submit::draft::{PreparedJobs, ResultTarget};
use submit::url::check_destination;
use terminal::context::CommandResult;
use terminal::output::Output;
use wire::JobId;
use wire::query::{FindJob, GetDefinition, GetOwnAccount, ListChunks, Paging, RequestFiles};
use wire::record::JobRecord;

use crate::commands::job::get::{GetOptions, GetReport, get_all};

pub struct Deliveries {
    /// Each target with its job, or `None` for the whole submission.
    targets: Vec<(Option<JobId>, ResultTarget)>,
    is_forced: bool,
}

impl Deliveries {
    /// Checks and collects the targets. `given` is the target from the command line, which
    /// overrides the targets of the individual jobs.
    pub fn check(
        connection: &mut Connection,
        output: &Output,
        prepared: &PreparedJobs,
        given: Option<ResultTarget>,
        is_forced: bool,
    ) -> Result<Self, Failure> {
        let PreparedJobs { graph, gets, .. } = prepared;
        let is_of_all =
            |first: &&ResultTarget| (0..graph.jobs.len()).all(|at| gets.get(&at) == Some(first));
        if let Some(target) = given.or_else(|| gets.get(&0).filter(is_of_all).cloned()) {
            check_target(connection, output, &graph.jobs, &target)?;
            let targets = vec![(None, target)];
            return Ok(Self { targets, is_forced });
        }

        let mut targets = Vec::new();
        for (position, target) in gets {
            let is_around = |(at, other): &(&usize, &ResultTarget)| {
                *at != position && target.to.as_path().starts_with(other.to.as_path())
            };
            if let Some((_, other)) = gets.iter().find(is_around) {
                let message = format!("the results of two jobs would both be in {}", other.to);
                return Err(Failure::usage(message).hint(
                    "Give each job its own `get` directory, or set one for the whole graph",
                ));
            }

            check_target(
                connection,
                output,
                &graph.jobs[*position..=*position],
                target,
            )?;
            targets.push((Some(graph.jobs[*position].job), target.clone()));
        }
        Ok(Self { targets, is_forced })
    }

    /// True if this machine has to wait for results.
    pub fn has_directories(&self) -> bool {
        self.targets.iter().any(|(_, it)| !is_url(&it.to.0))
    }

    /// Sends the queries that `get` makes for the first chunk of a job, so that they share a round trip.
    pub fn send_ahead(&self, connection: &mut Connection, submitted: Submitted) {
        if !self.has_directories() {
            return;
        }
        let job = submitted.job;

        connection.send_ahead(FindJob {
            word: submitted.number.to_string(),
            is_for_change: false,
        });
        connection.send_ahead(ListChunks {
            job,
            page: Paging::new(0, 1),
        });
        connection.send_ahead(GetDefinition { job });
        connection.send_ahead(RequestFiles {
            job,
            known: 0,
            paths: Vec::new(),
        });
        // The download checks the owner at its start and at its end.
        connection.send_ahead(GetOwnAccount);
        connection.send_ahead(GetOwnAccount);
    }

    /// Submits the transfers to the URLs.
    pub fn submit_writes(
        &self,
        connection: &mut Connection,
        output: &Output,
        submitted: Submitted,
    ) -> Result<Vec<Submitted>, Failure> {
        let mut transfers = Vec::new();
        for (job, target) in self.targets.iter().filter(|(_, it)| is_url(&it.to.0)) {
            let url = check_destination(&target.to)?;
            let found = connection.job_by_id(job.unwrap_or(submitted.job))?;

            let writes = submit_writes(connection, output, &found, url, target.is_merged, true);
            let what = format!(
                "job {} runs, but nothing writes its results to {url}",
                found.number
            );
            transfers.extend(writes.map_err(|failure| failure.at(&what))?);
        }
        Ok(transfers)
    }

    /// Downloads the results into the directories, unless no chunk has produced any. Returns the
    /// exit code.
    pub fn get(
        &self,
        connection: &mut Connection,
        output: &Output,
        ended: &JobRecord,
        report: GetReport,
    ) -> CommandResult {
        let mut exit = 0;
        for (job, target) in self.targets.iter().filter(|(_, it)| !is_url(&it.to.0)) {
            let job = match job {
                Some(job) => &connection.job_by_id(*job)?,
                None => ended,
            };
            let options = GetOptions {
                merge: target.is_merged,
                force: self.is_forced,
                report,
            };

            if job.counts.finished > 0 || job.counts.total() == 1 {
                exit = exit.max(get_all(
                    connection,
                    output,
                    job.number,
                    target.to.as_path(),
                    options,
                )?);
            }
        }
        Ok(exit)
    }
}
