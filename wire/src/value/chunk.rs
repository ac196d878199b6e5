//! Ranges and sets of chunks.

use std::fmt;
use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use crate::encoding::{Encoding, encode_fields, field_as};
use crate::{DecodeError, Reader, Writer};

encode_fields! { ChunkRange: first, count; }

/// `count` chunks of one job, starting at index `first`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, bilrost::Message)]
pub struct ChunkRange {
    #[bilrost(1)]
    pub first: u32,
    #[bilrost(2)]
    pub count: u32,
}

impl ChunkRange {
    pub fn new(first: u32, count: u32) -> Self {
        Self { first, count }
    }

    pub fn one(chunk: u32) -> Self {
        Self {
            first: chunk,
            count: 1,
        }
    }

    /// Returns one past the last index. The result is a u64, because a range may end at 2^32.
    pub fn end(self) -> u64 {
        u64::from(self.first) + u64::from(self.count)
    }

    pub fn contains(self, chunk: u32) -> bool {
        chunk >= self.first && u64::from(chunk) < self.end()
    }

    pub fn is_within(self, chunk_count: u32) -> bool {
        self.end() <= u64::from(chunk_count)
    }

    /// Returns the chunks that are in both ranges; `None` if there are none.
    pub fn within(self, other: ChunkRange) -> Option<ChunkRange> {
        let first = self.first.max(other.first);
        let count = self
            .end()
            .min(other.end())
            .checked_sub(u64::from(first))
            .filter(|count| *count > 0)?;
        u32::try_from(count)
            .ok()
            .map(|count| ChunkRange::new(first, count))
    }

    pub fn chunks(self) -> impl Iterator<Item = u32> {
        (u64::from(self.first)..self.end()).map(|chunk| chunk as u32)
    }
}

/// Ranges of at least this length are subtracted as a set.
const LONG_RANGE: u32 = 1 << 24;

/// A set of chunk indexes as a compressed bitmap: a million neighbouring chunks take a few bytes.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct ChunkSet(RoaringBitmap);

field_as!(
    ChunkSet, Vec<u8>, PlainBytes,
    empty ChunkSet::new(),
    to ChunkSet::to_bytes,
    from |bytes| ChunkSet::from_bytes(&bytes).ok()
);

impl fmt::Debug for ChunkSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.ranges().map(|r| (r.first, r.end())))
            .finish()
    }
}

impl ChunkSet {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the set of all chunks of a job.
    pub fn full(chunk_count: u32) -> Self {
        let mut set = Self::new();
        set.insert(ChunkRange::new(0, chunk_count));
        set
    }

    pub fn insert(&mut self, range: ChunkRange) {
        if let Some(bounds) = bounds(range) {
            self.0.insert_range(bounds);
        }
    }

    pub fn remove(&mut self, range: ChunkRange) {
        let Some(bounds) = bounds(range) else { return };
        if range.count < LONG_RANGE {
            self.0.remove_range(bounds);
        } else {
            // `remove_range` takes quadratic time: seconds for the longest jobs.
            let mut removed = RoaringBitmap::new();
            removed.insert_range(bounds);
            self.0 -= removed;
        }
    }

    pub fn contains(&self, chunk: u32) -> bool {
        self.0.contains(chunk)
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many chunks of `range` are in the set.
    pub fn count_in(&self, range: ChunkRange) -> u64 {
        bounds(range).map_or(0, |bounds| self.0.range_cardinality(bounds))
    }

    pub fn first(&self) -> Option<u32> {
        self.0.min()
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter()
    }

    /// Iterates over the chunks from index `from` on, in order.
    pub fn iter_from(&self, from: u32) -> impl Iterator<Item = u32> + '_ {
        self.0.range(from..)
    }

    /// Returns the ranges of neighbouring chunks in the set, in order.
    pub fn ranges(&self) -> impl Iterator<Item = ChunkRange> + '_ {
        let mut iter = self.0.iter();
        std::iter::from_fn(move || {
            iter.next_range()
                .map(|r| ChunkRange::new(*r.start(), r.end() - r.start() + 1))
        })
    }

    /// Returns the ranges of neighbouring chunks in the set, cut to `within`, in order.
    pub fn ranges_in(&self, within: ChunkRange) -> impl Iterator<Item = ChunkRange> + '_ {
        let mut iter = bounds(within).map(|bounds| self.0.range(bounds));
        std::iter::from_fn(move || {
            iter.as_mut()?
                .next_range()
                .map(|r| ChunkRange::new(*r.start(), r.end() - r.start() + 1))
        })
    }

    pub fn union_with(&mut self, other: &ChunkSet) {
        self.0 |= &other.0;
    }

    pub fn subtract(&mut self, other: &ChunkSet) {
        self.0 -= &other.0;
    }

    /// Removes and returns the first range of neighbouring chunks, at most `count_max` of them.
    pub fn take_first(&mut self, count_max: u32) -> Option<ChunkRange> {
        let run = self.ranges().next()?;
        let taken = ChunkRange::new(run.first, run.count.min(count_max));
        self.remove(taken);
        Some(taken)
    }

    /// Serializes the set in the portable format of Roaring, as compact as possible.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bitmap = self.0.clone();
        bitmap.optimize();
        let mut bytes = Vec::with_capacity(bitmap.serialized_size());
        bitmap
            .serialize_into(&mut bytes)
            .expect("writing into memory does not fail");
        bytes
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        RoaringBitmap::deserialize_from(bytes)
            .map(Self)
            .map_err(|_| DecodeError::Body {
                what: "malformed chunk set",
            })
    }
}

/// Returns the first and last index of a range; `None` if it is empty.
fn bounds(range: ChunkRange) -> Option<RangeInclusive<u32>> {
    let last = range.end().min(1 << 32).checked_sub(1)?;
    (range.count > 0).then_some(range.first..=last as u32)
}

impl FromIterator<ChunkRange> for ChunkSet {
    fn from_iter<I: IntoIterator<Item = ChunkRange>>(ranges: I) -> Self {
        let mut set = Self::new();
        for range in ranges {
            set.insert(range);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_set_has_ranges_and_round_trips() {
        let mut set = ChunkSet::full(10);
        set.remove(ChunkRange::new(3, 2));
        assert_eq!(
            set.ranges().collect::<Vec<_>>(),
            [ChunkRange::new(0, 3), ChunkRange::new(5, 5)]
        );
        assert_eq!(
            set.ranges_in(ChunkRange::new(2, 4)).collect::<Vec<_>>(),
            [ChunkRange::new(2, 1), ChunkRange::new(5, 1)]
        );
        assert_eq!(set.ranges_in(ChunkRange::new(5, 0)).count(), 0);
        assert_eq!(
            set.ranges_in(ChunkRange::new(u32::MAX, u32::MAX)).count(),
            0
        );
        assert_eq!(set.take_first(2), Some(ChunkRange::new(0, 2)));
        assert_eq!(ChunkSet::from_bytes(&set.to_bytes()).unwrap(), set);
        assert!(ChunkSet::from_bytes(&[1, 2, 3]).is_err());
        assert!(ChunkSet::full(1_000_000).to_bytes().len() < 300);
    }

    #[test]
    fn a_chunk_set_holds_the_largest_job() {
        let mut set = ChunkSet::full(u32::MAX);
        assert_eq!(set.len(), u64::from(u32::MAX));
        assert!(!set.contains(u32::MAX));
        set.remove(ChunkRange::new(1, u32::MAX - 2));
        assert_eq!(set.iter().collect::<Vec<u32>>(), [0, u32::MAX - 1]);
    }
}
