//! `zg task result info`.

use clap::Args;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use crate::ui::json_text;

/// Show a result
#[derive(Args)]
pub struct InfoCommand {
    /// Number of the result
    result: String,
}

impl InfoCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self { result } = self;

        let value = json!(context.connect()?.result(&result)?);
        context
            .output
            .value("result", value.clone(), || json_text::lines(&value));
        Ok(0)
    }
}
