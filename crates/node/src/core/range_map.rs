//! A map from chunks to values. Its size depends on the number of runs of equal values, not on the
//! number of chunks.

use std::collections::BTreeMap;

use wire::ChunkRange;

/// Values by chunk. Invariant: runs do not overlap.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RangeMap<V> {
    /// Maps the first chunk of each run to the run's end (exclusive) and its value.
    #[bilrost(1)]
    runs: BTreeMap<u32, (u64, V)>,
}

impl<V> Default for RangeMap<V> {
    fn default() -> Self {
        Self {
            runs: BTreeMap::new(),
        }
    }
}

fn between(first: u64, end: u64) -> ChunkRange {
    ChunkRange::new(first as u32, (end - first) as u32)
}

impl<V: Copy + PartialEq> RangeMap<V> {
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns true if the runs are not empty, do not overlap, and contain only valid chunks. A map
    /// that was read from a record must be checked before it is used.
    pub fn is_valid(&self) -> bool {
        let mut end_before = 0;
        for (first, (end, _)) in &self.runs {
            if u64::from(*first) < end_before
                || *end <= u64::from(*first)
                || *end > u64::from(u32::MAX)
            {
                return false;
            }
            end_before = *end;
        }
        true
    }

    /// Returns the number of runs.
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    /// Returns all runs, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (ChunkRange, V)> + '_ {
        self.runs
            .iter()
            .map(|(first, (end, value))| (between(u64::from(*first), *end), *value))
    }

    /// Returns the parts of runs that lie in `range`, in order.
    pub fn pieces(&self, range: ChunkRange) -> impl Iterator<Item = (ChunkRange, V)> + '_ {
        let first = u64::from(range.first);
        let end = range.end();
        // A run that begins before the range may overlap it.
        let start = self
            .runs
            .range(..=range.first)
            .next_back()
            .map_or(range.first, |(first, _)| *first);
        let runs = self
            .runs
            .range(start..)
            .take_while(move |(run, _)| u64::from(**run) < end);
        runs.filter_map(move |(run, (run_end, value))| {
            let low = first.max(u64::from(*run));
            let high = end.min(*run_end);
            (low < high).then(|| (between(low, high), *value))
        })
    }

    /// Returns the parts of `range` without a value, in order.
    pub fn gaps(&self, range: ChunkRange) -> Vec<ChunkRange> {
        complement(range, self.pieces(range).map(|(piece, _)| piece))
    }

    /// Removes the values in `range`, and returns the removed parts of runs, in order.
    pub fn remove(&mut self, range: ChunkRange) -> Vec<(ChunkRange, V)> {
        let removed: Vec<_> = self.pieces(range).collect();
        let (Some((low, _)), Some((high, _))) = (removed.first(), removed.last()) else {
            return removed;
        };
        let low = low.first;
        let high = high.end();

        // Parts of the first and the last run outside the range stay.
        let before = self
            .runs
            .range(..=low)
            .next_back()
            .map(|(first, (_, value))| (*first, *value));
        let after = self
            .runs
            .range(..high.min(u64::from(u32::MAX)) as u32)
            .next_back();
        let after = after
            .map(|(_, (end, value))| (*end, *value))
            .filter(|(end, _)| *end > high);

        for (piece, _) in &removed {
            self.runs.remove(&piece.first);
        }
        if let Some((first, value)) = before.filter(|(first, _)| *first < low) {
            self.runs.insert(first, (u64::from(low), value));
        }
        if let Some((end, value)) = after {
            self.runs.insert(high as u32, (end, value));
        }
        removed
    }

    /// Sets the value of chunks that have none. The range is not joined with adjacent runs of equal
    /// value.
    pub fn insert_apart(&mut self, range: ChunkRange, value: V) {
        self.runs.insert(range.first, (range.end(), value));
    }

    /// Sets the value of every chunk in `range`, and joins adjacent runs of equal value.
    pub fn insert(&mut self, range: ChunkRange, value: V) {
        if range.count == 0 {
            return;
        }
        self.remove(range);
        let mut first = range.first;
        let mut end = range.end();
        if let Some((left, (left_end, left_value))) = self.runs.range(..first).next_back()
            && *left_end == u64::from(first)
            && *left_value == value
        {
            first = *left;
        }
        if let Ok(next) = u32::try_from(end)
            && let Some((right_end, right_value)) = self.runs.get(&next)
            && *right_value == value
        {
            end = *right_end;
            self.runs.remove(&next);
        }
        self.runs.insert(first, (end, value));
    }

    /// Returns the run that contains `chunk`.
    pub fn with(&self, chunk: u32) -> Option<(ChunkRange, V)> {
        let (first, (end, value)) = self.runs.range(..=chunk).next_back()?;
        (u64::from(chunk) < *end).then(|| (between(u64::from(*first), *end), *value))
    }

    /// Returns the first chunk from `from` on that has a value.
    pub fn next(&self, from: u32) -> Option<u32> {
        self.pieces(ChunkRange::new(from, u32::MAX - from))
            .next()
            .map(|(piece, _)| piece.first)
    }

    /// Returns the value at `chunk`, if any, and the end of the run or gap that contains it.
    pub fn run_at(&self, chunk: u32) -> (Option<V>, u64) {
        if let Some((run, value)) = self.with(chunk) {
            return (Some(value), run.end());
        }
        let next = self
            .runs
            .range(chunk..)
            .next()
            .map_or(u64::MAX, |(first, _)| u64::from(*first));
        (None, next)
    }
}

