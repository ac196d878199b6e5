//! `zg task result cancel`.

use clap::Args;
use client::ledger::task::TaskStop;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use crate::ui::json_text;

/// Cancel the waiting executions of a result
#[derive(Args)]
pub struct CancelCommand {
    /// Number of the result
    result: String,
    /// Cancel only this execution
    detail: Option<String>,
}

impl CancelCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        stop(
            context,
            &self.result,
            self.detail.as_deref(),
            TaskStop::Cancel,
        )?;
        Ok(0)
    }
}

pub fn stop(
    context: &Context,
    result: &str,
    detail: Option<&str>,
    how: TaskStop,
) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    let stopped = match detail {
        Some(detail) => connection.stop_detail(result, detail, how)?,
        None => connection.stop_result(result, how)?,
    };
    let value = json!(stopped);
    context
        .output
        .value("result", value.clone(), || json_text::lines(&value));
    Ok(())
}
