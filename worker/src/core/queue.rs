//! Chunks that wait for a slot, stored as ranges.

use std::collections::VecDeque;

use wire::record::Seal;
use wire::{ChunkRange, Duration, Instant, JobId};

/// The assignment that delivered a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Origin {
    pub(super) epoch: u64,
    /// Proves to the masters that the chunk was assigned to this worker.
    pub(super) seal: Seal,
    /// For a backfilled chunk, the time limit with which it was assigned.
    pub(super) time_limit_max: Option<Duration>,
}

/// Neighbouring chunks of one job with the same attempt and origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Queued {
    pub(super) job: JobId,
    /// The chunks. The range is never empty.
    pub(super) range: ChunkRange,
    pub(super) attempt: u32,
    pub(super) origin: Origin,
    /// Time of arrival.
    pub(super) since: Instant,
    /// True if only one slot may start the chunks. See `range.rs`.
    pub(super) is_appended: bool,
}

impl Queued {
    /// Splits the entry into entries of one chunk.
    pub(super) fn singles(&self) -> impl Iterator<Item = Self> {
        self.range.chunks().map(|chunk| Self {
            range: ChunkRange::one(chunk),
            ..*self
        })
    }
}

/// The queued chunks, in order of arrival. The caller must ensure that no chunk is queued twice.
#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: VecDeque<Queued>,
    chunks: u64,
    changes: u64,
}

impl Queue {
    pub(super) fn chunk_count(&self) -> u64 {
        self.chunks
    }

    /// A number that rises with every change other than `take`.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the number of the job's queued chunks.
    pub(super) fn count_of(&self, job: JobId) -> u64 {
        self.entries
            .iter()
            .filter(|entry| entry.job == job)
            .map(|entry| u64::from(entry.range.count))
            .sum()
    }

    pub(super) fn range_count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Queued> {
        self.entries.iter()
    }

    pub(super) fn at(&self, index: usize) -> &Queued {
        &self.entries[index]
    }

    /// Appends a range, or merges it into the last entry if it continues that entry.
    pub(super) fn push(&mut self, queued: Queued) {
        if queued.range.count == 0 {
            return;
        }
        self.chunks += u64::from(queued.range.count);
        self.changes += 1;
        if let Some(last) = self.entries.back_mut()
            && (last.job, last.attempt, last.origin) == (queued.job, queued.attempt, queued.origin)
            && last.range.end() == u64::from(queued.range.first)
            && !last.is_appended
        {
            last.range.count += queued.range.count;
            return;
        }
        self.entries.push_back(queued);
    }

    /// Takes the first `count_max` chunks of the entry at `index`, or all if it has fewer.
    pub(super) fn take(&mut self, index: usize, count_max: u32) -> Queued {
        let entry = &mut self.entries[index];
        let count = entry.range.count.min(count_max);
        let taken = Queued {
            range: ChunkRange::new(entry.range.first, count),
            ..*entry
        };
        entry.range.first = entry.range.first.wrapping_add(count);
        entry.range.count -= count;
        if entry.range.count == 0 {
            self.entries.remove(index);
        }
        self.chunks -= u64::from(count);
        taken
    }

    /// The queued parts of `range`, in the order of the queue.
    pub(super) fn within(&self, job: JobId, range: ChunkRange) -> impl Iterator<Item = Queued> {
        self.entries
            .iter()
            .filter(move |entry| entry.job == job)
            .filter_map(move |entry| {
                entry
                    .range
                    .within(range)
                    .map(|range| Queued { range, ..*entry })
            })
    }

    pub(super) fn has_any(&self, job: JobId, range: ChunkRange) -> bool {
        self.within(job, range).next().is_some()
    }

    /// Removes and returns the queued parts of `range`.
    pub(super) fn remove(&mut self, job: JobId, range: ChunkRange) -> Vec<Queued> {
        let removed: Vec<Queued> = self.within(job, range).collect();
        if removed.is_empty() {
            return removed;
        }
        self.rebuild(job, range, |_| None);
        self.chunks -= removed
            .iter()
            .map(|queued| u64::from(queued.range.count))
            .sum::<u64>();
        removed
    }

    /// Raises the attempt number of the chunks in `range` to at least `attempt`. They keep their
    /// places in the queue.
    pub(super) fn raise_attempt(
        &mut self,
        job: JobId,
        range: ChunkRange,
        attempt: u32,
        origin: Origin,
    ) {
        if self
            .within(job, range)
            .any(|queued| queued.attempt < attempt)
        {
            let raise = |part: Queued| {
                if part.attempt < attempt {
                    Queued {
                        attempt,
                        origin,
                        ..part
                    }
                } else {
                    part
                }
            };
            self.rebuild(job, range, |part| Some(raise(part)));
        }
    }

