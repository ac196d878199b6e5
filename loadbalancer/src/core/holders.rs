//! Finds the workers that hold certain chunks of a job, without asking every worker.

use std::collections::BTreeSet;

use node::core::range_map::RangeMap;
use wire::{ChunkRange, NodeId};

/// Maps chunks to workers. May include workers that no longer hold the chunks, but never misses one
/// that does.
#[derive(Clone, Debug, Default)]
pub struct ChunkHolders {
    /// The worker that most recently held each chunk.
    latest: RangeMap<NodeId>,
    /// Workers that held a chunk when another worker got it too. That happens only after a loss or
    /// a take-over.
    others: BTreeSet<NodeId>,
}

impl ChunkHolders {
    pub fn insert(&mut self, range: ChunkRange, node: NodeId) {
        self.others.extend(
            self.latest
                .pieces(range)
                .map(|(_, other)| other)
                .filter(|other| *other != node),
        );
        self.latest.insert(range, node);
    }

    /// Records that no worker holds the chunks in `range`.
    pub fn remove(&mut self, range: ChunkRange) {
        self.latest.remove(range);
        if self.latest.is_empty() {
            self.others.clear();
        }
    }

    pub fn of(&self, range: ChunkRange) -> BTreeSet<NodeId> {
        self.latest
            .pieces(range)
            .map(|(_, node)| node)
            .chain(self.others.iter().copied())
            .collect()
    }
}
