//! `zg project`: the projects to which jobs are charged, their funds, and the workers of other
//! accounts that they pay.

mod add;
mod add_member;
mod admit;
mod dismiss;
mod fund;
mod info;
mod list;
mod remove;
mod remove_member;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum ProjectCommand {
    Add(add::AddCommand),
    List(list::ListCommand),
    Info(info::InfoCommand),
    AddMember(add_member::AddMemberCommand),
    RemoveMember(remove_member::RemoveMemberCommand),
    Remove(remove::RemoveCommand),
    Fund(fund::FundCommand),
    Admit(admit::AdmitCommand),
    Dismiss(dismiss::DismissCommand),
}

impl ProjectCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Add(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Info(command) => command.execute(context),
            Self::AddMember(command) => command.execute(context),
            Self::RemoveMember(command) => command.execute(context),
            Self::Remove(command) => command.execute(context),
            Self::Fund(command) => command.execute(context),
            Self::Admit(command) => command.execute(context),
            Self::Dismiss(command) => command.execute(context),
        }
    }
}
