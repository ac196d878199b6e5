//! Prefetches data that programs will probably read: the neighbours of the files that they read,
//! and the parts of an environment that they have read on other workers.

use wire::FileId;
use wire::workspace::LayerReads;

use super::FileServer;
use crate::mount::input::InputTree;
use crate::mount::input::neighbours::{WINDOW_MAX, blocks_of};
use crate::mount::kernel::Kernel;

/// Speculative fetches for one tree use at most the prefetch budget divided by this number, because
/// each tree prefetches independently.
const GUESS_DIVISOR: u64 = 8;

impl<K: Kernel> FileServer<K> {
    /// Records that a program reads `length` bytes of a file, starting at `offset`.
    pub(super) fn note_read(&self, inode: u64, offset: u64, length: u64, is_miss: bool) {
        let Some((input, position)) = self.inodes().origin(inode) else {
            return;
        };
        let tree = input.tree();
        let entry = &tree.entries()[position];

        if input.is_environment() {
            let owner = self.inodes().attr(inode).map_or(0, |attr| attr.user);
            let mut reads = self.reads.lock();
            let read = reads.entry((owner, input.file())).or_default();
            read.extend(blocks_of(entry, offset, length));
        }

        let mut neighbours = input.neighbours.lock();
        if neighbours.note_read(tree, entry, (offset, length), is_miss) {
            let window = WINDOW_MAX.min(self.cache.space_ahead() / GUESS_DIVISOR);
            let guessed = neighbours.guess(tree, position, window).into_iter();
            self.fetcher
                .list(guessed.filter_map(|block| input.block(block)).collect());
        }
    }

    pub(in crate::mount) fn reads(&self, owner: u32, layer: FileId) -> LayerReads {
        let reads = self.reads.lock();
        reads.get(&(owner, layer)).cloned().unwrap_or_default()
    }

    pub(in crate::mount) fn fetch_blocks(&self, layer: &InputTree, read: &LayerReads) {
        let mut space = self.cache.space_ahead();

        let mut ranges = Vec::new();
        for range in read.blocks.iter().filter_map(|block| layer.block(*block)) {
            let Some(rest) = space.checked_sub(range.length) else {
                break;
            };
            space = rest;
            ranges.push(range);
        }
        self.fetcher.list(ranges);
    }

    pub(in crate::mount) fn evictions(&self) -> u64 {
        self.cache.evictions()
    }
}
