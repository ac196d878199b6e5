//! Chooses the storage nodes for the replicas of each file.
//!
//! The choice is computed from the ids of the file and the node, and from the node's weight
//! (weighted rendezvous hashing). So each file has its own order of nodes, and adding or removing a
//! node moves no other files.

use std::collections::BTreeSet;

use content::hash_bytes;
use wire::limit::REPLICAS_DEFAULT;
use wire::record::NodeRecord;
use wire::{FileId, NodeId, NodeState, Role};

/// The other storage nodes, and how many replicas each file needs.
#[derive(Debug)]
pub struct ReplicaTargets {
    /// Number of storage nodes that store each file, including this node.
    pub replicas: usize,
    pub others: Vec<NodeRecord>,
    /// The failure domain of this node.
    failure_domain: String,
    /// Nodes that did not accept the last replica. They are skipped while a client waits for
    /// receipts.
    pub unavailable: BTreeSet<NodeId>,
}

impl ReplicaTargets {
    pub fn new(failure_domain: String) -> Self {
        Self {
            replicas: REPLICAS_DEFAULT as usize,
            others: Vec::new(),
            failure_domain,
            unavailable: BTreeSet::new(),
        }
    }

    /// Applies a list of nodes from the masters. A node that has restarted counts as available
    /// again.
    pub fn update(&mut self, listed: Vec<NodeRecord>, own: NodeId, replicas: u32) {
        self.replicas = replicas as usize;
        let is_other = |node: &NodeRecord| {
            node.role == Role::Storage && node.node != own && !node.endpoint.is_empty()
        };
        let others: Vec<NodeRecord> = listed.into_iter().filter(is_other).collect();
        let is_known = |node: &NodeRecord| {
            self.others
                .iter()
                .any(|o| (o.node, o.boot) == (node.node, node.boot))
        };
        for node in others.iter().filter(|node| !is_known(node)) {
            self.unavailable.remove(&node.node);
        }
        self.others = others;
    }

    /// Chooses the next node for a replica of `file`, excluding the nodes in `asked`. Prefers
    /// available nodes, then nodes that are not draining, then nodes in a failure domain without a
    /// replica.
    pub fn next(&self, file: FileId, asked: &[NodeId]) -> Option<&NodeRecord> {
        fn domain(node: &NodeRecord) -> &String {
            &node.placement.failure_domain
        }
        let replicas = self.others.iter().filter(|node| asked.contains(&node.node));
        let used: Vec<&String> = replicas.map(domain).chain([&self.failure_domain]).collect();
        let is_apart = |node: &NodeRecord| domain(node).is_empty() || !used.contains(&domain(node));
        let is_staying = |node: &NodeRecord| node.state != NodeState::Draining;
        let value = |node: &NodeRecord| {
            (
                !self.unavailable.contains(&node.node),
                is_staying(node),
                is_apart(node),
            )
        };
        let others = self
            .others
            .iter()
            .filter(|node| !asked.contains(&node.node));
        others.max_by(|a, b| {
            value(a)
                .cmp(&value(b))
                .then(score(file, a).total_cmp(&score(file, b)))
        })
    }

    /// Returns all nodes that should store a replica of `file`, except this node.
    pub fn all(&self, file: FileId) -> Vec<NodeId> {
        let mut targets = Vec::new();
        while targets.len() + 1 < self.replicas
            && let Some(next) = self.next(file, &targets)
        {
            targets.push(next.node);
        }
        targets
    }
}

/// Computes a node's score for a file. The nodes with the highest scores store the file. A node's
/// chance of ranking first is proportional to its weight.
fn score(file: FileId, node: &NodeRecord) -> f64 {
    let hash = hash_bytes(&[file.0, node.node.0].concat());
    let (first, _) = hash.0.split_first_chunk().expect("a hash has 32 bytes");
    // Strictly between 0 and 1.
    let uniform = ((u64::from_le_bytes(*first) >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
    -f64::from(node.placement.weight.max(1)) / uniform.ln()
}
