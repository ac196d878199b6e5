//! `zg job list`.

use clap::Args;
use client::report::Failure;
use client::{ClientError, Connection, json};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use wire::JobState;
use wire::query::{ListJobs, Paging};
use wire::record::JobRecord;

use crate::ui::ids;
use crate::ui::jobs::{LIST_EXPENDABLE, LIST_HEADERS, list_row};

/// Number of ended jobs that the table shows by default.
const RECENT_MAX: usize = 10;

/// List jobs
///
/// Without --all or --filter, the table shows the unfinished jobs and the ten latest of the others,
/// and --quiet and --json print only the unfinished jobs. SIZE counts a job's stored inputs and
/// results, including those that it shares with other jobs.
#[derive(Args)]
pub struct ListCommand {
    /// Include all jobs that have ended
    #[arg(short, long)]
    all: bool,
    /// List only jobs in these states, e.g. failed,canceled; includes jobs that have ended
    #[arg(long, value_name = "STATES", value_delimiter = ',', value_parser = parse_state)]
    filter: Vec<JobState>,
    /// Include the jobs of other users
    #[arg(long)]
    all_users: bool,
}

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self {
            all,
            filter,
            all_users,
        } = self;

        let mut jobs = connection.jobs_of(all || !filter.is_empty(), all_users)?;
        if !filter.is_empty() {
            jobs.retain(|job| filter.contains(&job.state));
        }
        let adds_recent = !all && filter.is_empty() && !output.is_json() && !output.is_quiet();
        let has_older = adds_recent && add_recent(connection, &mut jobs, all_users)?;
        if jobs.is_empty() && adds_recent {
            output.note("there are no jobs");
            return Ok(0);
        }

        // Building the JSON of many jobs takes longer than all the rest.
        let value = if output.is_json() {
            jobs.iter().map(json::job).collect()
        } else {
            Value::Null
        };
        output.value("jobs", value, || {
            let now = connection.clock().wall();
            // One line for each graph. `zg job info` shows its jobs.
            let numbers: std::collections::BTreeSet<u64> =
                jobs.iter().map(|job| job.number).collect();
            let is_listed =
                |job: &&JobRecord| job.graph.is_none_or(|graph| !numbers.contains(&graph));
            let jobs: Vec<&JobRecord> = jobs.iter().filter(is_listed).collect();
            if output.is_quiet() {
                return ids::lines(jobs.iter().map(|job| job.number));
            }

            let mut rows: Vec<Vec<String>> = jobs.iter().map(|job| list_row(job, now)).collect();
            let mut headers = LIST_HEADERS.to_vec();
            if all_users {
                headers.insert(1, "OWNER");
                rows.iter_mut()
                    .zip(&jobs)
                    .for_each(|(row, job)| row.insert(1, json::owner(job).unwrap_or_default()));
            }
            output.table_with_expendable(&headers, &rows, LIST_EXPENDABLE)
        });
        if has_older {
            output.note("For older jobs: zg job list --all");
        }
        Ok(0)
    }
}

/// Adds the latest ended jobs and graphs to the unfinished ones. Returns true if there are more.
fn add_recent(
    connection: &mut Connection,
    jobs: &mut Vec<JobRecord>,
    of_all_users: bool,
) -> Result<bool, ClientError> {
    let mut query = ListJobs {
        with_ended: true,
        of_all_users,
        is_newest_first: true,
        page: Paging {
            start: None,
            limit: Some(100),
        },
    };

    let mut recent = Vec::new();
    while recent.len() <= RECENT_MAX {
        let page = connection.ask(&query)?;
        let ended = page.items.into_iter().filter(|job| job.state.is_terminal());
        recent.extend(ended.filter(|job| job.graph.is_none()));
        if page.next.is_none() {
            break;
        }
        query.page.start = page.next;
    }

    let has_older = recent.len() > RECENT_MAX;
    recent.truncate(RECENT_MAX);
    jobs.extend(recent);
    jobs.sort_by_key(|job| job.number);
    jobs.dedup_by_key(|job| job.number);
    Ok(has_older)
}

fn parse_state(word: &str) -> Result<JobState, Failure> {
    let words = || {
        JobState::ALL
            .iter()
            .map(|state| state.word())
            .collect::<Vec<_>>()
            .join(", ")
    };
    JobState::from_word(word).ok_or_else(|| Failure::usage(format!("expected one of {}", words())))
}
