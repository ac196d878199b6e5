//! Unix signals: how this process reacts to them, and how it sends them.
//!
//! A process receives signals in one of three ways. `Stop` turns SIGTERM and SIGINT into a flag for
//! a poll loop. A `SignalQueue` blocks signals and reads them in order. `record_senders` notes who
//! has sent a signal, without blocking it.
//!
//! A child process inherits blocked and ignored signals, but no handlers. See `child`.

mod queue;
mod senders;
mod stop;

use std::ffi::c_int;
use std::io;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, raise, sigaction};
pub use nix::sys::signal::{SigSet, Signal};

pub use queue::{Received, SignalQueue};
pub use senders::{record_senders, take_sender};
pub(crate) use stop::release;
pub use stop::{Stop, end_if_interrupted, stop_on_hangup, take_interrupt};

/// Ignores a signal, also in the programs that this process starts.
pub fn ignore(signal: Signal) {
    set_action(signal, SigHandler::SigIgn);
}

pub fn restore_default(signal: Signal) {
    set_action(signal, SigHandler::SigDfl);
}

/// Makes SIGHUP have no effect. Unlike an ignored signal, a handler is not inherited by programs
/// that this process starts.
pub fn ignore_hangup() {
    extern "C" fn on_hangup(_: c_int) {}

    set_action(Signal::SIGHUP, SigHandler::Handler(on_hangup));
}

/// Turns SIGHUP into SIGTERM, unless it is ignored, as under `nohup`.
pub fn terminate_on_hangup() {
    extern "C" fn on_hangup(_: c_int) {
        let _ = raise(Signal::SIGTERM);
    }

    let before = set_action(Signal::SIGHUP, SigHandler::Handler(on_hangup));
    if matches!(before, SigHandler::SigIgn) {
        ignore(Signal::SIGHUP);
    }
}

/// Turns SIGPIPE into an error for this thread and those that it starts. `zg` lets the signal end
/// the process, which must not happen because a child process has exited.
pub fn block_broken_pipe() {
    let signals = SigSet::from(Signal::SIGPIPE);
    signals.thread_block().expect("the set is valid");
}

/// Terminates this process with SIGPIPE, as a write to a closed pipe terminates other programs.
pub fn end_by_broken_pipe() -> ! {
    end_by(libc::SIGPIPE, SigSet::empty())
}

/// Terminates this process with a signal, which may be a real-time signal. `blocked` are the
/// signals that this process has blocked itself.
pub fn end_by(number: c_int, blocked: SigSet) -> ! {
    // SAFETY: neither call takes a pointer, and no handler is installed.
    unsafe {
        libc::signal(number, libc::SIG_DFL);
        libc::raise(number);
    }
    let _ = blocked.thread_unblock();

    // The signal is still blocked.
    std::process::exit(128 + number)
}

/// Sends a signal to a process, or with a negative `pid` to a process group. Unlike the calls of
/// `nix` and `rustix`, it can send real-time signals.
pub fn send(pid: i32, number: c_int) -> io::Result<()> {
    // SAFETY: the call takes no pointer.
    match unsafe { libc::kill(pid, number) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets the action of a signal, and returns the previous one. Interrupted system calls restart.
fn set_action(signal: Signal, handler: SigHandler) -> SigHandler {
    let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: the handlers of this module use only atomics and async-signal-safe calls, and the
    // previous handler is never called.
    let before = unsafe { sigaction(signal, &action) };
    before.expect("this signal can be caught").handler()
}
