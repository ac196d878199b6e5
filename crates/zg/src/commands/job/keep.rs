//! `zg job keep`.

use clap::Args;
use client::json;
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use wire::change::JobStep;

use super::change::to_change;
use crate::ui::jobs::{Jobs, one_or_all};

/// Keep jobs with their code and results until you remove them
///
/// Other jobs expire 30 days after their end, but not before you have downloaded their files. If one
/// job of a graph is kept, all are.
#[derive(Args)]
pub struct KeepCommand {
    #[command(flatten)]
    jobs: Jobs,
    /// Let these jobs expire again
    #[arg(long)]
    undo: bool,
}

impl KeepCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let selector = &to_change(connection, &self.jobs.job)?;

        let mut jobs = connection.select_parts(selector, true)?;
        for job in &mut jobs {
            connection.change_job(job.job, JobStep::SetKept(!self.undo))?;
            *job = connection.job_by_id(job.job)?;
        }

        let state = if self.undo {
            "is no longer kept"
        } else {
            "is kept"
        };
        let (key, value) = one_or_all(
            selector,
            jobs.iter().map(json::job).map(Value::from).collect(),
        );
        context.output.value(key, value, || {
            jobs.iter()
                .map(|job| format!("job {} {state}\n", job.number))
                .collect()
        });
        Ok(0)
    }
}
