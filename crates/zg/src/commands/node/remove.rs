//! `zg node remove`.

use clap::Args;
use client::admin::machine::Machine;
use client::report::Failure;
use client::{ClientError, Connection};
use launch::up::record::UpRecord;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::Role;

use crate::ui::nodes::select_node;

/// Permanently remove a machine or a node
///
/// Removing a machine removes its server and its worker, and revokes all their keys. The files of a
/// removed storage node are replicated again from other nodes.
#[derive(Args)]
pub struct RemoveCommand {
    /// Name of the machine or of the node, or the beginning of the node's ID
    node: String,
    /// Remove the node even if it has the only replica of some files, which are then lost
    #[arg(long)]
    force: bool,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = &self.node;

        let mut connection = context.connect()?;
        let nodes = connection.nodes()?;
        let mut machine =
            Machine::named(name, &nodes, connection.own_account()?).map_err(refused)?;
        let mut record = UpRecord::load(&connection.cluster().dir)?;
        let listed = record.as_mut().and_then(|record| record.take_machine(name));

        let is_one_node = machine.nodes.iter().all(|node| node.name == *name);
        if is_one_node && listed.is_none() {
            return self.remove_node(context, &mut connection);
        }

        // A worker that has stopped cleanly is not among the nodes.
        machine
            .keys
            .extend(listed.as_ref().and_then(|it| it.worker_key()));
        let revoked = connection
            .forget_machine(&machine, self.force)
            .map_err(refused)?;
        if let Some(record) = record.filter(|_| listed.is_some()) {
            record.save(&connection.cluster().dir)?;
        }

        let names: Vec<&str> = machine.nodes.iter().map(|node| &*node.name).collect();
        let value = json!({"name": name, "nodes": names});
        context.output.value("machine", value, || {
            let mut text = format!("{name} was removed, with its processes and keys\n");
            if revoked.contains(&Role::Client) {
                text +=
                    "the invitations and tokens created with its operator key were also revoked\n";
            }
            text
        });
        Ok(0)
    }

    fn remove_node(&self, context: &Context, connection: &mut Connection) -> CommandResult {
        let node = select_node(connection, &self.node)?;
        connection
            .forget_node(node.node, self.force)
            .map_err(refused)?;

        let value = json!({"id": node.node.to_string(), "name": node.name});
        context.output.value("node", value, || {
            format!("{} was removed\n", node.full_name())
        });
        Ok(0)
    }
}

fn refused(error: ClientError) -> Failure {
    Failure::from(error).hint("See: zg node list")
}
