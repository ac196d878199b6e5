//! Fetches what queued chunks will need before they take a slot, for a whole range at once.
//!
//! This only fills caches. Each run still stages its own files, and finds them there. So a wrong
//! guess or a failure here costs time, never a result.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::{ChunkRange, ChunkSet, JobId};

/// Maximum number of ranges that are fetched at once.
const RANGES_MAX: usize = 4;
/// Maximum number of chunks in such a range.
const CHUNKS_MAX: u32 = 512;

/// Chooses the ranges to fetch.
#[derive(Default)]
pub(super) struct Lookahead {
    /// The queued chunks that were handed out.
    begun: BTreeMap<JobId, ChunkSet>,
    /// The version of the queue, if all its chunks were handed out.
    complete_for: Option<u64>,
    /// Each range that is being fetched has a clone.
    in_flight: Arc<()>,
}

/// A range to fetch. Dropping it makes way for another.
pub(super) struct AheadRange {
    pub(super) job: JobId,
    pub(super) chunks: ChunkRange,
    _in_flight: Arc<()>,
}

impl Lookahead {
    /// Makes the next call look at the queue even if that is unchanged.
    pub(super) fn look_again(&mut self) {
        self.complete_for = None;
    }

    /// Returns the `queued` chunks that were not returned before, as far as the limits allow.
    pub(super) fn new_ranges(
        &mut self,
        version: u64,
        queued: impl Iterator<Item = (JobId, ChunkRange)>,
    ) -> Vec<AheadRange> {
        if self.complete_for.replace(version) == Some(version) {
            return Vec::new();
        }

        let mut by_job = BTreeMap::<JobId, ChunkSet>::new();
        for (job, range) in queued {
            by_job.entry(job).or_default().insert(range);
        }

        let mut ranges = Vec::new();
        for (job, begun) in &mut by_job {
            let mut new = begun.clone();
            new.subtract(&self.begun.remove(job).unwrap_or_default());

            while Arc::strong_count(&self.in_flight) <= RANGES_MAX
                && let Some(chunks) = new.take_first(CHUNKS_MAX)
            {
                let _in_flight = self.in_flight.clone();
                ranges.push(AheadRange {
                    job: *job,
                    chunks,
                    _in_flight,
                });
            }
            if !new.is_empty() {
                begun.subtract(&new);
                self.complete_for = None;
            }
        }
        self.begun = by_job;
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn firsts(ranges: &[AheadRange]) -> Vec<(u32, u32)> {
        ranges
            .iter()
            .map(|range| (range.chunks.first, range.chunks.count))
            .collect()
    }

    #[test]
    fn each_queued_chunk_is_fetched_once_and_few_ranges_at_a_time() {
        let queue = |first, count| std::iter::once((JobId::NIL, ChunkRange::new(first, count)));
        let mut lookahead = Lookahead::default();

        let first = lookahead.new_ranges(1, queue(0, 10));
        assert_eq!(firsts(&first), [(0, 10)]);

        let more = lookahead.new_ranges(2, queue(5, 1_600));
        assert_eq!(firsts(&more), [(10, 512), (522, 512), (1_034, 512)]);
        assert_eq!(firsts(&lookahead.new_ranges(2, queue(5, 1_600))), []);

        drop(first);
        assert_eq!(
            firsts(&lookahead.new_ranges(2, queue(5, 1_600))),
            [(1_546, 59)]
        );
    }
}
