//! `zg secret remove`.

use clap::Args;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::ErrorCode;

/// Remove a secret; chunks that need it can no longer start
#[derive(Args)]
pub struct RemoveCommand {
    /// Name of the secret
    name: String,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { name } = self;

        if !connection.remove_secret(&name)? {
            let failure = Failure::new(ErrorCode::NotFound, format!("you have no secret {name}"));
            return Err(failure.hint("See: zg secret list"));
        }
        output.value("secret", json!({ "name": name }), || {
            format!("removed the secret {name}")
        });
        Ok(0)
    }
}
