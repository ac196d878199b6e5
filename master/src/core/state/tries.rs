//! The current attempt of each chunk of a job.
//!
//! Only chunks beyond their first attempt are stored, as ranges: a lost worker affects whole ranges.

use wire::range_map::RangeMap;
use wire::{ChunkRange, DecodeError, Reader, Writer};

use super::ranges::{decode_ranges, encode_ranges};

/// How often a chunk has been tried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tries {
    /// Number of the current attempt, from 1.
    pub attempt: u32,
    /// Number of attempts that were lost with their worker.
    pub crashes: u32,
    /// Number of attempts that ended through no fault of theirs: their worker was stopped, the engine could not
    /// serve them, or they were requeued.
    pub stops: u32,
    /// The latest attempt that counts among the crashes; 0 = none, or it was forgiven.
    pub last_crash: u32,
}

impl Tries {
    pub const FIRST: Tries = Tries { attempt: 1, crashes: 0, stops: 0, last_crash: 0 };

    /// Number of earlier attempts that failed, not counting crashes and stops.
    pub fn failures(self) -> u32 {
        (self.attempt - 1).saturating_sub(self.crashes).saturating_sub(self.stops)
    }
}

/// The tries of all chunks of a job. Chunks without a value are at `Tries::FIRST`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TryMap(RangeMap<Tries>);

impl TryMap {
    pub fn of(&self, chunk: u32) -> Tries {
        self.0.with(chunk).map_or(Tries::FIRST, |(_, tries)| tries)
    }

    /// Splits `range` into ranges with equal `Tries`, in order and without gaps.
    pub fn pieces(&self, range: ChunkRange) -> Vec<(ChunkRange, Tries)> {
        let first = self.0.gaps(range).into_iter().map(|gap| (gap, Tries::FIRST));
        let mut pieces: Vec<_> = self.0.pieces(range).chain(first).collect();
        pieces.sort_unstable_by_key(|(piece, _)| piece.first);
        pieces
    }

    /// Sets the tries of all chunks in `range`.
    pub fn set(&mut self, range: ChunkRange, tries: Tries) {
        if tries == Tries::FIRST {
            self.0.remove(range);
        } else {
            self.0.insert(range, tries);
        }
    }

    /// The first chunk from `from` on that is beyond its first attempt.
    pub fn next(&self, from: u32) -> Option<u32> {
        self.0.next(from)
    }

    /// The chunks beyond their first attempt, in order.
    pub fn iter(&self) -> impl Iterator<Item = (ChunkRange, Tries)> + '_ {
        self.0.iter()
    }

    pub fn encode(&self, to: &mut Writer) {
        encode_ranges(&self.0, to, |tries, to| {
            to.varint(tries.attempt.into()).varint(tries.crashes.into());
            to.varint(tries.stops.into()).varint(tries.last_crash.into())
        });
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let decode = |from: &mut Reader<'_>| {
            let (attempt, crashes) = (from.varint32()?, from.varint32()?);
            let tries = Tries { attempt, crashes, stops: from.varint32()?, last_crash: from.varint32()? };
            let is_valid = tries.attempt > 0 && tries.crashes < u32::MAX && tries != Tries::FIRST;
            is_valid.then_some(tries).ok_or(DecodeError::Body { what: "the attempts of a range are invalid" })
        };
        decode_ranges(from, decode).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_attempts_are_not_decoded() {
        for (first, count, attempt, is_good) in
            [(3, 2, 2, true), (3, 2, 0, false), (u32::MAX, 1, 2, false), (1, u32::MAX, 2, false)]
        {
            let mut to = Writer::new();
            to.varint(1).varint(first.into()).varint(count.into()).varint(attempt).varint(0).varint(0).varint(0);
            assert_eq!(TryMap::decode(&mut Reader::new(&to.bytes)).is_ok(), is_good, "{first} {count} {attempt}");
        }
    }

    proptest! {
        #[test]
        fn the_map_is_equivalent_to_an_array(
            sets in proptest::collection::vec((0u32..40, 0u32..12, 1u32..4), 0..30),
            asked in (0u32..50, 0u32..20),
        ) {
            let mut map = TryMap::default();
            let mut plain = [Tries::FIRST; 80];
            for (first, count, attempt) in sets {
                let tries = Tries { attempt, crashes: attempt - 1, stops: 0, last_crash: attempt - 1 };
                map.set(ChunkRange::new(first, count), tries);
                plain[first as usize..(first + count) as usize].fill(tries);
            }
            prop_assert!((0..80).all(|chunk| map.of(chunk) == plain[chunk as usize]));
            // Equal neighbours are joined.
            let segments: Vec<_> = map.iter().collect();
            prop_assert!(segments.windows(2).all(|w| w[0].1 != w[1].1 || w[0].0.end() < u64::from(w[1].0.first)));
            let pieces = map.pieces(ChunkRange::new(asked.0, asked.1));
            let chunks: Vec<_> =
                pieces.iter().flat_map(|(range, tries)| range.chunks().map(|chunk| (chunk, *tries))).collect();
            let expected: Vec<_> = (asked.0..asked.0 + asked.1).map(|chunk| (chunk, plain[chunk as usize])).collect();
            prop_assert_eq!(chunks, expected);
            let mut to = Writer::new();
            map.encode(&mut to);
            prop_assert_eq!(TryMap::decode(&mut Reader::new(&to.bytes)).unwrap(), map);
        }
    }
}
