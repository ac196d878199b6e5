//! Signals as events for the main loop of `zg dev`, a server, or `zg alloc`.

use std::cell::Cell;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::time::Duration;

use client::report::Failure;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use wire::ErrorCode;

/// SIGINT, SIGTERM, SIGHUP and SIGCHLD, blocked for the whole process and read here.
pub struct Signals {
    fd: OwnedFd,
    stops_at_hangup: bool,
    /// True if the last stop signal was SIGINT.
    pub was_interrupt: Cell<bool>,
}

impl Signals {
    /// Blocks the signals in this thread and in threads that are started later. SIGHUP has no
    /// effect, unless `stops_at_hangup`.
    pub fn take(stops_at_hangup: bool) -> Result<Signals, Failure> {
        let failed = || {
            Failure::new(
                ErrorCode::System,
                format!("cannot receive signals: {}", io::Error::last_os_error()),
            )
        };

        // SAFETY: the set is initialised by `sigemptyset` before it is used; the calls keep no
        // pointer to it.
        let fd = unsafe {
            let mut set: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut set);
            for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGCHLD] {
                libc::sigaddset(&mut set, signal);
            }
            // A write to a closed terminal or pipe must not end this process before it has cleaned
            // up.
            libc::signal(libc::SIGPIPE, libc::SIG_IGN);
            if libc::sigprocmask(libc::SIG_BLOCK, &set, std::ptr::null_mut()) != 0 {
                return Err(failed());
            }
            libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK)
        };
        if fd < 0 {
            return Err(failed());
        }

        // SAFETY: the descriptor is new and has no other owner.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(Signals {
            fd,
            stops_at_hangup,
            was_interrupt: Cell::new(false),
        })
    }

    /// Undoes `take` in a child, between fork and exec.
    pub fn restore() -> io::Result<()> {
        // SAFETY: plain system calls on this process; the set is initialised before it is used.
        unsafe {
            let mut none: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut none);
            if libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut()) != 0 {
                return Err(io::Error::last_os_error());
            }
            libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        }
        Ok(())
    }

    /// Waits for a signal, up to `timeout`. Returns true if a stop signal has arrived.
    pub fn wait(&self, timeout: Option<Duration>) -> bool {
        // Rounded up, so that the caller's deadline has passed afterwards.
        let timeout =
            timeout.and_then(|timeout| Timespec::try_from(timeout + Duration::from_millis(1)).ok());
        let _ = poll(
            &mut [PollFd::new(&self.fd, PollFlags::IN)],
            timeout.as_ref(),
        );
        let mut must_stop = false;
        let mut info = [0; size_of::<libc::signalfd_siginfo>()];
        while rustix::io::read(&self.fd, &mut info) == Ok(info.len()) {
            // The first field is the number of the signal.
            let is = |signal: libc::c_int| info.starts_with(&signal.to_ne_bytes());
            if is(libc::SIGINT) || is(libc::SIGTERM) || is(libc::SIGHUP) && self.stops_at_hangup {
                self.was_interrupt.set(is(libc::SIGINT));
                must_stop = true;
            }
        }
        must_stop
    }
}
