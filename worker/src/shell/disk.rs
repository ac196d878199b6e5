//! Monitors free disk space, so that the run that uses the most can be killed before the disk is full.
//!
//! A program may write any number of files anywhere, and `RLIMIT_FSIZE` would also limit its files on other disks.
//! Therefore free space is measured, more often the less there is. One measurement takes about a microsecond.

use std::path::PathBuf;

use node::disk::free_bytes;
use wire::{Duration, Instant};

/// Assumed maximum write rate of all programs, in bytes per second.
const FILL_RATE: u64 = 2 << 30;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

pub(super) struct DiskMonitor {
    root: PathBuf,
    pub(super) free_bytes_min: u64,
    /// Free bytes at the last measurement.
    pub(super) free_bytes: u64,
    /// Time of the next measurement.
    pub(super) due: Instant,
}

impl DiskMonitor {
    pub(super) fn new(root: PathBuf, free_bytes_min: u64) -> Self {
        Self { root, free_bytes_min, free_bytes: u64::MAX, due: Instant::default() }
    }

    pub(super) fn is_low(&self) -> bool {
        self.free_bytes < self.free_bytes_min
    }

    /// Minimum disk usage, in bytes, for which a run is killed. A run is ended only for its own bytes: they have to be a
    /// good part of the space that must stay free. Otherwise something else is filling the disk.
    pub(super) fn held_bytes_min(&self) -> u64 {
        self.free_bytes_min / 4
    }

    /// True if writes are likely to fail.
    pub(super) fn is_full(&self) -> bool {
        self.free_bytes < 1 << 20
    }

    pub(super) fn measure(&mut self, now: Instant) {
        self.free_bytes = free_bytes(&self.root);
        self.due = now + time_to_fill(self.free_bytes.saturating_sub(self.free_bytes_min));
    }
}

/// Time until these free bytes could be used up.
fn time_to_fill(bytes: u64) -> Duration {
    let millis = bytes / (FILL_RATE / 1000);
    Duration::from_millis(millis).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Formats a size for people: `12.5 MiB`.
pub(super) fn mebibytes(bytes: u64) -> String {
    let tenths = bytes / ((1 << 20) / 10);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_measured_more_often_the_less_there_is() {
        let millis = [0, 1 << 20, 1 << 30, 1 << 40].map(|bytes| time_to_fill(bytes).as_millis());
        assert_eq!(millis, [20, 20, 500, 1000]);
    }

    #[test]
    fn sizes_are_formatted_for_people() {
        assert_eq!([0, 1 << 19, 128 << 20].map(mebibytes), ["0.0 MiB", "0.5 MiB", "128.0 MiB"]);
    }
}
