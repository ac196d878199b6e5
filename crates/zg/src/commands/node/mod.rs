//! `zg node`: list, drain, add and remove the machines of a cluster and their nodes.

mod drain;
mod info;
mod list;
mod remove;
mod remove_master;
mod restart;
mod undrain;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

use super::ledger::contracts::{BelowNode, LedgerSubcommand};

#[derive(Subcommand)]
pub enum NodeCommand {
    List(list::ListCommand),
    Info(info::InfoCommand),
    Drain(drain::DrainCommand),
    Undrain(undrain::UndrainCommand),
    Restart(restart::RestartCommand),
    #[command(visible_alias = "forget")]
    Remove(remove::RemoveCommand),
    RemoveMaster(remove_master::RemoveMasterCommand),

    #[command(flatten)]
    Selling(LedgerSubcommand<BelowNode>),
}

impl NodeCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::List(command) => command.execute(context),
            Self::Info(command) => command.execute(context),
            Self::Drain(command) => command.execute(context),
            Self::Undrain(command) => command.execute(context),
            Self::Restart(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
            Self::RemoveMaster(command) => command.execute(context),
            Self::Selling(command) => command.execute(context),
        }
    }
}
