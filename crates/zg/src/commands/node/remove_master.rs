//! `zg node remove-master`.

use clap::Args;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::Role;

use crate::ui::nodes::select_node;

/// Permanently remove a master from the Raft group
///
/// The master exits and can never rejoin. To replace it, run: zg invite master
#[derive(Args)]
pub struct RemoveMasterCommand {
    /// Name of the machine, or the beginning of its master's ID
    node: String,
}

impl RemoveMasterCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = &self.node;

        let mut connection = context.connect()?;
        let node = select_node(&mut connection, name, Role::Master)?;
        if node.role != Role::Master {
            let message = format!("'{name}' is a {}, not a master", node.role.word());
            return Err(Failure::usage(message).hint("See: zg node list"));
        }
        connection
            .remove_master(node.node)
            .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
        connection.cluster().remove_master(node.public_key)?;
        let value = json!({"id": node.node.to_string(), "name": node.name});
        context.output.value("master", value, || {
            format!(
                "master {} was removed; delete its data directory, which can never be used again\n",
                node.name
            )
        });
        Ok(0)
    }
}
