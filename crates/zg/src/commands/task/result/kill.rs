//! `zg task result kill`.

use clap::Args;
use client::ledger::task::TaskStop;
use terminal::context::{CommandResult, Context};

use super::cancel::stop;

/// Cancel the waiting executions of a result and kill the running ones
#[derive(Args)]
pub struct KillCommand {
    /// Number of the result
    result: String,
    /// Kill only this execution
    detail: Option<String>,
}

impl KillCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        stop(
            context,
            &self.result,
            self.detail.as_deref(),
            TaskStop::Kill,
        )?;
        Ok(0)
    }
}
