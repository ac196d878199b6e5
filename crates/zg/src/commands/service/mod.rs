//! `zg service`: a container with an open port, as a reservation that this command writes and
//! signs.

mod extend;
mod list;
mod remove;
mod run;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum ServiceCommand {
    Run(Box<run::RunCommand>),
    List(list::ListCommand),
    Extend(extend::ExtendCommand),
    #[command(visible_alias = "stop")]
    Remove(remove::RemoveCommand),
}

impl ServiceCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Run(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Extend(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
        }
    }
}
