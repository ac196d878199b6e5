//! Catches signals and records who has sent them, for a process that forwards only some.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicI32, Ordering};

use nix::sys::signal::{SigHandler, Signal};

use super::set_action;

/// For each signal, the process ID of its sender if the signal has arrived and has not been taken
/// yet, and 0 otherwise.
static SENDERS: [AtomicI32; 32] = [const { AtomicI32::new(0) }; 32];

/// Makes `signals` have no effect other than on `take_sender`.
pub fn record_senders(signals: &[Signal]) {
    extern "C" fn record(number: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
        // SAFETY: the kernel passes a valid pointer.
        let sender = unsafe { (*info).si_pid() };
        SENDERS[number as usize].store(sender, Ordering::Relaxed);
    }

    for signal in signals {
        set_action(*signal, SigHandler::SigAction(record));
    }
}

/// Returns the ID of the last process that has sent `signal` since the previous call. The kernel
/// and processes outside this PID namespace have no ID.
pub fn take_sender(signal: Signal) -> Option<i32> {
    let sender = SENDERS[signal as usize].swap(0, Ordering::Relaxed);
    (sender != 0).then_some(sender)
}
