//! `zg chunk`: the state, result and output files of each chunk.

mod info;
mod list;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum ChunkCommand {
    List(list::ListCommand),
    Info(info::InfoCommand),
}

impl ChunkCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::List(command) => command.execute(context),
            Self::Info(command) => command.execute(context),
        }
    }
}
