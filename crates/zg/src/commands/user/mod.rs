//! `zg user`: the accounts of a cluster.

pub mod add;
mod list;
mod quota;
mod remove;
mod set_operator;
mod set_unix_user;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum UserCommand {
    Add(add::AddCommand),
    List(list::ListCommand),
    Quota(quota::QuotaCommand),
    SetOperator(set_operator::SetOperatorCommand),
    SetUnixUser(set_unix_user::SetUnixUserCommand),
    Remove(remove::RemoveCommand),
}

impl UserCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Add(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Quota(command) => command.execute(context),
            Self::SetOperator(command) => command.execute(context),
            Self::SetUnixUser(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
        }
    }
}
