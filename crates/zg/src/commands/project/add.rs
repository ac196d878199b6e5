//! `zg project add`.

use clap::Args;
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::query::GetOwnAccount;
use wire::usage::ProjectStep;

use super::info::print_project;

/// Create a project; its members charge jobs to it with --project
#[derive(Args)]
pub struct AddCommand {
    /// Name of the project; unless you are an operator, other accounts refer to it as
    /// YOUR-ACCOUNT/NAME
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
    /// Other accounts that may charge jobs to the project
    #[arg(long = "member", value_name = "ACCOUNT", value_delimiter = ',')]
    members: Vec<AccountId>,
    /// Owner of the project; only operators can choose another account [default: your own]
    #[arg(long, value_name = "ACCOUNT")]
    owner: Option<AccountId>,
}

impl AddCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self {
            name,
            members,
            owner,
        } = self;

        let own = connection.ask(&GetOwnAccount)?;
        let owner = owner.unwrap_or(own.account);
        let name = if own.is_operator() || name.prefix().is_some() {
            name
        } else {
            let full_name = own.account.project(name);
            full_name.map_err(|error| Failure::usage(error.to_string()))?
        };

        connection.change_project(name, ProjectStep::Create(owner))?;
        for member in members {
            connection
                .change_project(name, ProjectStep::AddMember(member))
                .map_err(|error| {
                    let hint = format!(
                        "The project exists. Add its members: zg project add-member {name} NAME"
                    );
                    Failure::from(error).hint(hint)
                })?;
        }
        print_project(connection, output, name)
    }
}
