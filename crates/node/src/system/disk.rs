//! Free disk space, how much of it each role leaves free, whether a disk is stalled, and how files
//! are replaced.
//!
//! Roles on the same disk stop in a fixed order as it fills up: first `zg dev` does not start, then
//! storage refuses input files, then workers end the chunks that fill the disk, and last masters
//! refuse new jobs. This leaves disk space for the operations that end jobs and so free more space,
//! such as recording results and cancellations.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use wire::record::DiskSpace;
use wire::{Duration, Instant};

use crate::Clock;
use crate::system::channel::{Receiver, Sender, unbounded};

/// From linux/fcntl.h.
const F_SETSIG: i32 = 10;

/// Default for the free disk space, in bytes, that a master needs to accept new jobs and files.
pub const MASTER_FREE_BYTES_MIN: u64 = 64 << 20;
/// Default for the free disk space, in bytes, that a worker needs to start chunks. With less, the
/// worker ends chunks that fill the disk.
pub const WORKER_FREE_BYTES_MIN: u64 = 2 * MASTER_FREE_BYTES_MIN;
/// Disk space, in bytes, that a storage node leaves free when it accepts an input file.
pub const STORAGE_FREE_BYTES_MIN: u64 = WORKER_FREE_BYTES_MIN + (8 << 20);

/// Returns the number of bytes that non-root users can still write in the file system of `path`, or
/// `u64::MAX` if that is unknown. In that case, a full disk shows up as a failed write.
pub fn free_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |statvfs| {
        statvfs.f_bavail.saturating_mul(statvfs.f_frsize)
    })
}

/// The inodes of a file system. Each file, directory and symlink uses one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inodes {
    /// Number of inodes available to users other than root.
    pub free: u64,
    pub total: u64,
}

/// Returns the inodes of the file system of `path`. Returns `None` if their number is unknown or
/// not fixed.
pub fn inodes(path: &Path) -> Option<Inodes> {
    let statvfs = rustix::fs::statvfs(path).ok()?;
    (statvfs.f_files > 0).then_some(Inodes {
        free: statvfs.f_favail,
        total: statvfs.f_files,
    })
}

/// Returns true if a write failed for lack of disk space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Returns the size of the file system of `path` in bytes; 0 if it cannot be read.
pub fn total_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(0, |statvfs| {
        statvfs.f_blocks.saturating_mul(statvfs.f_frsize)
    })
}

/// A disk counts as stalled if one small write takes this long.
const STALL_MIN: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Finds out whether a disk is stalled, by small writes on a thread of its own. That thread also
/// measures the free space.
pub struct DiskProbe {
    /// The `Instant` since which all writes have been slow; `u64::MAX` if the last write was fast.
    slow_since: Arc<AtomicU64>,
    was_stalled: bool,
    spaces: Receiver<DiskSpace>,
}

impl DiskProbe {
    /// Writes to the file `PROBE` in `dir`, until the probe is dropped.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let slow_since = Arc::new(AtomicU64::new(u64::MAX));
        let path = dir.join("PROBE");
        let shared = Arc::downgrade(&slow_since);
        let clock = Clock::new();
        let (measured, spaces) = unbounded();
        std::thread::Builder::new()
            .name("disk-probe".into())
            .spawn(move || probe(&path, &shared, &measured, clock))?;

        Ok(Self {
            slow_since,
            was_stalled: false,
            spaces,
        })
    }

    /// Returns the newest measurement since the last call.
    pub fn new_space(&self) -> Option<DiskSpace> {
        self.spaces.try_iter().last()
    }

    /// If the disk has stalled or recovered since the last call, logs the change and returns
    /// whether it is now stalled.
    pub fn change(&mut self, now: Instant) -> Option<bool> {
        let is_stalled = now.since(Instant(self.slow_since.load(Ordering::Relaxed))) >= STALL_MIN;
        match (
            std::mem::replace(&mut self.was_stalled, is_stalled),
            is_stalled,
        ) {
            (false, true) => tracing::error!(
                "the disk is stalled: this node accepts no new work until writes are fast again"
            ),
            (true, false) => tracing::info!("the disk is no longer stalled"),
            (false, false) | (true, true) => return None,
        }
        Some(is_stalled)
    }
}

/// Creates or replaces a file with this mode, atomically and durably.
pub fn replace_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    // A file left by a crash may have other permissions.
    match fs::remove_file(&fresh) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&fresh)?;
    file.write_all(bytes)?;
    file.sync_all()?;

    fs::rename(&fresh, path)?;
    File::open(parent(path))?.sync_all()
}

/// Returns the directory that contains `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.is_empty())
        .unwrap_or(Path::new("."))
}

/// Writes to `path` periodically, and records when writes started to be slow. Returns once the
/// owner of `shared` has dropped it.
fn probe(path: &Path, shared: &Weak<AtomicU64>, measured: &Sender<DiskSpace>, clock: Clock) {
    while let Some(slow_since) = shared.upgrade() {
        if let Ok(found) = rustix::fs::statvfs(parent(path)) {
            let _ = measured.send(DiskSpace {
                free: found.f_bavail.saturating_mul(found.f_frsize),
                size: found.f_blocks.saturating_mul(found.f_frsize),
            });
        }

        let start = clock.now();
        slow_since.fetch_min(start.0, Ordering::Relaxed);

        // A failed write is not a stall. Full and broken disks are reported elsewhere.
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path);
        let _ = file.and_then(|file| file.write_all_at(b"\n", 0).and_then(|()| file.sync_data()));

        if clock.now().since(start) < STALL_MIN {
            slow_since.store(u64::MAX, Ordering::Relaxed);
            std::thread::park_timeout(PROBE_INTERVAL);
        }
    }
}

/// Returns true if a process has the file open for writing. Such a process can write through a
/// mapping without changing the file's times. The kernel refuses a read lease exactly in that case.
///
/// # Errors
///
/// Fails if the file belongs to another user, or its file system has no leases. NFS may report a
/// writer where there is none.
pub fn has_writer(file: &File) -> io::Result<bool> {
    // SAFETY: these commands access no memory.
    let control = |command, argument: i32| match unsafe {
        libc::fcntl(file.as_raw_fd(), command, argument)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };

    // A writer that arrives during the lease causes a signal. SIGIO would end this process.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}
