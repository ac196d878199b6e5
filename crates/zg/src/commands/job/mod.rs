//! `zg job`. The most common subcommands are also available directly under `zg`.

pub mod cancel;
mod cat;
mod change;
pub mod explain;
pub mod get;
mod hold;
mod info;
mod keep;
pub mod list;
pub mod logs;
pub mod ls;
mod release;
mod remove;
mod requeue;
mod resubmit;
pub mod run;
mod set;
mod share;
pub mod shell;
pub mod submit;
pub mod table;
mod timeline;
pub mod wait;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum JobCommand {
    Run(Box<run::RunCommand>),
    Submit(Box<submit::SubmitCommand>),
    List(list::ListCommand),
    Info(info::InfoCommand),
    #[command(visible_alias = "progress")]
    Wait(wait::WaitCommand),
    Cancel(cancel::CancelCommand),
    Resubmit(resubmit::ResubmitCommand),
    Requeue(requeue::RequeueCommand),
    Hold(hold::HoldCommand),
    Release(release::ReleaseCommand),
    Keep(keep::KeepCommand),
    Set(set::SetCommand),
    Timeline(timeline::TimelineCommand),
    Table(table::TableCommand),
    Explain(explain::ExplainCommand),
    Share(share::ShareCommand),
    #[command(visible_alias = "forget")]
    Remove(remove::RemoveCommand),
    Ls(ls::LsCommand),
    Cat(cat::CatCommand),
    Get(get::GetCommand),
    Shell(shell::ShellCommand),
    Logs(logs::LogsCommand),
}

impl JobCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Run(command) => command.execute(context),
            Self::Submit(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Info(command) => command.execute(context),
            Self::Wait(command) => command.execute(context),
            Self::Cancel(command) => command.execute(context),
            Self::Resubmit(command) => command.execute(context),
            Self::Requeue(command) => command.execute(context),
            Self::Hold(command) => command.execute(context),
            Self::Release(command) => command.execute(context),
            Self::Keep(command) => command.execute(context),
            Self::Set(command) => command.execute(context),
            Self::Timeline(command) => command.execute(context),
            Self::Table(command) => command.execute(context),
            Self::Explain(command) => command.execute(context),
            Self::Share(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
            Self::Ls(command) => command.execute(context),
            Self::Cat(command) => command.execute(context),
            Self::Get(command) => command.execute(context),
            Self::Shell(command) => command.execute(context),
            Self::Logs(command) => command.execute(context),
        }
    }
}
