//! `zg node remove`.

use clap::Args;
use client::admin::machine::Machine;
use client::cluster::up_command;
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
/// removed storage node are replicated again from other nodes. The nodes must have been stopped.
///
/// For a machine that `zg up` has added, run `zg down HOST` instead. If its files are lost, run this
/// command with --force first, which then removes only its storage node.
#[derive(Args)]
pub struct RemoveCommand {
    /// Name of the machine, or the beginning of a node's ID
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
        let machine = Machine::named(name, &nodes, connection.own_account()?).map_err(refused)?;
        if let Some(down) = down_command(&connection, name)? {
            return self.give_up_files(context, &mut connection, &machine, &down);
        }
        if machine.nodes.len() <= 1 {
            return self.remove_node(context, &mut connection);
        }

        let revoked = connection
            .forget_machine(&machine, self.force)
            .map_err(refused)?;

        let roles: Vec<&str> = machine.nodes.iter().map(|node| node.role.word()).collect();
        let value = json!({"name": name, "roles": roles});
        context.output.value("machine", value, || {
            let mut text =
                format!("{name} was removed from the cluster, and its keys were revoked\n");
            if revoked.contains(&Role::Client) {
                text +=
                    "the invitations and tokens created with its operator key were also revoked\n";
            }
            text
        });
        Ok(0)
    }

    /// With `--force`, removes the storage node of a machine of `zg up`. Everything else is left to
    /// the command `down`, which also deletes the machine's files and updates the record.
    fn give_up_files(
        &self,
        context: &Context,
        connection: &mut Connection,
        machine: &Machine,
        down: &str,
    ) -> CommandResult {
        let name = &self.node;
        let hint = format!("To stop and remove the machine: {down}");
        let storage = machine.nodes.iter().find(|node| node.role == Role::Storage);
        let Some(storage) = storage.filter(|_| self.force) else {
            return Err(Failure::usage(format!("{name} was added with zg up")).hint(hint));
        };

        connection
            .forget_node(storage.node, true)
            .map_err(|error| Failure::from(error).hint(&hint))?;

        let value = json!({"name": name, "roles": [storage.role.word()]});
        context.output.value("machine", value, || {
            format!("the storage node of {name} was removed. To remove the rest: {down}\n")
        });
        Ok(0)
    }

    fn remove_node(&self, context: &Context, connection: &mut Connection) -> CommandResult {
        let node = select_node(connection, &self.node, Role::Worker)?;
        if let Err(error) = connection.forget_node(node.node, self.force) {
            return Err(match down_command(connection, &node.name)? {
                Some(down) => {
                    Failure::from(error).hint(format!("To stop and remove the machine: {down}"))
                }
                None => refused(error),
            });
        }

        let value = json!({"id": node.node.to_string(), "name": node.name});
        context.output.value("node", value, || {
            format!("{} was removed\n", node.full_name())
        });
        Ok(0)
    }
}

/// Returns the command that removes the machine `name`, if `zg up` on this computer has added it.
fn down_command(connection: &Connection, name: &str) -> Result<Option<String>, Failure> {
    let dir = &connection.cluster().dir;
    let Some(record) = UpRecord::load(dir)? else {
        return Ok(None);
    };
    if record.machines.iter().all(|machine| machine.name != name) {
        return Ok(None);
    }

    // The directory may be the symlink that selects the cluster.
    let dir = dir
        .canonicalize()
        .map_err(|error| Failure::io(dir, &error))?;
    Ok(Some(up_command(&dir, &format!("down {name}"))))
}

fn refused(error: ClientError) -> Failure {
    Failure::from(error).hint("See: zg node list")
}
