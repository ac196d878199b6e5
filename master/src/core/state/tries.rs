//! The current attempt of each chunk of a job.
//!
//! Only chunks beyond their first attempt are stored, as ranges: a lost worker affects whole
//! ranges.

use node::core::range_map::RangeMap;
use wire::{ChunkRange, NodeId};

/// The attempt counters of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Tries {
    /// Number of the current attempt, from 1.
    #[bilrost(1)]
    pub attempt: u32,
    /// Number of attempts that were lost with their worker.
    #[bilrost(2)]
    pub crashes: u32,
    /// Number of attempts that ended through no fault of their own: their worker was stopped, the
    /// engine could not serve them, or they were requeued.
    #[bilrost(3)]
    pub stops: u32,
    /// The latest attempt that counts among the crashes, unless it was forgiven.
    #[bilrost(4)]
    pub last_crash: Option<u32>,
    /// Number of the `stops` that were caused by a worker reaching the end of its lifetime.
    #[bilrost(5)]
    pub worker_ends: u32,
    #[bilrost(6)]
    pub survivor: Option<Survivor>,
}

/// A run that continues although its chunk was started again, or is about to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Survivor {
    #[bilrost(1)]
    pub worker: NodeId,
    #[bilrost(2)]
    pub attempt: u32,
    /// The chunk's current attempt when the survivor was recorded. If that attempt fails on another
    /// worker, no retry is used up.
    #[bilrost(3)]
    pub met: u32,
}

impl Tries {
    pub const FIRST: Tries = Tries {
        attempt: 1,
        crashes: 0,
        stops: 0,
        last_crash: None,
        worker_ends: 0,
        survivor: None,
    };

    /// True if this run is the survivor. Its worker may have been assigned a later attempt since.
    pub fn is_survivor(self, worker: NodeId, attempt: u32) -> bool {
        self.survivor.is_some_and(|survivor| {
            survivor.worker == worker && (survivor.attempt..=self.attempt).contains(&attempt)
        })
    }

    /// True if the failure of this run changes the chunk.
    pub fn counts(self, worker: NodeId, attempt: u32) -> bool {
        attempt == self.attempt || self.is_survivor(worker, attempt)
    }

    /// The counters after the current attempt has ended, if that attempt overlapped with the
    /// survivor.
    pub fn after_meeting(self) -> Option<Self> {
        self.survivor
            .filter(|survivor| survivor.met == self.attempt)?;
        Some(Self {
            attempt: self.attempt.checked_add(1)?,
            stops: self.stops.saturating_add(1),
            ..self
        })
    }

    /// Number of earlier attempts that failed, not counting crashes and stops.
    pub fn failures(self) -> u32 {
        (self.attempt - 1)
            .saturating_sub(self.crashes)
            .saturating_sub(self.stops)
    }
}

/// The tries of all chunks of a job. Chunks without a value are at `Tries::FIRST`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct TryMap(#[bilrost(1)] RangeMap<Tries>);

impl TryMap {
    pub fn of(&self, chunk: u32) -> Tries {
        self.0.with(chunk).map_or(Tries::FIRST, |(_, tries)| tries)
    }

    /// Splits `range` into ranges with equal `Tries`, in order and without gaps.
    pub fn pieces(&self, range: ChunkRange) -> Vec<(ChunkRange, Tries)> {
        let first = self
            .0
            .gaps(range)
            .into_iter()
            .map(|gap| (gap, Tries::FIRST));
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

    pub fn is_valid(&self) -> bool {
        let is_valid =
            |tries: Tries| tries.attempt > 0 && tries.crashes < u32::MAX && tries != Tries::FIRST;
        self.0.is_valid() && self.iter().all(|(_, tries)| is_valid(tries))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire::Record;

    use super::*;

    #[test]
    fn a_map_with_attempt_0_is_invalid() {
        for (attempt, is_valid) in [(2, true), (0, false)] {
            let mut map = TryMap::default();
            map.set(
                ChunkRange::new(3, 2),
                Tries {
                    attempt,
                    ..Tries::FIRST
                },
            );
            assert_eq!(map.is_valid(), is_valid);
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
                let tries = Tries { attempt, crashes: attempt - 1, last_crash: (attempt > 1).then(|| attempt - 1), ..Tries::FIRST };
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
            prop_assert_eq!(TryMap::from_record(&map.to_record()).unwrap(), map);
        }
    }
}
