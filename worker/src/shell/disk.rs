//! Monitors free disk space, so that the run that uses the most can be killed before the disk is
//! full.
//!
//! A program may write any number of files anywhere, and `RLIMIT_FSIZE` would also limit its files
//! on other disks. Therefore free space is measured, more often the less there is. One measurement
//! takes about a microsecond.

use std::path::PathBuf;

use node::disk::free_bytes;
use wire::{Duration, Instant};

use super::{Shell, ShellError};
use crate::core::{DiskUsage, Event, SlotIndex};

/// Assumed maximum write rate of all programs, in bytes per second.
const FILL_RATE: u64 = 2 << 30;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

pub(super) struct DiskMonitor {
    root: PathBuf,
    free_bytes_min: u64,
    /// Free bytes at the last measurement.
    free_bytes: u64,
    /// Time of the next measurement.
    pub(super) due: Instant,
}

impl DiskMonitor {
    pub(super) fn new(root: PathBuf, free_bytes_min: u64) -> Self {
        Self {
            root,
            free_bytes_min,
            free_bytes: u64::MAX,
            due: Instant::default(),
        }
    }

    pub(super) fn is_low(&self) -> bool {
        self.free_bytes < self.free_bytes_min
    }

    /// True if writes are likely to fail.
    pub(super) fn is_full(&self) -> bool {
        self.free_bytes < 1 << 20
    }

    fn measure(&mut self, now: Instant) {
        self.free_bytes = free_bytes(&self.root);
        self.due = now + time_to_fill(self.free_bytes.saturating_sub(self.free_bytes_min));
    }
}

impl Shell {
    /// Measures the free disk space, and reports to the core what fills the disk if there is too
    /// little.
    pub(super) fn check_disk(&mut self) -> Result<(), ShellError> {
        let was_low = self.disk.is_low();
        self.disk.measure(self.now);

        // The cache gives way before anything is killed.
        let mut may_shrink = true;
        while self.disk.is_low() && may_shrink {
            may_shrink = self.inputs.give_way()
                || self
                    .inputs
                    .software
                    .clone()
                    .give_way(|path| self.discard(path));
            self.disk.measure(self.now);
        }

        let is_low = self.disk.is_low();
        if is_low != was_low {
            let free = self.disk.free_bytes;
            let free_bytes_min = self.disk.free_bytes_min;
            if is_low {
                tracing::error!(
                    free,
                    free_bytes_min,
                    "the disk is almost full: no program starts until space is free"
                );
            } else {
                tracing::info!(free, free_bytes_min, "the disk has enough free space again");
            }
            self.step(Event::DiskLow { is_low })?;
        }

        if is_low && !self.sweeper.is_busy() {
            self.step(Event::DiskMeasured {
                usage: &self.disk_usage(),
            })?;
        }
        Ok(())
    }

    pub(super) fn disk_usage(&self) -> DiskUsage {
        DiskUsage {
            free_bytes: self.disk.free_bytes,
            free_bytes_min: self.disk.free_bytes_min,
            outbox_bytes: self.directory.held_by_outbox(),
            run_bytes: self.runs.slots.run_bytes(),
        }
    }

    /// Kills a run that uses `bytes` of the disk, and notes the reason for its standard error.
    pub(super) fn evict(
        &mut self,
        slot: SlotIndex,
        run: u64,
        bytes: u64,
        is_engine_to_blame: bool,
    ) {
        let [held, free, least] =
            [bytes, self.disk.free_bytes, self.disk.free_bytes_min].map(mebibytes);
        let why = if is_engine_to_blame {
            "this run was stopped because outputs that wait for storage fill the disk of its worker"
                .to_owned()
        } else {
            format!(
                "this run filled the disk of its worker and was killed: it used {held} while {free} were free, and \
                 {least} must stay free. Only the first part of its standard output and error is kept"
            )
        };

        let current = self.runs.slots.current(slot);
        tracing::error!(job = %current.run.job.id, chunk = current.run.chunk, slot, run, why);
        current.overfull = Some(why);
        self.kill(slot, run);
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
        assert_eq!(
            [0, 1 << 19, 128 << 20].map(mebibytes),
            ["0.0 MiB", "0.5 MiB", "128.0 MiB"]
        );
    }
}
