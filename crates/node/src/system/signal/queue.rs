//! Blocks signals, so that a thread can read them as events.

use std::io;
use std::time::Duration;

use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;

/// The signals that have arrived and were not read yet.
pub struct SignalQueue(SignalFd);

pub struct Received {
    pub number: i32,
    /// The sending process. `None` for the kernel, or for a process outside this PID namespace.
    pub sender: Option<Pid>,
}

impl SignalQueue {
    /// Blocks `signals` in this thread and in threads that are started later, so it must be called
    /// before any thread is started. Children need `child::unblock_signals`.
    pub fn block(signals: SigSet) -> io::Result<Self> {
        signals.thread_block()?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        Ok(Self(SignalFd::with_flags(&signals, flags)?))
    }

    /// Waits for a signal, up to `timeout`, and returns all that have arrived.
    pub fn wait(&self, timeout: Option<Duration>) -> Vec<Received> {
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        let _ = poll(&mut [PollFd::new(&self.0, PollFlags::IN)], timeout.as_ref());

        let mut received = Vec::new();
        while let Ok(Some(info)) = self.0.read_signal() {
            received.push(Received {
                number: info.ssi_signo as i32,
                sender: i32::try_from(info.ssi_pid).ok().and_then(Pid::from_raw),
            });
        }
        received
    }
}
