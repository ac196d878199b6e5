//! The signals that a slot process receives.
//!
//! All signals are blocked. SIGCHLD interrupts the wait of the main loop, and SIGTERM and SIGCONT
//! are read from a descriptor.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::signal::{
    SaFlags, SigAction, SigHandler, SigSet, SigmaskHow, Signal, sigaction, sigprocmask,
};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::{Pid, WaitOptions, kill_process, waitpid};

use crate::protocol::SlotReport;

/// Blocks all signals and resets their actions. A service manager that signals the whole service
/// must not end slots before the worker has drained them, and programs must start without ignored
/// signals.
pub(super) fn isolate_from_signals() -> io::Result<()> {
    extern "C" fn wake(_signal: i32) {}

    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), None)?;

    // With the default action, SIGCHLD would not interrupt a wait.
    let action = SigAction::new(SigHandler::Handler(wake), SaFlags::empty(), SigSet::empty());

    // SAFETY: the handler does nothing, so it may run anywhere. The calls for signals that cannot
    // be changed fail harmlessly.
    unsafe {
        // `nix` cannot name the real-time signals.
        for signal in 1..=libc::SIGRTMAX() {
            libc::signal(signal, libc::SIG_DFL);
        }
        sigaction(Signal::SIGCHLD, &action)?;
    }
    Ok(())
}

/// A signal mask that blocks everything but SIGCHLD. It is in effect only while the main loop
/// waits, so that no child's exit is missed.
pub(super) fn waiting_mask() -> SigSet {
    let mut mask = SigSet::all();
    mask.remove(Signal::SIGCHLD);
    mask
}

/// Waits for the process in the sandbox, and returns its exit code. Forwards SIGTERM to it.
pub(super) fn wait_for(child: Pid) -> io::Result<i32> {
    let awaited = Signal::SIGCHLD | Signal::SIGTERM;
    loop {
        if let Some((_, status)) = waitpid(Some(child), WaitOptions::NOHANG)? {
            return Ok(status.exit_status().unwrap_or(1));
        }

        if awaited.wait() == Ok(Signal::SIGTERM) {
            kill_process(child, rustix::process::Signal::TERM)?;
        }
    }
}

/// The signals with which a slot process is stopped from outside: SIGTERM, and the SIGCONT that may
/// announce it.
pub(super) struct StopSignals(SignalFd);

impl StopSignals {
    pub(super) fn open() -> io::Result<Self> {
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        let signals = Signal::SIGTERM | Signal::SIGCONT;
        Ok(Self(SignalFd::with_flags(&signals, flags)?))
    }

    /// Consumes pending signals until one came from outside the sandbox, where no program runs, and
    /// returns its report.
    pub(super) fn take(&self) -> Option<SlotReport> {
        // A program may keep sending signals, so each of the two is read at most once.
        let mut pending = std::iter::from_fn(|| self.0.read_signal().ok()?).take(2);

        // A process can forge the sender of a queued signal, but not the code of `kill`.
        let signal =
            pending.find(|signal| signal.ssi_pid == 0 && signal.ssi_code == libc::SI_USER)?;
        if signal.ssi_signo == Signal::SIGTERM as u32 {
            Some(SlotReport::Signaled)
        } else {
            Some(SlotReport::Continued)
        }
    }
}

impl AsFd for StopSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
