//! `zg task result`: the results of tasks. A result is one run of a task, and a detail is one of
//! its executions.

mod cancel;
mod details;
mod info;
mod kill;
mod list;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum ResultCommand {
    List(list::ListCommand),
    Info(info::InfoCommand),
    Details(details::DetailsCommand),
    Cancel(cancel::CancelCommand),
    Kill(kill::KillCommand),
}

impl ResultCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::List(command) => command.execute(context),
            Self::Info(command) => command.execute(context),
            Self::Details(command) => command.execute(context),
            Self::Cancel(command) => command.execute(context),
            Self::Kill(command) => command.execute(context),
        }
    }
}
