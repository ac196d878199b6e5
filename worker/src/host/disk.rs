//! Monitors the free bytes and inodes of the disk, so that the run that uses the most can be killed
//! before the disk is full.
//!
//! A program may write any number of files anywhere, and `RLIMIT_FSIZE` would also limit its files
//! on other disks. Therefore free space is measured, more often the less there is. One measurement
//! takes about a microsecond.

use std::path::PathBuf;

use node::disk::{free_bytes, inodes};
use wire::{Duration, Instant};

use crate::core::{DiskResource, DiskUsage};

pub(crate) const RESOURCES: [DiskResource; 2] = [DiskResource::Bytes, DiskResource::Inodes];
/// One inode must stay free for every this many bytes that must stay free. This is the default
/// ratio of ext4.
const BYTES_PER_INODE: u64 = 16 << 10;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The last measurement of one resource, in its units.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gauge {
    pub(crate) free: u64,
    /// The amount that must stay free.
    pub(crate) free_min: u64,
    /// Below this amount, writes are likely to fail.
    full_below: u64,
    /// The assumed maximum amount that all programs together consume per second.
    fill_rate: u64,
}

impl Gauge {
    fn of_bytes(free: u64, free_min: u64) -> Self {
        Self {
            free,
            free_min,
            full_below: 1 << 20,
            fill_rate: 2 << 30,
        }
    }

    fn of_inodes(free: u64, free_min: u64) -> Self {
        Self {
            free,
            free_min,
            full_below: 16,
            fill_rate: 500_000,
        }
    }

    pub(crate) fn is_low(&self) -> bool {
        self.free < self.free_min
    }

    pub(crate) fn is_full(&self) -> bool {
        self.free < self.full_below
    }

    /// The shortest time after which the resource could be low.
    fn time_to_fill(&self) -> Duration {
        let millis = self.free.saturating_sub(self.free_min) / (self.fill_rate / 1000);
        Duration::from_millis(millis).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

pub(crate) struct DiskMonitor {
    root: PathBuf,
    pub(crate) bytes: Gauge,
    pub(crate) inodes: Gauge,
    /// The disk usage when the disk was last full. The cause may have been removed by the time an
    /// affected program exits.
    pub(crate) last_full: Option<DiskUsage>,
    /// Time of the next measurement.
    pub(crate) due: Instant,
}

impl DiskMonitor {
    pub(crate) fn new(root: PathBuf, free_bytes_min: u64) -> Self {
        Self {
            root,
            bytes: Gauge::of_bytes(u64::MAX, free_bytes_min),
            inodes: Gauge::of_inodes(u64::MAX, 0),
            last_full: None,
            due: Instant::default(),
        }
    }

    pub(crate) fn free_bytes_min(&self) -> u64 {
        self.bytes.free_min
    }

    pub(crate) fn is_low(&self) -> bool {
        self.bytes.is_low() || self.inodes.is_low()
    }

    /// The disk usage when the disk was full, if that happened while this run's program was
    /// running.
    pub(crate) fn usage_when_full(&self, run: u64) -> Option<DiskUsage> {
        let usage = self.last_full.as_ref()?;
        usage.runs.contains_key(&run).then(|| usage.clone())
    }

    pub(crate) fn gauge(&self, resource: DiskResource) -> Gauge {
        match resource {
            DiskResource::Bytes => self.bytes,
            DiskResource::Inodes => self.inodes,
        }
    }

    pub(crate) fn measure(&mut self, now: Instant) {
        self.bytes.free = free_bytes(&self.root);
        if let Some(inodes) = inodes(&self.root) {
            // A disk with few inodes must still be able to run programs.
            let free_min = (self.bytes.free_min / BYTES_PER_INODE).min(inodes.total / 4);
            self.inodes = Gauge::of_inodes(inodes.free, free_min);
        }
        self.due = now + self.bytes.time_to_fill().min(self.inodes.time_to_fill());
    }
}

/// Formats a size for people: `12.5 MiB`.
pub(crate) fn mebibytes(bytes: u64) -> String {
    let tenths = bytes / ((1 << 20) / 10);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_measured_more_often_the_less_there_is() {
        let millis = [0, 1 << 20, 1 << 30, 1 << 40]
            .map(|bytes| Gauge::of_bytes(bytes, 0).time_to_fill().as_millis());
        assert_eq!(millis, [20, 20, 500, 1000]);

        let millis = [0, 58_000, 1 << 30]
            .map(|free| Gauge::of_inodes(free, 8_000).time_to_fill().as_millis());
        assert_eq!(millis, [20, 100, 1000]);
    }

    #[test]
    fn sizes_are_formatted_for_people() {
        assert_eq!(
            [0, 1 << 19, 128 << 20].map(mebibytes),
            ["0.0 MiB", "0.5 MiB", "128.0 MiB"]
        );
    }
}
