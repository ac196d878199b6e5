//! The state of each block of a cached file. Reads need no lock.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// The state of a block in the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockState {
    Absent,
    /// On disk, but not verified since another process wrote it or may have changed it.
    Unverified,
    /// On disk and verified.
    Held,
}

const STATES: [BlockState; 3] = [BlockState::Absent, BlockState::Unverified, BlockState::Held];

/// The states of a file's blocks. They may be changed only while the file's lock is held.
#[derive(Debug)]
pub(super) struct BlockMap {
    /// Indexes in `STATES`.
    states: Box<[AtomicU8]>,
    /// Number of held blocks.
    held: AtomicU64,
}

impl BlockMap {
    pub(super) fn new(count: u64) -> Self {
        let states = (0..count)
            .map(|_| AtomicU8::new(BlockState::Absent as u8))
            .collect();
        Self {
            states,
            held: AtomicU64::new(0),
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.states.len() as u64
    }

    pub(super) fn get(&self, block: u64) -> BlockState {
        let state = self.states.get(block as usize);
        state.map_or(BlockState::Absent, |state| {
            STATES[usize::from(state.load(Ordering::Acquire))]
        })
    }

    pub(super) fn held(&self) -> u64 {
        self.held.load(Ordering::Acquire)
    }

    pub(super) fn set(&self, block: u64, to: BlockState) {
        // This order of updates ensures that `held` never overcounts.
        if self.get(block) == BlockState::Held {
            self.held.fetch_sub(1, Ordering::AcqRel);
        }
        self.states[block as usize].store(to as u8, Ordering::Release);
        if to == BlockState::Held {
            self.held.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(super) fn set_all(&self, to: BlockState) {
        for block in 0..self.count() {
            self.set(block, to);
        }
    }

    /// Turns held blocks into unverified ones.
    pub(super) fn unverify_all(&self) {
        let held = (0..self.count()).filter(|block| self.get(*block) == BlockState::Held);
        for block in held {
            self.set(block, BlockState::Unverified);
        }
    }
}
