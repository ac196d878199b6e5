//! `zg token`: access tokens for a shared gateway.

mod add;
mod list;
mod remove;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum TokenCommand {
    #[command(visible_alias = "new")]
    Add(add::AddCommand),
    List(list::ListCommand),
    #[command(visible_alias = "revoke")]
    Remove(remove::RemoveCommand),
}

impl TokenCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Add(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
        }
    }
}
