//! `zg task result details`.

use clap::Args;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use super::list::PAGE_LENGTH;
use crate::ui::json_text;

/// List the executions of a result
#[derive(Args)]
pub struct DetailsCommand {
    /// Number of the result
    result: String,
}

impl DetailsCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let result = &self.result;

        let mut connection = context.connect()?;
        let mut rows = Vec::new();
        let mut after = Some(0);
        while let Some(from) = after {
            let (page, next) = connection.details(result, from, PAGE_LENGTH)?;
            rows.extend(page.iter().map(|row| json!(row)));
            after = next;
        }
        let columns = [
            "detail_id",
            "status",
            "exit_code",
            "attempt",
            "start",
            "duration",
            "worker",
            "output_digest",
            "error",
        ];
        context.output.value("details", rows.clone().into(), || {
            json_text::table(&context.output, &columns, &rows)
        });
        Ok(0)
    }
}
