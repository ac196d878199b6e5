//! `zg node drain`.

use clap::Args;
use client::Connection;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::record::NodeRecord;
use wire::{Duration, NodeState, Role};

use crate::ui::nodes::select_node;

/// Interval for polling a node that is being drained.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of consecutive polls that must find the node idle. Workers report their running chunks
/// once a second.
const IDLE_POLLS: u32 = 5;

/// Drain a machine's worker, or another node, so that it can be stopped safely
///
/// The name of a machine means its worker. For another role, use the ID from `zg node info`.
///
/// A worker finishes its running chunks and returns the waiting ones. A load balancer hands over to
/// another load balancer. The files of a storage node are replicated to other storage nodes.
/// Masters need no draining and can be stopped at any time.
///
/// The node stays drained across restarts, until you run `zg node undrain` or `zg up HOST`.
#[derive(Args)]
pub struct DrainCommand {
    /// Name of the machine, or the beginning of a node's ID
    node: String,
    /// Wait until the node can be stopped
    #[arg(long)]
    wait: bool,
}

impl DrainCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = &self.node;

        let mut connection = context.connect()?;
        let node = select_node(&mut connection, name, Role::Worker)?;
        connection
            .drain_node(node.node, true)
            .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
        let mut blocker = stop_blocker(&mut connection, &node)?;
        // Work that was assigned before the drain may still be on its way to the node, so the node
        // must be idle in several consecutive polls.
        let mut idle_polls = 0;
        while self.wait && idle_polls < IDLE_POLLS {
            std::thread::sleep(POLL_INTERVAL);
            blocker = stop_blocker(&mut connection, &node)?;
            idle_polls = if blocker.is_none() { idle_polls + 1 } else { 0 };
        }
        let value = json!({
            "id": node.node.to_string(),
            "name": node.name,
            "state": "draining",
            "waits_for": blocker,
        });
        context.output.value("node", value, || {
            let state = blocker.map_or_else(
                || "drained; it can be stopped".into(),
                |blocker| format!("draining; do not stop it yet: {blocker}"),
            );
            format!("{} {} is {state}\n", node.role, node.full_name())
        });
        Ok(0)
    }
}

/// Returns why a draining node cannot be stopped yet, or `None` if it can.
fn stop_blocker(connection: &mut Connection, node: &NodeRecord) -> Result<Option<String>, Failure> {
    let nodes = connection.nodes()?;
    let Some(now) = nodes.iter().find(|now| now.node == node.node) else {
        return Ok(None);
    };

    Ok(match now.role {
        Role::Worker => Some(now.health.chunks_running)
            .filter(|count| *count > 0)
            .map(|it| format!("{it} chunks are running")),
        Role::LoadBalancer => now
            .is_primary
            .then(|| "no other load balancer has taken over yet".into()),
        Role::Storage => {
            let is_staying = |it: &NodeRecord| {
                it.role == Role::Storage && it.node != node.node && it.state != NodeState::Draining
            };
            let status = connection.status()?;
            match status.files_short {
                _ if status.files > 0 && !nodes.iter().any(is_staying) => {
                    Some("there is no other storage node for its files".into())
                }
                0 => None,
                short => Some(format!(
                    "{short} files have not been replicated to another node yet"
                )),
            }
        }
        Role::Master | Role::Gateway | Role::Client => None,
    })
}
