//! The most recently fetched blocks, kept in memory. A program that reads a file in order needs
//! them soon, and they need not be read back from the cache file.

use std::collections::VecDeque;
use std::sync::Arc;

use node::Frame;
use parking_lot::Mutex;
use wire::FileId;
use wire::limit::BLOCK_SIZE;

/// Number of blocks kept: enough for one reader's readahead, plus some that it has not read yet.
const BLOCKS_MAX: usize = 20;

/// A fetched and verified block.
#[derive(Debug)]
pub struct Block {
    pub file: FileId,
    /// Position in the file, in bytes.
    pub offset: u64,
    pub bytes: Frame,
}

impl Block {
    /// Returns the bytes of the range if the block contains all of them.
    pub fn covers(&self, offset: u64, length: usize) -> Option<&[u8]> {
        let begin = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        self.bytes.get(begin..begin.checked_add(length)?)
    }
}

/// The most recently fetched blocks, with the newest at the back.
#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<VecDeque<Arc<Block>>>);

impl Recent {
    pub(super) fn add(&self, block: Arc<Block>) {
        let mut blocks = self.0.lock();
        let oldest = if blocks.len() == BLOCKS_MAX {
            blocks.pop_front()
        } else {
            None
        };
        blocks.push_back(block);
        drop(blocks);
        // Freeing a MiB takes a while, so it happens after unlocking.
        drop(oldest);
    }

    /// Returns the block that contains this byte of the file.
    pub(super) fn find(&self, file: FileId, offset: u64) -> Option<Arc<Block>> {
        let start = offset - offset % BLOCK_SIZE as u64;
        self.0
            .lock()
            .iter()
            .rfind(|block| block.file == file && block.offset == start)
            .cloned()
    }

    /// Removes a block.
    pub(super) fn remove(&self, block: &Arc<Block>) {
        let mut blocks = self.0.lock();
        let at = blocks.iter().position(|known| Arc::ptr_eq(known, block));
        let gone = at.and_then(|at| blocks.remove(at));
        drop(blocks);
        drop(gone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = BLOCK_SIZE as u64;

    #[test]
    fn only_the_last_blocks_of_a_file_are_found() {
        let (one, other) = (FileId([1; 16]), FileId([2; 16]));
        let recent = Recent::default();
        for number in 0..=BLOCKS_MAX as u64 {
            let bytes = Frame::from(vec![number as u8; 100]);
            recent.add(Arc::new(Block {
                file: one,
                offset: number * MIB,
                bytes,
            }));
        }
        assert!(recent.find(one, 99).is_none() && recent.find(other, MIB).is_none());
        let first = recent.find(one, MIB + 99).expect("it is recent");
        assert_eq!(first.covers(MIB + 98, 2), Some(&[1, 1][..]));
        assert_eq!(
            (first.covers(MIB + 98, 3), first.covers(MIB - 1, 2)),
            (None, None)
        );
        recent.remove(&first);
        assert!(recent.find(one, MIB).is_none() && recent.find(one, 2 * MIB).is_some());
    }
}
