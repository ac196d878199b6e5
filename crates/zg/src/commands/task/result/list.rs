//! `zg task result list`.

use clap::Args;
use client::ledger::task::ResultFilter;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use crate::ui::ids;

/// Maximum number of rows in one request.
pub const PAGE_LENGTH: u32 = 1000;

/// List the results of all tasks
#[derive(Args)]
pub struct ListCommand {
    /// List only the results of this task
    #[arg(long, value_name = "TASK")]
    task: Option<u64>,
}

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self { task } = self;

        let mut connection = context.connect()?;
        let mut rows = Vec::new();
        let mut after = None;
        loop {
            let (page, next) = connection.results(
                ResultFilter { task, job: None },
                false,
                after.as_deref(),
                PAGE_LENGTH,
            )?;
            rows.extend(page.iter().map(|row| json!(row)));
            after = next;
            if after.is_none() {
                break;
            }
        }

        let columns = [
            "result_id",
            "task_id",
            "job",
            "status",
            "times",
            "start",
            "duration",
        ];
        context.output.value("results", rows.clone().into(), || {
            ids::or_json_table(&context.output, &columns, &rows)
        });
        Ok(0)
    }
}
