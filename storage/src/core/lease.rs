//! Grace periods: once a file has been reported to a peer as stored, it is protected from deletion
//! for some time.
//!
//! The peer may be about to record the file with the masters. Until it does, the masters consider
//! the file unreferenced.

use std::collections::BTreeSet;

use wire::{Duration, FileId, Instant};

/// Maximum number of individual grace periods. Beyond this number, one grace period for all files
/// replaces them. This limits memory to a few hundred MB.
const LEASES_MAX: usize = 4_000_000;

/// The files that are in their grace period. Entries expire in two generations, so each lasts
/// between one and two periods.
#[derive(Debug, Default)]
pub struct Leases {
    young: BTreeSet<FileId>,
    old: BTreeSet<FileId>,
    /// The time at which the young generation becomes the old generation.
    turn_at: Instant,
    /// The time until which all files are protected.
    all: Instant,
}

impl Leases {
    pub fn renew(&mut self, file: FileId, lease: Duration, now: Instant) {
        self.turn(lease, now);
        if self.young.len() >= LEASES_MAX {
            self.young.clear();
            self.all = now + lease;
        }
        self.young.insert(file);
    }

    pub fn renew_all(&mut self, lease: Duration, now: Instant) {
        self.all = now + lease;
    }

    /// Drops the entries whose grace period has expired.
    pub fn turn(&mut self, lease: Duration, now: Instant) {
        if now < self.turn_at {
            return;
        }
        self.old = std::mem::take(&mut self.young);
        if now >= self.turn_at + lease {
            self.old.clear();
        }
        self.turn_at = now + lease;
    }

    pub fn has(&self, file: FileId, now: Instant) -> bool {
        now < self.all || self.young.contains(&file) || self.old.contains(&file)
    }
}
