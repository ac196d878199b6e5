//! `zg project list`.

use clap::Args;
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use wire::query::ListProjects;

use super::info::project_json;
use crate::ui::ids;

/// List all projects
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let rows: Vec<Value> = connection
            .list(ListProjects::default())?
            .iter()
            .map(project_json)
            .collect();
        output.value("projects", rows.clone().into(), || {
            ids::or_json_table(output, &["name", "owner", "members"], &rows)
        });
        Ok(0)
    }
}
