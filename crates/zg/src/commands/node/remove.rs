//! `zg node remove`.

use clap::Args;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use crate::ui::nodes::select_node;

/// Remove a node that will never come back
///
/// Its key is refused from now on. Files that a storage node had are copied again from other nodes.
#[derive(Args)]
pub struct RemoveCommand {
    /// Name of the node, or the beginning of its ID
    node: String,
    /// Accept the loss of files that only this node had
    #[arg(long)]
    force: bool,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = &self.node;

        let mut connection = context.connect()?;
        let node = select_node(&mut connection, name)?;
        connection
            .forget_node(node.node, self.force)
            .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
        let value = json!({"id": node.node.to_string(), "name": node.name});
        context.output.value("node", value, || {
            format!("{} was removed\n", node.full_name())
        });
        Ok(0)
    }
}
