//! A cache of compressed blocks, so that a block that many workers fetch is compressed once.
//!
//! A reader takes the entry of a block before it reads the file, and the store removes a file's
//! entries after it has deleted, replaced or verified the file. So bytes that were read from a
//! damaged replica cannot stay in the cache, even if the reader finishes later.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use wire::FileId;
use wire::limit::MIB;

/// Maximum size of the cache in bytes.
const SIZE_MAX: usize = 128 * MIB;
/// The bytes that an entry counts in addition to its block.
const ENTRY_SIZE: usize = 256;

/// A range of a file, of at most one block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct BlockKey {
    pub(crate) file: FileId,
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

/// A compressed block, or `None` if the block does not shrink.
pub(crate) type CompressedBlock = Option<Arc<Vec<u8>>>;

#[derive(Debug)]
struct Entry {
    /// Set by the first reader. Other readers wait for it.
    block: Arc<OnceLock<CompressedBlock>>,
    /// The bytes that the entry counts.
    size: usize,
    /// The number of its last use.
    last_use: u64,
}

/// Compressed blocks. The least recently used ones are evicted first.
#[derive(Debug, Default)]
pub(super) struct CompressedBlocks {
    entries: BTreeMap<BlockKey, Entry>,
    /// The keys of all entries, by the number of their last use.
    by_use: BTreeMap<u64, BlockKey>,
    use_count: u64,
    /// The total size of the entries in bytes.
    size: usize,
}

impl CompressedBlocks {
    /// Returns the entry of a block, which is empty if the block is new.
    pub(super) fn entry(&mut self, key: BlockKey) -> Arc<OnceLock<CompressedBlock>> {
        let block = self.remove(key).unwrap_or_default();
        self.insert(key, block.clone());
        block
    }

    /// Counts the size of a block that a reader has put into its entry.
    pub(super) fn on_filled(&mut self, key: BlockKey) {
        if let Some(block) = self.remove(key) {
            self.insert(key, block);
        }
    }

    /// Removes all blocks of a file.
    pub(super) fn remove_file(&mut self, file: FileId) {
        let first = BlockKey {
            file,
            offset: 0,
            length: 0,
        };
        while let Some((&key, _)) = self.entries.range(first..).next()
            && key.file == file
        {
            self.remove(key);
        }
    }

    fn insert(&mut self, key: BlockKey, block: Arc<OnceLock<CompressedBlock>>) {
        let size = match block.get() {
            Some(Some(bytes)) => ENTRY_SIZE + bytes.capacity(),
            Some(None) | None => ENTRY_SIZE,
        };
        self.use_count += 1;
        let entry = Entry {
            block,
            size,
            last_use: self.use_count,
        };
        self.entries.insert(key, entry);
        self.by_use.insert(self.use_count, key);
        self.size += size;

        while self.size > SIZE_MAX
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, key: BlockKey) -> Option<Arc<OnceLock<CompressedBlock>>> {
        let entry = self.entries.remove(&key)?;
        self.by_use.remove(&entry.last_use);
        self.size -= entry.size;
        Some(entry.block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: FileId = FileId([0xA; 16]);
    const B: FileId = FileId([0xB; 16]);

    fn key(file: FileId, block: usize) -> BlockKey {
        BlockKey {
            file,
            offset: (block * MIB) as u64,
            length: MIB as u64,
        }
    }

    fn fill(cache: &mut CompressedBlocks, key: BlockKey) {
        let block = Some(Arc::new(Vec::with_capacity(MIB / 2)));
        cache.entry(key).set(block).expect("the entry is new");
        cache.on_filled(key);
    }

    #[test]
    fn the_least_recently_used_blocks_are_evicted() {
        let mut cache = CompressedBlocks::default();
        fill(&mut cache, key(A, 0));

        for block in 0..1_000 {
            fill(&mut cache, key(B, block));
            assert!(cache.entry(key(A, 0)).get().is_some());
            assert!(cache.size <= SIZE_MAX);
        }

        assert_eq!(cache.entries.len(), 255);
        assert!(cache.entry(key(B, 999)).get().is_some());
        assert!(cache.entry(key(B, 0)).get().is_none());
    }

    #[test]
    fn a_reader_that_began_before_a_file_was_removed_leaves_no_block() {
        let mut cache = CompressedBlocks::default();
        fill(&mut cache, key(A, 0));
        fill(&mut cache, key(B, 0));
        let late = cache.entry(key(A, 1));

        cache.remove_file(A);
        late.set(Some(Arc::default())).expect("the entry is new");
        cache.on_filled(key(A, 1));

        assert_eq!(Vec::from_iter(cache.entries.keys()), [&key(B, 0)]);
        assert_eq!(cache.size, ENTRY_SIZE + MIB / 2);
    }
}
