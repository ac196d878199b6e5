//! Finds a node by the word that a person has typed, and describes it.

use client::report::Failure;
use client::{Connection, shape};
use wire::health::DiskState;
use wire::record::NodeRecord;
use wire::{ErrorCode, NodeState, Role};

/// Finds a node by its name or the beginning of its ID.
pub fn select_node(connection: &mut Connection, name: &str) -> Result<NodeRecord, Failure> {
    let mut found: Vec<NodeRecord> = connection
        .nodes()?
        .into_iter()
        .filter(|node| node.name == name || node.node.to_string().starts_with(name))
        .collect();
    match found.len() {
        1 => Ok(found.remove(0)),
        0 => Err(
            Failure::new(ErrorCode::NodeUnknown, format!("no node '{name}'"))
                .hint("See: zg node list"),
        ),
        _ => {
            let message = format!("'{name}' matches {} nodes", found.len());
            Err(Failure::usage(message).hint("See: zg node list"))
        }
    }
}

pub fn state_word(node: &NodeRecord) -> &'static str {
    match node.state {
        NodeState::Up if node.is_restarting => "restarting",
        NodeState::Up if node.health.disk != DiskState::Ok => node.health.disk.word(),
        NodeState::Up if node.health.is_suspect => "suspect",
        state => state.word(),
    }
}

/// The accounts whose jobs a worker runs.
pub fn served(node: &NodeRecord) -> String {
    shape::served_account(node)
        .unwrap_or_else(|| if node.role == Role::Worker { "all" } else { "" }.into())
}
