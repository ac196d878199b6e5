//! `zg store remove`.

use clap::Args;
use client::report::Failure;
use job::store::secret_name;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::ErrorCode;

/// Remove a store; transfers that need it can no longer start
#[derive(Args)]
pub struct RemoveCommand {
    /// Prefix of the store
    prefix: String,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let prefix = self.prefix.trim_end_matches('/');
        if !context.connect()?.remove_secret(&secret_name(prefix))? {
            let failure = Failure::new(ErrorCode::NotFound, format!("you have no store {prefix}"));
            return Err(failure.hint("See: zg store list"));
        }

        let store = json!({ "prefix": prefix });
        context
            .output
            .value("store", store, || format!("removed the store {prefix}"));
        Ok(0)
    }
}
