//! Joins the ranges of a list into spans, each of which is requested as a unit.
//!
//! The outputs of chunks that ended together are adjacent in one stored file, but a list in chunk
//! order alternates between the files of all workers. So a range may join any recent span, which
//! then stays in memory until its last range is read.

use std::collections::BTreeMap;

use wire::limit::{BLOCK_SIZE, MIB};
use wire::{FileAddress, FileId, Hash};

use crate::tree::{Entry, TreeFile};

/// The largest gap between two ranges, in bytes, that is fetched too in order to save a request.
const GAP_MAX: u64 = 16 * 1024;
/// Maximum total size of the recent spans that further ranges may join, in bytes.
const RECENT_SIZE_MAX: u64 = 16 * MIB as u64;

/// A byte range of a stored file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredRange {
    pub file: FileId,
    pub offset: u64,
    pub length: u64,
    pub check: RangeCheck,
}

/// Who verifies a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RangeCheck {
    /// The download verifies the range, which covers the whole file with this hash.
    Hash(Hash),
    /// The storage node verifies the range before sending it.
    Replica,
    /// The caller verifies the range, so it may come from a replica that is damaged elsewhere.
    Caller,
}

impl StoredRange {
    pub fn of_file(hash: Hash, length: u64) -> Self {
        Self {
            file: FileId::of(hash),
            offset: 0,
            length,
            check: RangeCheck::Hash(hash),
        }
    }

    /// Returns `None` if the address refers to a whole file, because such an address has no length.
    pub fn of_piece(address: FileAddress, check: RangeCheck) -> Option<Self> {
        let (offset, length) = address.piece?;
        Some(Self {
            file: address.file,
            offset,
            length,
            check,
        })
    }

    /// Returns the content of a tree's entry, which lies in `file`.
    pub fn of_entry(entry: &Entry, file: &TreeFile) -> Self {
        let whole = Self::of_file(file.hash, file.length.get());
        if entry.length() == whole.length {
            return whole;
        }

        Self {
            file: whole.file,
            offset: entry.place().map_or(0, |(_, offset)| offset),
            length: entry.length(),
            check: RangeCheck::Replica,
        }
    }

    pub fn address(&self) -> FileAddress {
        FileAddress {
            file: self.file,
            piece: self.hash().is_none().then_some((self.offset, self.length)),
        }
    }

    pub(super) fn hash(&self) -> Option<Hash> {
        match self.check {
            RangeCheck::Hash(hash) => Some(hash),
            RangeCheck::Replica | RangeCheck::Caller => None,
        }
    }

    /// Returns the span that covers two pieces of one file, if they are near and fit into a block.
    fn join(&self, other: &Self) -> Option<Self> {
        let offset = self.offset.min(other.offset);
        let own_end = self.offset.checked_add(self.length)?;
        let length = own_end.max(other.offset.checked_add(other.length)?) - offset;

        let is_joined = self.check == other.check
            && self.hash().is_none()
            && length <= BLOCK_SIZE as u64
            && length <= self.length + other.length + GAP_MAX;
        is_joined.then_some(Self {
            offset,
            length,
            ..*self
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) range: StoredRange,
    /// The list index of the last range in this span.
    pub(super) last: usize,
}

/// Returns the spans in the order of their first ranges, and the position of each range's span.
pub(super) fn plan(ranges: &[StoredRange]) -> (Vec<Span>, Vec<usize>) {
    let mut spans: Vec<Span> = Vec::new();
    let mut span_of = Vec::with_capacity(ranges.len());
    // The latest span of each file.
    let mut recent = BTreeMap::<FileId, usize>::new();
    let mut recent_size = 0_u64;

    for (last, &range) in ranges.iter().enumerate() {
        if recent_size > RECENT_SIZE_MAX {
            recent.clear();
            recent_size = 0;
        }

        if let Some(&position) = recent.get(&range.file)
            && let Some(range) = spans[position].range.join(&range)
        {
            recent_size += range.length - spans[position].range.length;
            spans[position] = Span { range, last };
        } else {
            recent_size = recent_size.saturating_add(range.length);
            recent.insert(range.file, spans.len());
            spans.push(Span { range, last });
        }
        span_of.push(recent[&range.file]);
    }
    (spans, span_of)
}
