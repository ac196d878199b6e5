//! `zg token remove`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::ClientKey;

use crate::commands::key::remove::{parse_key, revoke};

/// Revoke an access token
#[derive(Args)]
pub struct RemoveCommand {
    /// Key of the token, as shown by `zg token list`
    #[arg(allow_hyphen_values = true, value_parser = parse_key)]
    key: ClientKey,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        revoke(connection, output, "token", self.key, false)
    }
}
