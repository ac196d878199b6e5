//! A histogram of durations, written by one thread and read by others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::text::Buckets;

/// Upper bounds of the buckets in microseconds, chosen to cover fsync times from a fast disk to a
/// hanging one.
const BOUNDS_US: [u64; 10] = [
    100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 3_000_000,
];

#[derive(Debug, Default)]
pub struct Histogram {
    /// Number of durations in each bucket; the last one has no upper bound.
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    pub fn observe(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US
            .iter()
            .take_while(|bound| **bound < micros)
            .count();
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(micros, Ordering::Relaxed);
    }

    pub fn read(&self) -> Buckets {
        let counts = self
            .counts
            .iter()
            .map(|count| count.load(Ordering::Relaxed));
        Buckets::new(&BOUNDS_US, counts, self.sum_us.load(Ordering::Relaxed))
    }
}
