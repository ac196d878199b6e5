//! The state of one file that is being fetched: its blocks, its tickets and its readers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use wire::limit::BLOCK_SIZE;
use wire::{Instant, PeerId};

use super::event::{FetcherTicket, Fetching, NeededData, Wanted};
use super::exclusion::Exclusions;
use crate::{BlockState, FetchError};

pub(super) const BLOCK: u64 = BLOCK_SIZE as u64;
/// Maximum number of sequential readers per file.
const STREAMS_MAX: usize = 8;
/// A read at most this many blocks away from the last one continues its stream.
const STRIDE_MAX: u64 = 3;
/// Maximum number of blocks to read ahead of a sequential reader.
const READ_AHEAD_MAX: u64 = 16;

/// Why a block is queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Priority {
    /// A ticket is waiting for the block.
    Demand,
    /// A sequential reader will read the block next.
    Ahead,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BlockProgress {
    /// Neither in the cache nor requested.
    Absent,
    /// In the cache, but not verified.
    Unverified,
    /// Waiting to be requested, or to be verified if `is_unverified`.
    Queued {
        priority: Priority,
        is_unverified: bool,
    },
    /// Requested from a source.
    Requested,
    /// The driver is verifying the block.
    Verifying,
    /// In the cache and verified.
    Held,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FileStage {
    /// A source has to report the length. The file is not open yet.
    Length { is_requested: bool },
    /// The driver is opening the file or verifying its outline.
    Working,
    /// A source has to send the outline; `from` sent the bytes before `offset`.
    Outline {
        from: Option<PeerId>,
        offset: u64,
        is_requested: bool,
    },
    /// Blocks can be fetched and verified.
    Ready,
    /// All blocks are held; the driver is sealing the file.
    Sealing,
}

/// A sequential reader of the file.
#[derive(Clone, Copy, Debug)]
struct Stream {
    last: u64,
    /// Blocks to read ahead; 1 after the first read.
    window: u64,
}

#[derive(Debug)]
pub(super) struct IncomingFile {
    pub(super) wanted: Wanted,
    /// If `wanted` has no length: the length that a source reported, and that source. The length
    /// may be wrong.
    pub(super) reported: Option<(u64, PeerId)>,
    pub(super) stage: FileStage,
    pub(super) is_unsealable: bool,
    pub(super) how: Fetching,
    /// The progress of each block. Empty until the file is open.
    pub(super) blocks: Vec<BlockProgress>,
    pub(super) held: u64,
    /// For `Fetching::Whole`: all blocks before this one have been started.
    pub(super) cursor: u64,
    pub(super) tickets: BTreeMap<FetcherTicket, NeededData>,
    /// The blocks of listed ranges that are not held yet.
    pub(super) listed: BTreeSet<u64>,
    pub(super) exclusions: Exclusions,
    /// The source that sent the last block.
    pub(super) preferred: Option<PeerId>,
    /// Set while the file is muted: until this time, reads fail at once with this error.
    pub(super) muted: Option<(Instant, FetchError)>,
    /// The sequential readers, with the most recently active one last.
    streams: Vec<Stream>,
}

impl IncomingFile {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            reported: None,
            stage: FileStage::Working,
            is_unsealable: false,
            how: Fetching::Lazily,
            blocks: Vec::new(),
            held: 0,
            cursor: 0,
            tickets: BTreeMap::new(),
            listed: BTreeSet::new(),
            exclusions: Exclusions::default(),
            preferred: None,
            muted: None,
            streams: Vec::new(),
        }
    }

    /// Discards all progress; tickets, exclusions and streams stay.
    pub(super) fn reset(&mut self) {
        self.reported = None;
        self.stage = FileStage::Working;
        self.is_unsealable = false;
        self.blocks.clear();
        self.held = 0;
        self.cursor = 0;
    }

    pub(super) fn on_opened(&mut self, blocks: &[BlockState]) {
        let block = |block: &BlockState| match block {
            BlockState::Absent => BlockProgress::Absent,
            BlockState::Unverified => BlockProgress::Unverified,
            BlockState::Held => BlockProgress::Held,
        };
        self.blocks = blocks.iter().map(block).collect();
        self.held = blocks
            .iter()
            .filter(|block| **block == BlockState::Held)
            .count() as u64;
    }

    /// Returns the length of the file in bytes, if it is known.
    pub(super) fn length(&self) -> Option<u64> {
        self.wanted
            .length
            .or(self.reported.map(|(length, _)| length))
    }

    pub(super) fn set(&mut self, block: u64, to: BlockProgress) {
        let slot = &mut self.blocks[block as usize];
        assert!(
            *slot != BlockProgress::Held,
            "block {block} is held already"
        );
        *slot = to;
        if to == BlockProgress::Held {
            self.held += 1;
            self.listed.remove(&block);
        }
    }

    /// Returns true if any part of the file has to be fetched.
    pub(super) fn is_needed(&self) -> bool {
        !self.tickets.is_empty() || !self.listed.is_empty() || self.how == Fetching::Whole
    }

    pub(super) fn is_complete(&self) -> bool {
        self.held == self.blocks.len() as u64
    }

    /// Returns whether the cache has all blocks, verified or not.
    pub(super) fn is_all_in_cache(&self) -> bool {
        self.blocks
            .iter()
            .all(|block| matches!(block, BlockProgress::Unverified | BlockProgress::Held))
    }

    /// Returns the size of a block in bytes.
    pub(super) fn size_of(&self, block: u64) -> u64 {
        self.length()
            .unwrap_or(0)
            .saturating_sub(block.saturating_mul(BLOCK))
            .min(BLOCK)
    }

    pub(super) fn is_met(&self, need: NeededData) -> bool {
        match need {
            // Sealing the file answers all its tickets.
            NeededData::Whole => false,
            NeededData::Length if self.wanted.length.is_some() => true,
            // A length that a source reported is confirmed by the only block, or by an outline of
            // the right size.
            NeededData::Length if self.blocks.len() == 1 => self.is_complete(),
            NeededData::Length => self.has_outline(),
            NeededData::Range { .. } => self.has_outline() && self.missing(need).is_empty(),
        }
    }

    fn has_outline(&self) -> bool {
        matches!(self.stage, FileStage::Ready | FileStage::Sealing)
    }

    /// Returns the blocks that have to be fetched or verified for `need` now.
    pub(super) fn missing(&self, need: NeededData) -> Vec<u64> {
        if self.stage != FileStage::Ready {
            return Vec::new();
        }
        self.blocks_of(need)
            .filter(|block| self.blocks[*block as usize] != BlockProgress::Held)
            .collect()
    }

    /// Returns the blocks that `need` requires. Empty for `NeededData::Whole`, which is fetched
    /// with a lower priority.
    fn blocks_of(&self, need: NeededData) -> Range<u64> {
        let count = self.blocks.len() as u64;
        match need {
            NeededData::Range { offset, length } => {
                let end = offset.saturating_add(length).div_ceil(BLOCK).min(count);
                (offset / BLOCK).min(end)..if length == 0 { 0 } else { end }
            }
            NeededData::Length if count == 1 => 0..1,
            NeededData::Length | NeededData::Whole => 0..0,
        }
    }

    pub(super) fn is_demanded(&self, block: u64) -> bool {
        self.tickets
            .values()
            .any(|need| self.blocks_of(*need).contains(&block))
    }

    /// Returns the tickets that fail if the block cannot be fetched.
    pub(super) fn tickets_for(&self, block: u64) -> Vec<FetcherTicket> {
        let needs_it = |need: &NeededData| {
            *need == NeededData::Whole || self.blocks_of(*need).contains(&block)
        };
        self.tickets
            .iter()
            .filter(|(_, need)| needs_it(need))
            .map(|(ticket, _)| *ticket)
            .collect()
    }

    /// Marks a block as queued. Returns false if it is queued with this priority already, or needs
    /// no request.
    pub(super) fn enqueue(&mut self, block: u64, priority: Priority) -> bool {
        if self.stage != FileStage::Ready {
            return false;
        }
        let Some(slot) = self.blocks.get_mut(block as usize) else {
            return false;
        };
        let is_unverified = match *slot {
            BlockProgress::Absent => false,
            BlockProgress::Unverified => true,
            BlockProgress::Queued {
                priority: Priority::Ahead,
                is_unverified,
            } if priority == Priority::Demand => is_unverified,
            BlockProgress::Queued { .. }
            | BlockProgress::Requested
            | BlockProgress::Verifying
            | BlockProgress::Held => return false,
        };
        *slot = BlockProgress::Queued {
            priority,
            is_unverified,
        };
        true
    }

    pub(super) fn dequeue_all(&mut self) {
        for block in &mut self.blocks {
            if let BlockProgress::Queued { is_unverified, .. } = *block {
                *block = if is_unverified {
                    BlockProgress::Unverified
                } else {
                    BlockProgress::Absent
                };
            }
        }
    }

    /// Moves the cursor to the next block that has not been started, and returns it.
    pub(super) fn next_for_whole(&mut self) -> Option<u64> {
        let rest = &self.blocks[self.cursor as usize..];
        let is_started = |block: &&BlockProgress| {
            !matches!(block, BlockProgress::Absent | BlockProgress::Unverified)
        };
        self.cursor += rest.iter().take_while(is_started).count() as u64;
        (self.cursor < self.blocks.len() as u64).then_some(self.cursor)
    }

    /// Records a read and returns the blocks to read ahead.
    pub(super) fn on_read(&mut self, offset: u64, length: u64) -> Range<u64> {
        let first = offset / BLOCK;
        let last = offset.saturating_add(length.max(1)).div_ceil(BLOCK) - 1;
        let continues =
            |stream: &Stream| first <= stream.last + STRIDE_MAX && last + STRIDE_MAX >= stream.last;
        let Some(at) = self.streams.iter().rposition(continues) else {
            if self.streams.len() == STREAMS_MAX {
                self.streams.remove(0);
            }
            self.streams.push(Stream { last, window: 1 });
            return 0..0;
        };
        let mut stream = self.streams.remove(at);
        let has_advanced = last > stream.last;
        if has_advanced {
            stream = Stream {
                last,
                window: (stream.window * 2).min(READ_AHEAD_MAX),
            };
        }
        self.streams.push(stream);
        if has_advanced {
            last + 1..last + 1 + stream.window
        } else {
            0..0
        }
    }
}
