//! `zg job wait`.

use clap::Args;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use client::{Connection, json};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::Duration;
use wire::record::JobRecord;

use crate::ui::file_requests::{self, WithoutTerminal};
use crate::ui::jobs::{Jobs, one_or_all};
use crate::ui::wait;

/// Wait for jobs and show their progress; fail if a chunk failed
#[derive(Args)]
pub struct WaitCommand {
    #[command(flatten)]
    jobs: Jobs,
    /// Stop waiting after this time, and exit with code 124
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms)]
    timeout: Option<u64>,
    /// Exit with 0 even if a chunk failed
    #[arg(long)]
    ignore_failures: bool,
}

impl WaitCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &self.jobs.selector();

        let deadline = self
            .timeout
            .map(|timeout| connection.clock().now() + Duration::from_millis(timeout));
        let jobs = connection.select_jobs(selector, false)?;
        serve_files_for(connection, output, &jobs)?;

        let mut ended = Vec::new();
        for job in jobs {
            let record = wait::wait_all(connection, output, &job, deadline)?;
            wait::summarize(connection, output, &record, None);
            ended.push(record);
        }
        if output.is_json() {
            let (key, value) = one_or_all(
                selector,
                ended.iter().map(json::job).map(Value::from).collect(),
            );
            output.value(key, value, String::new);
        }
        wait::report_ended(output, &ended, self.ignore_failures)
    }
}

/// Makes this computer serve the file requests of the given jobs, unless they have ended.
fn serve_files_for(
    connection: &mut Connection,
    output: &Output,
    jobs: &[JobRecord],
) -> Result<(), Failure> {
    let mut ids = Vec::new();
    for job in jobs.iter().filter(|job| !job.state.is_terminal()) {
        ids.extend(connection.jobs_in(job)?.iter().map(|part| part.job));
    }

    if !ids.is_empty() {
        file_requests::start_serving_files(connection.cluster(), output);
        file_requests::attend(connection.cluster(), ids, WithoutTerminal::Wait);
    }
    Ok(())
}
