//! `zg budget`: usage budgets of accounts and projects.

pub mod list;
mod remove;
mod set;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum BudgetCommand {
    Set(set::SetCommand),
    Remove(remove::RemoveCommand),
    List(list::ListCommand),
}

impl BudgetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Set(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
            Self::List(command) => command.execute(context),
        }
    }
}
