//! `zg node undrain`.

use clap::Args;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::Role;

use crate::ui::nodes::select_node;

/// Return a machine's worker, or another drained node, to service
#[derive(Args)]
pub struct UndrainCommand {
    /// Name of the machine, or the beginning of a node's ID
    node: String,
}

impl UndrainCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = &self.node;

        let mut connection = context.connect()?;
        let node = select_node(&mut connection, name, Role::Worker)?;
        connection
            .drain_node(node.node, false)
            .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
        let value = json!({"id": node.node.to_string(), "name": node.name, "state": "up"});
        context.output.value("node", value, || {
            format!("{} {} is back in service\n", node.role, node.full_name())
        });
        Ok(0)
    }
}