    pub(super) fn mark_appended(&mut self, job: JobId, range: ChunkRange, is_appended: bool) {
        self.rebuild(job, range, |part| {
            Some(Queued {
                is_appended,
                ..part
            })
        });
    }

    /// Replaces the parts of entries that lie in `range`.
    fn rebuild(
        &mut self,
        job: JobId,
        range: ChunkRange,
        replace: impl Fn(Queued) -> Option<Queued>,
    ) {
        let mut entries = VecDeque::with_capacity(self.entries.len() + 2);
        for entry in self.entries.drain(..) {
            let Some(part) = entry.range.within(range).filter(|_| entry.job == job) else {
                entries.push_back(entry);
                continue;
            };
            let before = ChunkRange::new(entry.range.first, part.first - entry.range.first);
            let after = ChunkRange::new(part.end() as u32, (entry.range.end() - part.end()) as u32);
            let rest = |range: ChunkRange| (range.count > 0).then_some(Queued { range, ..entry });
            entries.extend(rest(before));
            entries.extend(replace(Queued {
                range: part,
                ..entry
            }));
            entries.extend(rest(after));
        }
        self.entries = entries;
        self.changes += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId([1; 16]);

    fn queued(first: u32, count: u32, attempt: u32) -> Queued {
        Queued {
            job: JOB,
            range: ChunkRange::new(first, count),
            attempt,
            origin: Origin::default(),
            since: Instant(0),
            is_appended: false,
        }
    }

    fn contents(queue: &Queue) -> Vec<(u32, u32, u32)> {
        queue
            .entries()
            .map(|entry| (entry.range.first, entry.range.count, entry.attempt))
            .collect()
    }

    #[test]
    fn neighbouring_ranges_are_merged() {
        let mut queue = Queue::default();
        queue.push(queued(0, 50_000, 1));
        queue.push(queued(50_000, 50_000, 1));
        assert_eq!(contents(&queue), [(0, 100_000, 1)]);
        assert_eq!(queue.take(0, 1), queued(0, 1, 1));
        assert_eq!(
            (queue.chunk_count(), contents(&queue)),
            (99_999, vec![(1, 99_999, 1)])
        );
        assert_eq!(queue.take(0, 99_998), queued(1, 99_998, 1));
        assert_eq!(queue.take(0, 99_998), queued(99_999, 1, 1));
        assert_eq!((queue.chunk_count(), queue.range_count()), (0, 0));
    }

    #[test]
    fn a_range_is_removed_from_the_middle_of_an_entry() {
        let mut queue = Queue::default();
        queue.push(queued(0, 10, 1));
        assert_eq!(queue.remove(JOB, ChunkRange::new(3, 4)), [queued(3, 4, 1)]);
        assert_eq!(
            (queue.chunk_count(), contents(&queue)),
            (6, vec![(0, 3, 1), (7, 3, 1)])
        );
        assert_eq!(queue.remove(JOB, ChunkRange::new(3, 4)), []);
        assert_eq!(
            queue.remove(JobId([2; 16]), ChunkRange::new(0, u32::MAX)),
            []
        );
        assert_eq!(queue.remove(JOB, ChunkRange::new(0, u32::MAX)).len(), 2);
        assert_eq!((queue.chunk_count(), queue.range_count()), (0, 0));
    }

    #[test]
    fn a_raised_attempt_keeps_its_place() {
        let mut queue = Queue::default();
        queue.push(queued(0, 4, 2));
        queue.push(queued(9, 1, 1));
        queue.raise_attempt(JOB, ChunkRange::new(1, 2), 3, Origin::default());
        queue.raise_attempt(JOB, ChunkRange::new(0, 1), 1, Origin::default());
        assert_eq!(
            contents(&queue),
            [(0, 1, 2), (1, 2, 3), (3, 1, 2), (9, 1, 1)]
        );
        assert_eq!(queue.chunk_count(), 5);
    }

    #[test]
    fn the_last_chunk_of_the_largest_job_can_be_taken() {
        let mut queue = Queue::default();
        queue.push(queued(u32::MAX - 1, 1, 1));
        assert_eq!(queue.take(0, 1).range.first, u32::MAX - 1);
        assert_eq!(queue.range_count(), 0);
    }
}
