//! Selects the files to evict from a cache that has grown too large: the least recently used ones
//! that are not pinned.
//!
//! Above its upper limit a cache is reduced to its lower limit, so that not every new file causes
//! an eviction.

use std::collections::{BTreeMap, BTreeSet};

use wire::FileId;

/// The files of a cache, with their sizes and pins.
#[derive(Debug)]
pub struct Quota {
    high: u64,
    low: u64,
    used: u64,
    files: BTreeMap<FileId, QuotaUsage>,
    /// Files without pins, the least recently used first.
    idle: BTreeSet<(u64, FileId)>,
    /// Number of uses so far, which serves as the clock.
    uses: u64,
}

#[derive(Debug, Default)]
struct QuotaUsage {
    bytes: u64,
    used_at: u64,
    pins: u32,
}

impl Quota {
    /// Creates the quota of a cache that is reduced to `low` bytes when it exceeds `high`.
    pub fn new(high: u64, low: u64) -> Self {
        assert!(low <= high, "the lower limit is above the upper one");
        Self {
            high,
            low,
            used: 0,
            files: BTreeMap::new(),
            idle: BTreeSet::new(),
            uses: 0,
        }
    }

    /// Returns the total size of all files in bytes.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// Returns the files that use disk space.
    pub fn files(&self) -> impl Iterator<Item = FileId> {
        self.files
            .iter()
            .filter(|(_, entry)| entry.bytes > 0)
            .map(|(file, _)| *file)
    }

    /// Returns whether the cache is above its upper limit. After `evict` this means that pins
    /// prevent a reduction.
    pub fn is_full(&self) -> bool {
        self.high < self.used
    }

    /// Records a use of the file, and its current size on disk.
    pub fn set(&mut self, file: FileId, bytes: u64) {
        self.uses += 1;
        let entry = self.files.entry(file).or_default();
        self.idle.remove(&(entry.used_at, file));
        self.used = self.used - entry.bytes + bytes;
        entry.bytes = bytes;
        entry.used_at = self.uses;
        if entry.pins == 0 {
            self.idle.insert((entry.used_at, file));
        }
    }

    /// Prevents eviction of a file until `unpin` was called as often as `pin`. The file need not be
    /// in the cache yet.
    pub fn pin(&mut self, file: FileId) {
        self.uses += 1;
        let entry = self.files.entry(file).or_default();
        self.idle.remove(&(entry.used_at, file));
        entry.used_at = self.uses;
        entry.pins += 1;
    }

    pub fn is_pinned(&self, file: FileId) -> bool {
        self.files.get(&file).is_some_and(|entry| entry.pins > 0)
    }

    pub fn unpin(&mut self, file: FileId) {
        let entry = self
            .files
            .get_mut(&file)
            .filter(|entry| entry.pins > 0)
            .expect("only pinned files are unpinned");
        entry.pins -= 1;
        if entry.pins == 0 {
            self.idle.insert((entry.used_at, file));
        }
    }

    /// Records that a file was deleted from disk. Its pins stay.
    pub fn remove(&mut self, file: FileId) {
        let Some(entry) = self.files.get_mut(&file) else {
            return;
        };
        self.used -= std::mem::take(&mut entry.bytes);
        if entry.pins == 0 {
            self.idle.remove(&(entry.used_at, file));
            self.files.remove(&file);
        }
    }

    /// Returns the files to delete if the cache is above its upper limit, and removes them from the
    /// quota.
    pub fn evict(&mut self) -> Vec<FileId> {
        if self.is_full() {
            self.reduce_to(self.low)
        } else {
            Vec::new()
        }
    }

    /// Returns files to delete to free `bytes` on disk, as far as pins allow, and removes them from
    /// the quota.
    pub fn make_space(&mut self, bytes: u64) -> Vec<FileId> {
        self.reduce_to(self.used.saturating_sub(bytes))
    }

