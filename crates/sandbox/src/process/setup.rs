//! Startup of a slot process: prepares the process and receives its settings.

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{chdir, getpid, nice, set_child_subreaper, setsid};
use rustix::stdio::{dup2_stdin, dup2_stdout, stdin, stdout};

use super::signals::isolate_from_signals;
use crate::protocol::settings::SlotSettings;
use crate::protocol::{Malformed, SlotCommand, first_of};
use crate::tickets::Tickets;

/// Niceness of programs relative to the worker, so that busy slots do not delay heartbeats.
const NICENESS: i32 = 5;

/// Free memory that the process keeps for the next pack, in bytes.
#[cfg(target_env = "gnu")]
const KEPT_HEAP_SIZE: i32 = 2 << 20;

/// Size of the read buffer in bytes, enough for the runs that are typically appended at once.
pub(crate) const READ_SIZE: usize = 64 * 1024;

/// The kernel lacks a system call that slot processes need.
#[derive(Debug, thiserror::Error)]
#[error(
    "a worker needs close_range and openat2 of Linux 5.9 or later, but on {release} they fail: {error}"
)]
pub struct UnsupportedKernel {
    release: String,
    error: io::Error,
}

/// Fails if the kernel lacks the newest system call that slot processes need.
pub fn check_kernel() -> Result<(), UnsupportedKernel> {
    // SAFETY: no descriptor has this number, so nothing is closed.
    let closed =
        check(unsafe { libc::syscall(libc::SYS_close_range, u32::MAX, u32::MAX, 0) } as i32);
    let opened = openat2(
        CWD,
        c"/",
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::empty(),
    );

    closed
        .and(opened.map(drop).map_err(io::Error::from))
        .map_err(|error| {
            let release = rustix::system::uname()
                .release()
                .to_string_lossy()
                .into_owned();
            UnsupportedKernel { release, error }
        })
}

/// Turns this new process into a slot process, and returns its link and its tickets, which it
/// received as standard input and output.
pub(crate) fn prepare() -> io::Result<(UnixStream, Tickets)> {
    isolate_from_signals()?;
    // The worker opens files with close-on-exec, but a library that it uses might not.
    // SAFETY: this process has not opened a file yet, so no owner of one loses it.
    check(unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0) } as i32)?;

    // A separate session shields this process from terminal signals meant for the worker. Fails
    // only if this process already leads a process group, which has the same effect.
    let _ = setsid();
    set_child_subreaper(Some(getpid()))?;
    rustix::thread::set_name(c"zg-slot")?;
    // A failure is harmless.
    let _ = nice(NICENESS);

    // Keys in the worker's session keyring would pass from one account to the next. Without
    // keyrings, this fails.
    // SAFETY: a null name is valid, and means a new keyring.
    unsafe {
        libc::syscall(
            libc::SYS_keyctl,
            libc::KEYCTL_JOIN_SESSION_KEYRING,
            std::ptr::null::<libc::c_char>(),
        )
    };
    // By default, glibc returns the memory of each pack to the system, and faults it in again.
    // SAFETY: the calls only change settings of the allocator, and no other thread exists yet.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, KEPT_HEAP_SIZE / 2);
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_HEAP_SIZE);
    }

    // A working directory would keep its file system from being unmounted.
    chdir(c"/")?;

    let link = fcntl_dupfd_cloexec(stdin(), 3)?;
    let tickets = fcntl_dupfd_cloexec(stdout(), 3)?;
    let null = rustix::fs::open(c"/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    dup2_stdin(&null)?;
    dup2_stdout(&null)?;

    // If the kernel schedules tasks by session (autogroup), a process's niceness counts only within
    // its session, so the session's niceness must be set too. Other kernels do not have this file.
    let _ = std::fs::write("/proc/self/autogroup", NICENESS.to_string());
    Ok((UnixStream::from(link), Tickets::new(tickets)))
}

/// Reads the first command. Returns the bytes that follow it.
pub(crate) fn receive_settings(link: &mut UnixStream) -> io::Result<(SlotSettings, Vec<u8>)> {
    let mut incoming = Vec::new();
    loop {
        match first_of(&incoming)? {
            Some((SlotCommand::Open(settings), rest)) => return Ok((settings, rest.to_vec())),
            Some(_) => return Err(io::Error::other(Malformed)),
            None => {}
        }

        let mut bytes = [0; READ_SIZE];
        match link.read(&mut bytes)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            length => incoming.extend_from_slice(&bytes[..length]),
        }
    }
}

fn check(returned: i32) -> io::Result<i32> {
    if returned < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(returned)
    }
}
