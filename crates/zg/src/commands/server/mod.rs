//! `zg server`: creates a cluster, or restarts its server.

pub mod init;
pub mod run;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum ServerCommand {
    Init(init::InitCommand),
    Run(run::RunCommand),
}

impl ServerCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Init(command) => command.execute(context),
            Self::Run(command) => command.execute(),
        }
    }
}