/// Returns the parts of `whole` outside `parts`, which must be in order and within `whole`.
pub fn complement(
    whole: ChunkRange,
    parts: impl IntoIterator<Item = ChunkRange>,
) -> Vec<ChunkRange> {
    let mut rest = Vec::new();
    // A range from a peer may go beyond the highest chunk number.
    let (mut from, end) = (u64::from(whole.first), whole.end().min(u64::from(u32::MAX)));
    for part in parts {
        if from < u64::from(part.first) {
            rest.push(between(from, u64::from(part.first)));
        }
        from = part.end();
    }
    if from < end {
        rest.push(between(from, end));
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u32, count: u32) -> ChunkRange {
        ChunkRange::new(first, count)
    }

    #[test]
    fn adjacent_runs_of_equal_value_are_merged() {
        let mut map = RangeMap::default();
        map.insert(range(0, 5), 'a');
        map.insert(range(10, 5), 'a');
        map.insert(range(5, 5), 'a');
        assert_eq!(map.iter().collect::<Vec<_>>(), [(range(0, 15), 'a')]);

        map.insert(range(3, 2), 'b');
        assert_eq!(
            map.iter().collect::<Vec<_>>(),
            [(range(0, 3), 'a'), (range(3, 2), 'b'), (range(5, 10), 'a')]
        );

        assert_eq!(
            map.remove(range(2, 4)),
            [(range(2, 1), 'a'), (range(3, 2), 'b'), (range(5, 1), 'a')]
        );
        assert_eq!(map.gaps(range(0, 20)), [range(2, 4), range(15, 5)]);
        assert_eq!(
            (map.run_at(1), map.run_at(3), map.run_at(15)),
            ((Some('a'), 2), (None, 6), (None, u64::MAX))
        );
        assert_eq!(
            (map.with(1), map.with(2), map.with(14)),
            (Some((range(0, 2), 'a')), None, Some((range(6, 9), 'a')))
        );
        assert_eq!(
            (map.next(1), map.next(2), map.next(15)),
            (Some(1), Some(6), None)
        );

        map.insert_apart(range(15, 1), 'a');
        assert_eq!((map.with(15), map.len()), (Some((range(15, 1), 'a')), 3));
    }

    #[test]
    fn the_highest_chunk_number_can_have_a_value() {
        let mut map = RangeMap::default();
        map.insert(range(0, u32::MAX), 1);
        assert_eq!(
            map.remove(range(u32::MAX - 2, 2)),
            [(range(u32::MAX - 2, 2), 1)]
        );
        map.insert(range(u32::MAX, 1), 2);
        assert_eq!(
            map.pieces(range(u32::MAX - 3, 4)).collect::<Vec<_>>(),
            [(range(u32::MAX - 3, 1), 1), (range(u32::MAX, 1), 2)]
        );
    }

    #[test]
    fn random_operations_match_a_plain_array() {
        let mut map = RangeMap::default();
        let mut plain = [None; 64];
        let mut random = 1u32;
        for _ in 0..5_000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let first = random >> 26;
            let count = random >> 20 & 7;
            let value = random >> 16 & 3;
            let changed = range(first, count.min(64 - first));
            let chunks: Vec<usize> = changed.chunks().map(|chunk| chunk as usize).collect();

            if value == 0 {
                let removed: u32 = map
                    .remove(changed)
                    .iter()
                    .map(|(piece, _)| piece.count)
                    .sum();
                assert_eq!(
                    removed as usize,
                    chunks
                        .iter()
                        .filter(|chunk| plain[**chunk].is_some())
                        .count()
                );
                for chunk in chunks {
                    plain[chunk] = None;
                }
            } else {
                map.insert(changed, value);
                for chunk in chunks {
                    plain[chunk] = Some(value);
                }
            }

            for (chunk, value) in plain.iter().enumerate() {
                assert_eq!(map.run_at(chunk as u32).0, *value);
            }
            let runs: Vec<_> = map.iter().collect();
            assert!(
                runs.windows(2)
                    .all(|pair| pair[0].0.end() < u64::from(pair[1].0.first)
                        || pair[0].1 != pair[1].1)
            );
        }
    }
}