    fn reduce_to(&mut self, bytes: u64) -> Vec<FileId> {
        let mut evicted = Vec::new();
        while bytes < self.used
            && let Some((_, file)) = self.idle.pop_first()
        {
            let entry = self.files.remove(&file).expect("idle files are in `files`");
            self.used -= entry.bytes;
            evicted.push(file);
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn file(number: u8) -> FileId {
        FileId([number; 16])
    }

    #[test]
    fn the_least_recently_used_files_are_evicted_down_to_the_lower_limit() {
        let mut quota = Quota::new(100, 80);
        (1..=5).for_each(|number| quota.set(file(number), 20));
        assert_eq!(quota.evict(), [], "the cache is at its limit");
        quota.set(file(1), 20);
        quota.set(file(6), 10);
        assert_eq!(quota.evict(), [file(2), file(3)]);
        assert_eq!((quota.used(), quota.is_full()), (70, false));
    }

    #[test]
    fn pinned_files_are_not_evicted_even_if_the_cache_stays_full() {
        let mut quota = Quota::new(100, 50);
        quota.pin(file(1));
        quota.pin(file(1));
        quota.set(file(1), 90);
        quota.set(file(2), 20);
        assert_eq!(quota.evict(), [file(2)]);
        quota.set(file(1), 110);
        assert!(quota.evict().is_empty() && quota.is_full());
        quota.unpin(file(1));
        assert!(quota.evict().is_empty() && quota.is_full());
        quota.unpin(file(1));
        assert_eq!(quota.evict(), [file(1)]);
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn making_space_evicts_only_unpinned_files() {
        let mut quota = Quota::new(1_000, 800);
        quota.pin(file(1));
        (1..=4).for_each(|number| quota.set(file(number), 20));
        assert_eq!(quota.make_space(0), []);
        assert_eq!(quota.make_space(21), [file(2), file(3)]);
        assert_eq!(quota.make_space(100), [file(4)]);
        assert_eq!((quota.make_space(100), quota.used()), (vec![], 20));
    }

    #[test]
    fn pins_outlast_the_deletion_of_a_file() {
        let mut quota = Quota::new(100, 50);
        quota.pin(file(1));
        quota.set(file(1), 90);
        quota.remove(file(1));
        quota.remove(file(2));
        assert_eq!(quota.used(), 0);
        quota.set(file(1), 120);
        assert!(quota.evict().is_empty());
        quota.unpin(file(1));
        assert_eq!(quota.evict(), [file(1)]);
    }

    proptest! {
        #[test]
        fn eviction_reduces_the_cache_as_far_as_pins_allow(steps in proptest::collection::vec((0u8..5, 0u8..6, 0u64..60), 0..200)) {
            let mut quota = Quota::new(100, 60);
            let mut sizes: BTreeMap<u8, u64> = BTreeMap::new();
            let mut pins: BTreeMap<u8, u32> = BTreeMap::new();
            for (step, number, bytes) in steps {
                match step {
                    0 | 1 => {
                        quota.set(file(number), bytes);
                        sizes.insert(number, bytes);
                    }
                    2 => {
                        quota.pin(file(number));
                        *pins.entry(number).or_default() += 1;
                    }
                    3 => {
                        if let Some(pin) = pins.get_mut(&number).filter(|pin| **pin > 0) {
                            quota.unpin(file(number));
                            *pin -= 1;
                        }
                    }
                    _ => {
                        quota.remove(file(number));
                        sizes.remove(&number);
                    }
                }

                let was_full = 100 < quota.used();
                let evicted = quota.evict();
                assert!(was_full || evicted.is_empty());
                for file in evicted {
                    assert_eq!(pins.get(&file.0[0]).copied().unwrap_or(0), 0);
                    sizes.remove(&file.0[0]);
                }

                assert_eq!(quota.used(), sizes.values().sum::<u64>());
                let is_any_unpinned = sizes.iter().any(|(number, bytes)| *bytes > 0 && pins.get(number).copied().unwrap_or(0) == 0);
                assert!(!quota.is_full() || !is_any_unpinned);
            }
        }
    }
}
