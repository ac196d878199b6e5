//! Handles SIGTERM and SIGINT by setting a flag that the role's loop checks.

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use crossbeam::atomic::AtomicCell;
use nix::errno::Errno;
use nix::sys::signal::{SigHandler, SigSet, Signal};

use super::{end_by, ignore, restore_default, set_action};
use crate::system::bell::Bell;

const STOP_SIGNALS: [Signal; 2] = [Signal::SIGTERM, Signal::SIGINT];

static REQUESTED: AtomicBool = AtomicBool::new(false);
/// The number of the last signal that has set `REQUESTED`.
static LAST: AtomicI32 = AtomicI32::new(0);
static BELL: AtomicCell<Option<&Bell>> = AtomicCell::new(None);

// A signal handler must not take a lock.
const _: () = assert!(AtomicCell::<Option<&Bell>>::is_lock_free());

/// Reports whether the process was asked to stop. SIGPIPE is ignored, so child processes must
/// restore its default.
#[derive(Clone, Copy, Debug)]
pub struct Stop(());

impl Stop {
    /// Handles SIGTERM and SIGINT by setting the flag and ringing `bell`, and ignores SIGPIPE.
    pub fn install(bell: &Bell) -> Stop {
        // The handler may run at any later time, so this reference is never released.
        BELL.store(Some(Box::leak(Box::new(bell.clone()))));
        for signal in STOP_SIGNALS {
            stop_on(signal);
        }
        ignore(Signal::SIGPIPE);
        Stop(())
    }

    /// Blocks until SIGTERM or SIGINT arrives.
    pub fn wait() {
        for signal in STOP_SIGNALS {
            stop_on(signal);
        }
        while !REQUESTED.load(Ordering::SeqCst) {
            std::thread::park_timeout(std::time::Duration::from_millis(100));
        }
    }

    pub fn requested(&self) -> bool {
        REQUESTED.load(Ordering::SeqCst)
    }
}

/// Clears a stop request if it came from SIGINT, and returns true in that case.
pub fn take_interrupt() -> bool {
    LAST.load(Ordering::SeqCst) == libc::SIGINT && REQUESTED.swap(false, Ordering::SeqCst)
}

/// Makes SIGHUP a request to stop, like SIGTERM.
pub fn stop_on_hangup() {
    stop_on(Signal::SIGHUP);
}

/// Terminates this process with the last stop signal that it has caught, if any. A shell aborts a
/// loop only if the command died from the signal.
pub fn end_if_interrupted() {
    if let number @ 1.. = LAST.load(Ordering::SeqCst) {
        end_by(number, SigSet::empty())
    }
}

/// Restores the default actions of SIGTERM and SIGINT. Returns true if one of them has already
/// arrived, because `exec` would lose that information.
pub(crate) fn release() -> bool {
    for signal in STOP_SIGNALS {
        restore_default(signal);
    }
    REQUESTED.load(Ordering::SeqCst)
}

fn stop_on(signal: Signal) {
    set_action(signal, SigHandler::Handler(on_signal));
}

extern "C" fn on_signal(number: c_int) {
    // The interrupted code must find its own errno.
    let errno = Errno::last_raw();

    LAST.store(number, Ordering::SeqCst);
    REQUESTED.store(true, Ordering::SeqCst);
    if let Some(bell) = BELL.load() {
        bell.ring();
    }

    Errno::set_raw(errno);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_sets_the_flag_and_rings_the_bell() {
        let bell = Bell::new().unwrap();
        let stop = Stop::install(&bell);
        assert!(!stop.requested());
        nix::sys::signal::raise(Signal::SIGTERM).unwrap();
        assert!(stop.requested());
        assert!(!bell.begin_sleep());
    }
}
