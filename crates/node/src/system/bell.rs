//! Wakes a poll loop from any thread.
//!
//! A thread first pushes an item to a channel and then rings the bell. The loop first clears the
//! bell and then drains its channels, so it misses no item. An atomic records whether the loop is
//! awake or asleep, and whether the bell has rung since the loop last checked. Only a ring during
//! sleep needs a system call.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::event::EventfdFlags;

const AWAKE: u8 = 0;
const RUNG: u8 = 1;
const ASLEEP: u8 = 2;

/// Wakes one poll loop. Clones wake the same loop.
#[derive(Clone, Debug)]
pub struct Bell(Arc<BellState>);

#[derive(Debug)]
struct BellState {
    eventfd: OwnedFd,
    state: AtomicU8,
}

impl Bell {
    pub fn new() -> io::Result<Bell> {
        Ok(Bell(Arc::new(BellState {
            eventfd: eventfd()?,
            state: AtomicU8::new(AWAKE),
        })))
    }

    /// Makes the loop check its channels soon. Push the item before calling this. It uses only
    /// atomics and write(2), so signal handlers may call it.
    pub fn ring(&self) {
        if self.0.state.swap(RUNG, Ordering::SeqCst) == ASLEEP {
            // This fails only if the eventfd's counter is at its maximum, and then it is readable
            // anyway.
            let _ = rustix::io::write(&self.0.eventfd, &1u64.to_ne_bytes());
        }
    }

    /// Prepares for sleep; call this before the loop sleeps. Returns false if the bell was rung
    /// since the last check, in which case the loop must not sleep.
    pub(crate) fn begin_sleep(&self) -> bool {
        self.0
            .state
            .compare_exchange(AWAKE, ASLEEP, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok()
    }

    /// Ends the sleep; call this after the loop wakes up, before it drains its channels.
    /// `is_readable` is the result of polling `fd`; it cannot be derived from the state, because a
    /// ring changes the state before it writes to the eventfd.
    pub(crate) fn end_sleep(&self, is_readable: bool) {
        self.0.state.store(AWAKE, Ordering::SeqCst);
        if is_readable {
            // Resets the eventfd. If its counter is zero, the read returns at once (EAGAIN).
            let _ = rustix::io::read(&self.0.eventfd, &mut [0; 8]);
        }
    }

    /// Returns a descriptor that becomes readable when the bell rings during sleep.
    pub(crate) fn fd(&self) -> RawFd {
        self.0.eventfd.as_raw_fd()
    }
}

pub(crate) fn eventfd() -> io::Result<OwnedFd> {
    Ok(rustix::event::eventfd(
        0,
        EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    fn readable(bell: &Bell) -> bool {
        poll(
            &mut [PollFd::new(&bell.0.eventfd, PollFlags::IN)],
            Some(&Timespec::default()),
        ) == Ok(1)
    }

    #[test]
    fn a_ring_while_awake_prevents_sleep_without_a_system_call() {
        let bell = Bell::new().unwrap();
        bell.ring();
        assert!(!readable(&bell));
        assert!(!bell.begin_sleep());
        bell.end_sleep(false);
        assert!(bell.begin_sleep());
    }

    #[test]
    fn rings_during_sleep_wake_the_loop_once() {
        let bell = Bell::new().unwrap();
        assert!(bell.begin_sleep());
        bell.ring();
        bell.ring();
        assert!(readable(&bell));
        bell.end_sleep(true);
        assert!(!readable(&bell));
        assert!(bell.begin_sleep());
    }
}
