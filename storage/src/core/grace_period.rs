//! Grace periods: once a file has been reported to a peer as stored, it is protected from deletion
//! for some time.
//!
//! The peer may be about to record the file with the masters. Until it does, the masters consider
//! the file unreferenced.

use std::collections::BTreeSet;

use wire::{Duration, FileId, Instant};

/// Maximum number of individual grace periods. Beyond this number, one grace period for all files
/// replaces them. This limits memory to a few hundred MB.
const GRACE_PERIODS_MAX: usize = 4_000_000;

/// The files that are in their grace period. Entries expire in two generations, so each lasts
/// between one and two periods.
#[derive(Debug, Default)]
pub struct GracePeriods {
    young: BTreeSet<FileId>,
    old: BTreeSet<FileId>,
    /// The time at which the young generation becomes the old generation.
    turn_at: Instant,
    /// The time until which all files are protected.
    all: Instant,
}

impl GracePeriods {
    pub fn renew(&mut self, file: FileId, grace_period: Duration, now: Instant) {
        self.turn(grace_period, now);
        if self.young.len() >= GRACE_PERIODS_MAX {
            self.young.clear();
            self.all = now + grace_period;
        }
        self.young.insert(file);
    }

    pub fn renew_all(&mut self, grace_period: Duration, now: Instant) {
        self.all = now + grace_period;
    }

    /// Drops the entries whose grace period has expired.
    pub fn turn(&mut self, grace_period: Duration, now: Instant) {
        if now < self.turn_at {
            return;
        }
        self.old = std::mem::take(&mut self.young);
        if now >= self.turn_at + grace_period {
            self.old.clear();
        }
        self.turn_at = now + grace_period;
    }

    pub fn has(&self, file: FileId, now: Instant) -> bool {
        now < self.all || self.young.contains(&file) || self.old.contains(&file)
    }
}
