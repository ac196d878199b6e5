//! `zg secret`: values that jobs receive as environment variables, and that no listing shows.

mod list;
mod remove;
mod set;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum SecretCommand {
    Set(set::SetCommand),
    List(list::ListCommand),
    Remove(remove::RemoveCommand),
}

impl SecretCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Set(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
        }
    }
}
