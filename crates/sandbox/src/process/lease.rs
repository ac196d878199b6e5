//! Freezes a run when its lease expires, and lets a restarted worker detect that a slot still has
//! processes.
//!
//! The slot process has its own timer, because the worker may hang. Times are microseconds of
//! `CLOCK_BOOTTIME`, which keeps counting while the machine is suspended, as the leader's timer
//! does.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

use super::freezer::{Freezer, Reason, Traced};
use crate::linux::process_tree::ProcessTree;

/// The current time on the clock that leases use.
pub fn boot_time_us() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000
}

/// True if the lease has expired, so that the run must not continue.
pub(crate) fn has_ended(lease_end: Option<u64>) -> bool {
    lease_end.is_some_and(|end| end <= boot_time_us())
}

/// The lease of a slot's current run.
pub(crate) struct SlotLease {
    /// A timer that is readable from `end` on, until the run is frozen.
    timer: OwnedFd,
    end: Option<u64>,
    pub(crate) freezer: Freezer,
}

impl SlotLease {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
            end: None,
            freezer: Freezer::default(),
        })
    }

    pub(crate) fn timer(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }

    /// Sets the end of the lease, and thaws the run unless the new end has passed too. With `None`,
    /// the lease never expires.
    pub(crate) fn set(&mut self, end: Option<u64>) {
        if end == self.end || self.is_enforced() && has_ended(end) {
            return;
        }

        self.end = end;
        self.set_timer(end);
        self.freezer.thaw(Reason::Lease);
    }

    /// True if the run is frozen because its lease has ended.
    pub(crate) fn is_enforced(&self) -> bool {
        self.freezer.is_frozen_for(Reason::Lease)
    }

    /// True if the lease has ended, and the run has to be frozen.
    pub(crate) fn is_due(&self) -> bool {
        !self.is_enforced() && has_ended(self.end)
    }

    /// Freezes all descendants except `spared`. After an error, the caller must kill them.
    pub(crate) fn enforce(&mut self, spared: &ProcessTree) -> Result<(), Traced> {
        self.set_timer(None);
        self.freezer.freeze(Reason::Lease, spared)
    }

    fn set_timer(&self, at: Option<u64>) {
        // A time of zero disarms the timer.
        let at = at.map_or(0, |at| at.max(1));
        let setting = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec {
                tv_sec: (at / 1_000_000) as _,
                tv_nsec: (at % 1_000_000 * 1_000) as _,
            },
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &setting)
            .expect("the timer and the time are valid");
    }
}

/// Marks a slot's directory as in use until the result is dropped. `None` if its file system has no
/// locks.
pub(crate) fn lock_slot(directory: &Path) -> Option<OwnedFd> {
    let lock = open(directory).ok()?;
    flock(&lock, FlockOperation::NonBlockingLockShared).ok()?;
    Some(lock)
}

/// True while a slot process works in this directory, even if the directory was renamed since.
pub fn is_slot_in_use(directory: &Path) -> bool {
    let locked =
        open(directory).and_then(|lock| flock(lock, FlockOperation::NonBlockingLockExclusive));
    locked == Err(Errno::WOULDBLOCK)
}

fn open(directory: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(directory, flags, Mode::empty())
}
