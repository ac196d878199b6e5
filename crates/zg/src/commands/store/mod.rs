//! `zg store`: the endpoint and credentials for a URL prefix.

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

mod add;
mod list;
mod remove;

#[derive(Subcommand)]
pub enum StoreCommand {
    Add(add::AddCommand),
    List(list::ListCommand),
    Remove(remove::RemoveCommand),
}

impl StoreCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Add(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
        }
    }
}
