//! `zg job remove`.

use clap::Args;
use client::JobSelector;
use client::report::{Failure, listed};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::prompt::{confirm, open_terminal};
use wire::ErrorCode;

use super::change::to_change;
use crate::ui::jobs::{Jobs, one_or_all};

/// Delete ended jobs and their files
///
/// Inputs and results that no other job uses are deleted within about a minute, also from the caches
/// of workers. At a terminal, `all` and ranges are confirmed first.
#[derive(Args)]
pub struct RemoveCommand {
    #[command(flatten)]
    jobs: Jobs,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &to_change(connection, &self.jobs.job)?;

        let mut jobs = connection.select_parts(selector, true)?;
        // `all` means all ended jobs. A job that was named and has not ended is an error.
        if matches!(selector, JobSelector::All) {
            jobs.retain(|job| job.state.is_terminal());
        }
        if let Some(live) = jobs.iter().find(|job| !job.state.is_terminal()) {
            let message = format!("job {} has not ended; no job was removed", live.number);
            let hint = if live.state == wire::JobState::Stopping {
                format!(
                    "It is stopping. Wait until it has ended: zg job wait {}",
                    live.number
                )
            } else {
                format!("Cancel it first: zg job cancel {}", live.number)
            };
            return Err(Failure::new(ErrorCode::InvalidRequest, message)
                .exit(1)
                .hint(hint));
        }

        if self.jobs.job.iter().any(is_range) && !jobs.is_empty() && open_terminal().is_some() {
            let numbers = listed(jobs.iter().map(|job| job.number.to_string()));
            if !confirm(&format!(
                "This deletes the jobs {numbers}, with their results. Continue?"
            )) {
                return Err(Failure::usage("no job was removed").exit(1));
            }
        }

        for job in &jobs {
            connection.forget_job(job.job)?;
        }

        let values = jobs
            .iter()
            .map(|job| json!({ "id": job.job.to_string(), "number": job.number }))
            .collect();
        let (key, value) = one_or_all(selector, values);
        output.value(key, value, || {
            jobs.iter()
                .map(|job| format!("job {} removed\n", job.number))
                .collect()
        });
        Ok(0)
    }
}

/// True for an argument that selects jobs without naming each.
fn is_range(word: &JobSelector) -> bool {
    match word {
        JobSelector::All => true,
        JobSelector::Numbers(numbers) => numbers.count() > numbers.parts.len() as u64,
        JobSelector::One(_) | JobSelector::Several(_) => false,
    }
}
