//! Remembers which workers were given which data.
//!
//! The table is filled from this load balancer's own assignments. Workers report nothing, so an
//! entry may be stale: the worker may have evicted the data, or never read it. That costs one
//! fetch, as does a missing entry. The table has a fixed maximum size, and drops the keys that were
//! assigned longest ago.

use std::collections::{BTreeMap, BTreeSet};

use node::core::range_map::RangeMap;
use wire::{ChunkRange, FileId, Hash, JobId, NodeId};

/// Maximum size of the table. Each range and each worker entry counts as one, and takes up to 100
/// bytes.
const TABLE_SIZE_MAX: usize = 1 << 18;
/// Maximum number of keys. Every job adds one for its results, which only recent jobs ask for.
const KEYS_MAX: usize = 4_096;
/// The size that is counted for a key itself.
const KEY_SIZE: usize = 16;
/// Maximum number of ranges under one key, so that one long array does not displace all other keys.
const RANGES_MAX: usize = TABLE_SIZE_MAX / 4;
/// Maximum number of workers with a key's data that are examined for one decision.
pub const HOLDER_LOOKS_MAX: usize = 16;

/// Data that workers keep in their caches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DataKey {
    /// A file or tree that all chunks of a job read, or a piece of a file.
    Shared {
        file: FileId,
        piece: Option<(u64, u64)>,
    },
    /// The tree with the files of single chunks.
    ChunkFiles { tree: FileId, numbering: Numbering },
    /// The results of a job's chunks.
    Results { job: JobId, numbering: Numbering },
}

/// How the ranges under a key are numbered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Numbering {
    /// The numbers of the chunks. A number means the same chunk in all arrays without gaps, such as
    /// `1-100` and `40-60`.
    Numbers,
    /// The positions of the chunks in the array with this hash.
    Positions(Hash),
}

/// The workers that were given the data of one key.
#[derive(Debug, Default)]
pub struct DataHolders {
    /// The workers that have shared data.
    whole: BTreeSet<NodeId>,
    /// The worker that each range was last assigned to.
    pub by_range: RangeMap<NodeId>,
    /// The ranges of `by_range`, grouped by worker.
    by_worker: BTreeMap<NodeId, RangeMap<()>>,
    /// This key's entry in `DataTable::by_use`.
    used_at: u64,
}

#[derive(Debug, Default)]
pub struct DataTable {
    keys: BTreeMap<DataKey, DataHolders>,
    /// The keys ordered by the time of their last assignment, oldest first.
    by_use: BTreeMap<u64, DataKey>,
    /// Number of changes so far, which serves as the clock.
    uses: u64,
    /// The sum of the sizes of all keys. Invariant: it is at most `TABLE_SIZE_MAX`.
    size: usize,
}

impl DataTable {
    pub fn holders(&self, key: &DataKey) -> Option<&DataHolders> {
        self.keys.get(key)
    }

    /// Records that a worker was given shared data. `exists` is false for workers that have left
    /// the cluster.
    pub fn add_whole(&mut self, key: DataKey, node: NodeId, exists: impl Fn(&NodeId) -> bool) {
        self.change(key, |holders| {
            // Ephemeral workers join and leave often. Pruning them whenever the set has doubled
            // takes amortized constant time.
            if holders.whole.insert(node) && holders.whole.len().is_power_of_two() {
                holders.whole.retain(exists);
            }
        });
    }

    /// Records that a worker was given the data of the chunks in `range`.
    pub fn add_range(&mut self, key: DataKey, range: ChunkRange, node: NodeId) {
        self.change(key, |holders| {
            holders.remove(range);
            holders.by_range.insert(range, node);
            holders.by_worker.entry(node).or_default().insert(range, ());
            while holders.by_range.len() > RANGES_MAX {
                let (lowest, _) = holders.by_range.iter().next().expect("there are too many");
                holders.remove(lowest);
            }
        });
    }

    fn change(&mut self, key: DataKey, change: impl FnOnce(&mut DataHolders)) {
        let holders = self.keys.entry(key).or_default();
        if self.by_use.remove(&holders.used_at).is_some() {
            self.size -= holders.size();
        }
        change(holders);
        self.size += holders.size();

        self.uses += 1;
        holders.used_at = self.uses;
        self.by_use.insert(self.uses, key);

        while self.size > TABLE_SIZE_MAX || self.keys.len() > KEYS_MAX {
            let (_, oldest) = self
                .by_use
                .pop_first()
                .expect("only keys count towards the size");
            self.size -= self
                .keys
                .remove(&oldest)
                .expect("a listed key exists")
                .size();
        }
    }

    /// Panics if the table is too large, or its size is counted wrongly.
    pub fn check_invariants(&self) {
        assert_eq!(
            self.size,
            self.keys.values().map(DataHolders::size).sum::<usize>(),
            "the size is counted wrongly"
        );
        assert_eq!(
            self.keys.len(),
            self.by_use.len(),
            "every key has a last use"
        );
        assert!(
            self.size <= TABLE_SIZE_MAX,
            "the table of data is too large"
        );
    }
}

impl DataHolders {
    pub fn has_whole(&self, node: NodeId) -> bool {
        self.whole.contains(&node)
    }

    /// Returns some of the workers that have shared data, starting at `from`.
    pub fn some_with_whole(&self, from: NodeId) -> impl Iterator<Item = NodeId> {
        self.whole
            .range(from..)
            .chain(self.whole.range(..from))
            .copied()
            .take(HOLDER_LOOKS_MAX)
    }

    /// The ranges that were last assigned to this worker.
    pub fn ranges_of(&self, node: NodeId) -> Option<&RangeMap<()>> {
        self.by_worker.get(&node)
    }

    fn remove(&mut self, range: ChunkRange) {
        for (piece, node) in self.by_range.remove(range) {
            let ranges = self
                .by_worker
                .get_mut(&node)
                .expect("both maps have the same ranges");
            ranges.remove(piece);
            if ranges.is_empty() {
                self.by_worker.remove(&node);
            }
        }
    }

    fn size(&self) -> usize {
        KEY_SIZE + self.whole.len() + self.by_range.len() + self.by_worker.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(number: u32) -> DataKey {
        DataKey::Results {
            job: JobId(u128::from(number).to_be_bytes()),
            numbering: Numbering::Numbers,
        }
    }

    #[test]
    fn a_full_table_drops_the_keys_that_were_assigned_longest_ago() {
        let mut table = DataTable::default();
        for number in 1..=20_000 {
            table.add_range(results(number), ChunkRange::one(0), NodeId::NIL);
            table.add_range(results(0), ChunkRange::one(0), NodeId::NIL);
        }
        table.check_invariants();
        assert_eq!(
            [0, 1, 20_000].map(|number| table.holders(&results(number)).is_some()),
            [true, false, true]
        );
    }

    #[test]
    fn a_long_array_keeps_its_highest_ranges() {
        let mut table = DataTable::default();
        for chunk in 0..70_000 {
            table.add_range(
                results(0),
                ChunkRange::one(chunk),
                NodeId([chunk as u8 % 2; 16]),
            );
        }
        table.check_invariants();
        let ranges = &table.holders(&results(0)).expect("it was added").by_range;
        assert_eq!(
            (ranges.len(), ranges.next(0)),
            (RANGES_MAX, Some(70_000 - RANGES_MAX as u32))
        );
    }
}
