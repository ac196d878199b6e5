//! `zg node undrain`.

use clap::Args;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use crate::ui::nodes::select_node;

/// Return a drained node to service
#[derive(Args)]
pub struct UndrainCommand {
    /// Name of the node, or the beginning of its ID
    node: String,
}

impl UndrainCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = &self.node;

        let mut connection = context.connect()?;
        let node = select_node(&mut connection, name)?;
        connection
            .drain_node(node.node, false)
            .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
        let value = json!({"id": node.node.to_string(), "name": node.name, "state": "up"});
        context.output.value("node", value, || {
            format!("{} is back in service\n", node.full_name())
        });
        Ok(0)
    }
}
