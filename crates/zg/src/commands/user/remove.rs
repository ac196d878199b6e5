//! `zg user remove`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::AccountId;

/// Remove an account, revoke its keys and cancel its jobs
///
/// Its results and files are kept until they expire. The name cannot be reused.
#[derive(Args)]
pub struct RemoveCommand {
    name: AccountId,
    /// Transfer the files, results and money to this account
    #[arg(long, value_name = "ACCOUNT")]
    to: Option<AccountId>,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let Self { name, to } = self;

        let changed = connection.remove_account(name, to)?;
        context.output.value("removed", changed.into(), || {
            format!("{name} no longer has access\n")
        });
        Ok(0)
    }
}
