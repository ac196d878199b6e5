//! `zg ledger`: show the state of the ledger, verify its history, and reach its contracts.

mod audit;
pub mod contracts;
mod info;
pub mod statement;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

use contracts::{BelowLedger, LedgerSubcommand};

#[derive(Subcommand)]
pub enum LedgerCommand {
    #[command(visible_alias = "show")]
    Info(info::InfoCommand),
    Statement(statement::StatementCommand),

    #[command(flatten)]
    Contracts(LedgerSubcommand<BelowLedger>),
    Audit(audit::AuditCommand),
}

impl LedgerCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Info(command) => command.execute(context),
            Self::Statement(command) => command.execute(context),
            Self::Contracts(command) => command.execute(context),
            Self::Audit(command) => command.execute(context),
        }
    }
}
