//! `zg cluster`: selects a cluster, sets its resource pools, and creates the files for processes
//! that are started individually.

mod init;
pub mod known;
mod list;
mod r#move;
mod pool;
mod resume_deletion;
mod upgrade;
mod r#use;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum ClusterCommand {
    List(list::ListCommand),
    Use(r#use::UseCommand),
    Init(init::InitCommand),
    Pool(pool::PoolCommand),
    Move(r#move::MoveCommand),
    ResumeDeletion(resume_deletion::ResumeDeletionCommand),
    Upgrade(upgrade::UpgradeCommand),
}

impl ClusterCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::List(command) => command.execute(context),
            Self::Use(command) => command.execute(context),
            Self::Init(command) => command.execute(context),
            Self::Pool(command) => command.execute(context),
            Self::Move(command) => command.execute(context),
            Self::ResumeDeletion(command) => command.execute(context),
            Self::Upgrade(command) => command.execute(context),
        }
    }
}
