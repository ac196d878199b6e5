//! `zg user set-operator`.

use clap::{ArgAction, Args};
use terminal::context::{CommandResult, Context};
use wire::AccountId;

/// Grant or revoke operator rights
///
/// An operator manages nodes, accounts and quotas, and may see, cancel and rerun all jobs. The
/// account keeps its own jobs, secrets, quotas and Unix user.
#[derive(Args)]
pub struct SetOperatorCommand {
    /// Name of the account
    #[arg(value_parser = AccountId::from_display)]
    name: AccountId,
    /// Use false to revoke the rights
    #[arg(value_name = "true|false", default_value_t = true, action = ArgAction::Set)]
    #[arg(hide_possible_values = true)]
    is_operator: bool,
}

impl SetOperatorCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let Self { name, is_operator } = self;

        let changed = connection.set_operator(name, is_operator)?;
        context.output.value("changed", changed.into(), || {
            let rank = if is_operator { "an" } else { "not an" };
            format!("{name} is {rank} operator\n")
        });
        Ok(0)
    }
}
