//! `zg job list`.

use clap::Args;
use client::json;
use client::report::Failure;
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use wire::JobState;
use wire::record::JobRecord;

use crate::ui::ids;
use crate::ui::jobs::{LIST_EXPENDABLE, LIST_HEADERS, list_row};

/// List jobs
#[derive(Args)]
pub struct ListCommand {
    /// Include jobs that have ended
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
        let lists_unfinished = !all && filter.is_empty();
        if jobs.is_empty() && lists_unfinished {
            output.note("no job is waiting or running. See: zg job list --all");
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
            if output.is_quiet() || jobs.is_empty() && lists_unfinished {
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
        Ok(0)
    }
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
