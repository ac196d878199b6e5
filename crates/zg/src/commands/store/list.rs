//! `zg store list`.

use clap::Args;
use serde_json::{Value, json};
use submit::url::stores;
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;

use crate::ui::ids;

/// List the prefixes of your stores
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut values = Vec::new();
        let mut rows = Vec::new();
        for (prefix, added_at) in stores(&mut context.connect()?)? {
            values.push(json!({ "prefix": prefix, "added_at": added_at.rfc3339() }));
            rows.push(vec![prefix, local_time(added_at)]);
        }

        let output = &context.output;
        output.value("stores", Value::from(values), || {
            ids::or_table(output, &["PREFIX", "ADDED"], &rows)
        });
        Ok(0)
    }
}
