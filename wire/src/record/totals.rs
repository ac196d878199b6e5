//! A cluster's totals since its creation, for monitoring. They are derived from the masters' log,
//! so they survive a change of leader.

/// Upper bounds of the buckets of `DurationCounts`, in microseconds: from 1 ms to 100 hours.
pub const DURATION_BOUNDS_US: [u64; 11] = [
    1_000,
    10_000,
    100_000,
    1_000_000,
    10_000_000,
    60_000_000,
    600_000_000,
    3_600_000_000,
    14_400_000_000,
    86_400_000_000,
    360_000_000_000,
];

/// A histogram of durations.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct DurationCounts {
    /// Number of durations in each bucket; the last one has no upper bound.
    #[bilrost(tag(1), encoding(packed))]
    pub counts: [u64; DURATION_BOUNDS_US.len() + 1],
    #[bilrost(2)]
    pub sum_us: u64,
}

impl DurationCounts {
    pub fn add(&mut self, duration_us: u64, count: u64) {
        let bucket = DURATION_BOUNDS_US
            .iter()
            .take_while(|bound| **bound < duration_us)
            .count();
        self.counts[bucket] = self.counts[bucket].saturating_add(count);
        self.sum_us = self
            .sum_us
            .saturating_add(duration_us.saturating_mul(count));
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Totals {
    /// Number of chunks that finished. The following fields count the other final states.
    #[bilrost(1)]
    pub finished: u64,
    #[bilrost(2)]
    pub failed: u64,
    #[bilrost(3)]
    pub canceled: u64,
    #[bilrost(4)]
    pub aborted: u64,
    /// Time from the submission to the first attempt of each chunk.
    #[bilrost(5)]
    pub waited: DurationCounts,
    /// Duration of each attempt that has a result.
    #[bilrost(6)]
    pub ran: DurationCounts,
    /// CPU time of the attempts that have a result, in microseconds.
    #[bilrost(7)]
    pub cpu_us: u64,
    /// Total size of the stored output files, in bytes.
    #[bilrost(8)]
    pub output_bytes: u64,
}

impl Totals {
    /// Returns the number of chunks that have ended.
    pub fn ended(&self) -> u64 {
        self.finished + self.failed + self.canceled + self.aborted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_is_not_below_it() {
        let mut counts = DurationCounts::default();
        counts.add(1_000, 2);
        counts.add(1_001, 1);
        counts.add(u64::MAX, 1);
        assert_eq!(
            (
                counts.counts[..2].to_vec(),
                counts.counts[11],
                counts.sum_us
            ),
            (vec![2, 1], 1, u64::MAX)
        );
    }
}
