//! The watchdog process of the mount: unmounts it when the worker can no longer answer requests.
//!
//! A process that reads from the mount waits for the worker. If the worker is killed, its mount
//! fails every request; if it is stopped, every process that touches the mount hangs. The worker
//! therefore sends a heartbeat each second. If the worker exits, the watchdog unmounts at once. If
//! heartbeats stop, it unmounts only if a request is waiting: a short pause is harmless while no
//! process is reading. The watchdog never accesses the mount itself, since it would hang too.

use std::fs;
use std::io;
use std::path::Path;

use node::signal::Signal;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::mount::MountFlags;
use rustix::process::{chdir, setsid};
use rustix::stdio::stdin;

use crate::mount::mount_table::{self, remove_directories, unmount_all};

/// How long to wait for one heartbeat.
const HEARTBEAT_TIMEOUT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// Consecutive missed heartbeats after which the worker counts as stopped.
const MISSED_MAX: u32 = 8;

/// Watches the mount `source` at `path` until it is unmounted.
pub fn run(path: &Path, source: &str) {
    detach();
    let mut missed = 0;
    loop {
        match receive() {
            Heartbeat::Received => missed = 0,
            Heartbeat::Missed => missed += 1,
            Heartbeat::WorkerExited => {
                unmount_all(path, source);
                return remove_directories(path);
            }
        }
        let is_stopped = missed >= MISSED_MAX;
        if is_stopped && has_waiting_requests(path, source) {
            tracing::error!(path = %path.display(), "the worker is not answering reads of its mount: unmounting");
            // If the worker continues, it mounts again and starts another watchdog.
            unmount_all(path, source);
            return remove_directories(path);
        }
    }
}

/// Detaches this process from the worker's session, so that signals to the worker do not end it.
fn detach() {
    let _ = (setsid(), chdir(c"/"));
    for signal in [
        Signal::SIGINT,
        Signal::SIGTERM,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ] {
        node::signal::ignore(signal);
    }
}

enum Heartbeat {
    Received,
    Missed,
    /// The worker has exited.
    WorkerExited,
}

fn receive() -> Heartbeat {
    // An interrupted wait counts as a missed heartbeat, slightly too early.
    if !matches!(
        poll(
            &mut [PollFd::new(&stdin(), PollFlags::IN)],
            Some(&HEARTBEAT_TIMEOUT)
        ),
        Ok(1..)
    ) {
        return Heartbeat::Missed;
    }
    match rustix::io::read(stdin(), &mut [0u8; 4096]) {
        Ok(1..) => Heartbeat::Received,
        Err(Errno::INTR) => Heartbeat::Missed,
        Ok(0) | Err(_) => Heartbeat::WorkerExited,
    }
}

/// Returns true if the kernel has unanswered requests for the mount, or if that cannot be
/// determined.
fn has_waiting_requests(path: &Path, source: &str) -> bool {
    let mounts = mount_table::find(source).unwrap_or_default();
    if mounts.is_empty() {
        return true;
    }

    let waiting = |connections: &Path| {
        for mount in &mounts {
            let connection = connections.join(mount.connection.to_string());
            if fs::read_to_string(connection.join("waiting"))?.trim() != "0" {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let public = waiting(Path::new("/sys/fs/fuse/connections"));
    public
        .or_else(|_| in_private_control(path, waiting))
        .unwrap_or(true)
}

/// Mounts the kernel's FUSE control file system in a directory next to `path`, calls `look` on it,
/// and unmounts it.
fn in_private_control(path: &Path, look: impl Fn(&Path) -> io::Result<bool>) -> io::Result<bool> {
    let directory = path.with_file_name("control");
    fs::create_dir_all(&directory)?;
    let mounted = rustix::mount::mount(c"none", &directory, c"fusectl", MountFlags::RDONLY, None);
    let waiting = mounted.map_err(io::Error::from).and_then(|()| {
        let waiting = look(&directory);
        mount_table::unmount(&directory)?;
        waiting
    });
    fs::remove_dir(&directory)?;
    waiting
}
