//! `zg file`: store, read, keep and delete files.

mod cat;
mod fsck;
mod get;
mod info;
mod list;
mod pin;
mod put;
mod record;
mod remove;
mod unpin;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum FileCommand {
    Put(put::PutCommand),
    Get(get::GetCommand),
    Cat(cat::CatCommand),
    #[command(visible_alias = "stat")]
    Info(info::InfoCommand),
    List(list::ListCommand),
    Pin(pin::PinCommand),
    Unpin(unpin::UnpinCommand),
    Remove(remove::RemoveCommand),
    Fsck(fsck::FsckCommand),
}

impl FileCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Put(command) => command.execute(context),
            Self::Get(command) => command.execute(context),
            Self::Cat(command) => command.execute(context),
            Self::Info(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Pin(command) => command.execute(context),
            Self::Unpin(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
            Self::Fsck(command) => command.execute(context),
        }
    }
}
