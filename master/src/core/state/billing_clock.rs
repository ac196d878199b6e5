//! The longest run time that a worker may claim.

use wire::WallTime;

/// The log's time, as the limit of the run time that a worker may claim.
#[derive(Clone, Copy, Debug)]
pub struct BillingClock {
    pub stamp: WallTime,
    /// See `State::stalled_at`. Jobs that were submitted by then are older than their stamps
    /// indicate.
    pub stalled_at: WallTime,
}

impl BillingClock {
    /// Minimum amount by which an entry's stamp must precede an earlier stamp for the clocks to
    /// count as set back, in microseconds.
    pub const STALL_MIN_US: u64 = 1_000_000;

    /// The longest time that may have passed since `stamp`, in microseconds.
    pub(super) fn since_max(self, stamp: WallTime) -> u64 {
        if stamp <= self.stalled_at {
            return u64::MAX;
        }
        // A shorter stall is not recorded. It happens when the clock of a new leader is a little
        // behind.
        self.stamp
            .0
            .saturating_sub(stamp.0)
            .saturating_add(Self::STALL_MIN_US)
    }
}
