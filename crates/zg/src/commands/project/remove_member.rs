//! `zg project remove-member`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::usage::ProjectStep;

use super::info::print_project;

/// Stop an account from charging new jobs to a project
#[derive(Args)]
pub struct RemoveMemberCommand {
    /// Name of the project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
    /// Name of the account
    account: AccountId,
}

impl RemoveMemberCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let name = connection.full_project_name(self.name)?;

        connection.change_project(name, ProjectStep::RemoveMember(self.account))?;
        print_project(connection, output, name)
    }
}
