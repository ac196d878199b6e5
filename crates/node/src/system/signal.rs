//! Handles SIGTERM and SIGINT by setting a flag that the role's loop checks.

use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, Ordering};

use crate::system::bell::{Bell, BellState};

static REQUESTED: AtomicBool = AtomicBool::new(false);
/// The number of the last signal that has set `REQUESTED`.
static LAST: AtomicI32 = AtomicI32::new(0);
static BELL: AtomicPtr<BellState> = AtomicPtr::new(ptr::null_mut());

/// Reports whether the process was asked to stop. SIGPIPE is ignored, so child processes must
/// restore its default.
#[derive(Clone, Copy, Debug)]
pub struct Stop(());

impl Stop {
    /// Handles SIGTERM and SIGINT by setting the flag and ringing `bell`, and ignores SIGPIPE.
    pub fn install(bell: &Bell) -> Stop {
        // The handler may run at any later time, so this reference is never released.
        BELL.store(Arc::into_raw(bell.0.clone()).cast_mut(), Ordering::SeqCst);
        set_action(
            libc::SIGTERM,
            on_signal as extern "C" fn(libc::c_int) as libc::sighandler_t,
        );
        set_action(
            libc::SIGINT,
            on_signal as extern "C" fn(libc::c_int) as libc::sighandler_t,
        );
        set_action(libc::SIGPIPE, libc::SIG_IGN);
        Stop(())
    }

    /// Blocks until SIGTERM or SIGINT arrives.
    pub fn wait() {
        set_action(
            libc::SIGTERM,
            on_signal as extern "C" fn(libc::c_int) as libc::sighandler_t,
        );
        set_action(
            libc::SIGINT,
            on_signal as extern "C" fn(libc::c_int) as libc::sighandler_t,
        );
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
    set_action(
        libc::SIGHUP,
        on_signal as extern "C" fn(libc::c_int) as libc::sighandler_t,
    );
}

/// Terminates this process with SIGPIPE, as a write to a closed pipe terminates other programs.
pub fn end_by_broken_pipe() -> ! {
    end_by(libc::SIGPIPE)
}

/// Terminates this process with SIGINT if it has caught that signal. A shell aborts a loop only if
/// the command died from the signal.
pub fn end_if_interrupted() {
    if LAST.load(Ordering::SeqCst) == libc::SIGINT {
        end_by(libc::SIGINT)
    }
}

fn end_by(signal: libc::c_int) -> ! {
    set_action(signal, libc::SIG_DFL);
    // SAFETY: it takes no pointer.
    unsafe { libc::raise(signal) };
    // The signal is blocked.
    std::process::exit(128 + signal)
}

/// Restores the default actions of SIGTERM and SIGINT. Returns true if one of them has already
/// arrived, because `exec` would lose that information.
pub(crate) fn release() -> bool {
    set_action(libc::SIGTERM, libc::SIG_DFL);
    set_action(libc::SIGINT, libc::SIG_DFL);
    REQUESTED.load(Ordering::SeqCst)
}

/// Makes SIGHUP have no effect. Unlike an ignored signal, a handler is not inherited by programs
/// that this process starts.
pub fn ignore_hangup() {
    extern "C" fn on_hangup(_: libc::c_int) {}
    set_action(
        libc::SIGHUP,
        on_hangup as extern "C" fn(libc::c_int) as libc::sighandler_t,
    );
}

/// Turns SIGPIPE into an error for this thread and those that it starts. `zg` lets the signal end
/// the process, which must not happen because a child process has exited.
pub fn block_broken_pipe() {
    // SAFETY: the set is initialized before it is used, and only this thread's mask changes.
    unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigemptyset(&raw mut signals);
        libc::sigaddset(&raw mut signals, libc::SIGPIPE);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut());
    }
}

extern "C" fn on_signal(number: libc::c_int) {
    // SAFETY: __errno_location points to this thread's errno.
    let errno = unsafe { *libc::__errno_location() };
    LAST.store(number, Ordering::SeqCst);
    REQUESTED.store(true, Ordering::SeqCst);
    let bell = BELL.load(Ordering::SeqCst);
    // SAFETY: null, or leaked by `install`. Ringing uses only atomics and write(2), which signal
    // handlers may do.
    if let Some(bell) = unsafe { bell.as_ref() } {
        bell.ring();
    }
    // SAFETY: as above; the interrupted code must find its own errno.
    unsafe { *libc::__errno_location() = errno };
}

fn set_action(signal: libc::c_int, handler: libc::sighandler_t) {
    // SAFETY: a zeroed sigaction is a valid one; handler, flags and mask are then set.
    let status = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler;
        action.sa_flags = libc::SA_RESTART;
        libc::sigemptyset(&mut action.sa_mask);
        libc::sigaction(signal, &action, ptr::null_mut())
    };
    assert_eq!(status, 0, "this signal can be caught");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_sets_the_flag_and_rings_the_bell() {
        let bell = Bell::new().unwrap();
        let stop = Stop::install(&bell);
        assert!(!stop.requested());
        // SAFETY: raise runs the handler installed above in this thread.
        unsafe { libc::raise(libc::SIGTERM) };
        assert!(stop.requested());
        assert!(!bell.begin_sleep());
    }
}
