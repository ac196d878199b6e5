//! `zg task`. Its verbs are actions of the ledger, and come from the table in `ledger/contracts`.

mod result;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

use super::ledger::contracts::{BelowTask, LedgerSubcommand};

#[derive(Subcommand)]
pub enum TaskCommand {
    #[command(flatten)]
    Ledger(LedgerSubcommand<BelowTask>),
    /// Show and stop the runs of tasks
    ///
    /// Each run of a task creates a result, which consists of one or more executions.
    #[command(subcommand)]
    Result(result::ResultCommand),
}

impl TaskCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Ledger(command) => command.execute(context),
            Self::Result(command) => command.execute(context),
        }
    }
}
