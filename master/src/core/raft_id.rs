//! The ids of masters in raft-rs. The state refuses a new master whose id is taken.

use wire::NodeId;

/// The id by which raft-rs knows a node.
pub fn raft_id(node: NodeId) -> u64 {
    let (upper, lower) = node.halves();
    (upper ^ lower).max(1)
}
