//! `zg key`: manage the keys with which a user's machines connect.

mod add;
mod list;
mod recover;
pub mod remove;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum KeyCommand {
    Add(add::AddCommand),
    List(list::ListCommand),
    #[command(visible_alias = "revoke")]
    Remove(remove::RemoveCommand),
    Recover(recover::RecoverCommand),
}

impl KeyCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Add(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
            Self::Recover(command) => command.execute(context),
        }
    }
}
