//! `zg project add-member`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::usage::ProjectStep;

use super::info::print_project;

/// Let an account charge jobs to a project
#[derive(Args)]
pub struct AddMemberCommand {
    /// Name of the project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
    /// Name of the account
    account: AccountId,
}

impl AddMemberCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let name = connection.full_project_name(self.name)?;

        connection.change_project(name, ProjectStep::AddMember(self.account))?;
        print_project(connection, output, name)
    }
}
