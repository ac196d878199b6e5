//! `zg project remove`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::usage::ProjectStep;

/// Remove a project; its usage records are kept, and its name cannot be reused
#[derive(Args)]
pub struct RemoveCommand {
    /// Name of the project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let name = connection.full_project_name(self.name)?;

        connection.change_project(name, ProjectStep::Remove)?;
        context
            .output
            .value("project", name.to_string().into(), || {
                format!("project {name} was removed")
            });
        Ok(0)
    }
}
