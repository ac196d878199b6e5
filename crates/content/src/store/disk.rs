//! The system calls with which a store changes its directory. Tests can inject a failure before
//! each of them.

#[cfg(test)]
pub(super) mod faults;

use std::fs::{self, File, FileTimes, Metadata, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{FallocateFlags, SeekFrom, XattrFlags, seek};
use rustix::io::Errno;
use wire::Hash;

/// The modification time of all sealed files: 1980-01-02, because some archive formats have no
/// earlier year and the time must be valid in every time zone.
pub const SEALED_AT: Duration = Duration::from_secs(315_619_200);
/// User attribute with the full hash of a sealed file. If the filesystem has no user attributes the
/// hash is computed again.
const HASH_ATTRIBUTE: &std::ffi::CStr = c"user.zg.blake3";
/// Extension of a file that has reached its new directory, but not yet its final name.
pub(super) const MOVING_EXTENSION: &str = "moving";

/// A system call that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Create,
    Preallocate,
    Write,
    Truncate,
    SetHash,
    Seal,
    SyncData,
    MakeDirectory,
    Link,
    Rename,
    SyncDirectory,
    SyncFilesystem,
    Remove,
}

/// The disk of one store.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// Set by the first failed fsync and never cleared: the kernel may have marked the lost pages
    /// as clean, and a second fsync would succeed although data is lost.
    bad: AtomicBool,
    /// A cache uses `move_by_link`. It syncs no file, because it verifies them after a restart.
    pub(super) is_cache: bool,
    /// Number of calls to `move_by_link` so far, used to make temporary names unique.
    moves: AtomicU64,
    #[cfg(test)]
    pub(super) faults: parking_lot::Mutex<faults::Faults>,
}

impl Disk {
    pub(super) fn of_cache() -> Self {
        Self {
            is_cache: true,
            ..Self::default()
        }
    }

    pub(super) fn is_bad(&self) -> bool {
        self.bad.load(Ordering::Relaxed)
    }

    #[cfg_attr(
        not(test),
        expect(
            clippy::unused_self,
            clippy::unnecessary_wraps,
            reason = "only tests inject failures"
        )
    )]
    fn step(&self, step: Step) -> io::Result<()> {
        #[cfg(test)]
        self.faults.lock().check(step)?;
        let _ = step;
        Ok(())
    }

    pub(super) fn create(&self, path: &Path) -> io::Result<File> {
        self.step(Step::Create)?;
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
    }

    /// Opens a file for writing, or creates it.
    pub(super) fn open(&self, path: &Path) -> io::Result<File> {
        self.step(Step::Create)?;
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)
    }

    /// Replaces a small file atomically. The new file is not durable.
    pub(super) fn replace(&self, temporary: &Path, to: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.create(temporary)?;
        self.write(&file, bytes, 0)
            .and_then(|()| self.move_file(temporary, to))
            .inspect_err(|_| {
                let _ = self.remove(temporary);
            })
    }

    /// Reserves `length` bytes, so that a full disk is detected early and the file is contiguous.
    pub(super) fn preallocate(&self, file: &File, length: u64) -> io::Result<()> {
        self.step(Step::Preallocate)?;
        if length == 0 {
            return Ok(());
        }
        // A filesystem may allocate all free space before it fails, and block other writers
        // meanwhile. So check first. A large file must also leave some space free for small result
        // files, and for a master on the same disk.
        let reserve = length.min(node::disk::MASTER_FREE_BYTES_MIN);
        if free_bytes(file)? < length.saturating_add(reserve) {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        // Not posix_fallocate, which writes zeroes if the filesystem cannot reserve space. On such
        // a filesystem, a full disk is detected by the later writes.
        match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, length) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
            result => Ok(result?),
        }
    }

    pub(super) fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.step(Step::Write)?;
        file.write_all_at(bytes, offset)
    }

    pub(super) fn truncate(&self, file: &File, length: u64) -> io::Result<()> {
        self.step(Step::Truncate)?;
        file.set_len(length)
    }

    /// Stores the full hash as a user attribute, if the filesystem supports that.
    pub(super) fn set_hash(&self, file: &File, hash: Hash) -> io::Result<()> {
        self.step(Step::SetHash)?;
        let _ = rustix::fs::fsetxattr(file, HASH_ATTRIBUTE, &hash.0, XattrFlags::empty());
        Ok(())
    }

    /// Returns the hash stored by `set_hash`, if any.
    pub(super) fn hash_of(path: &Path) -> Option<Hash> {
        let mut hash = Hash::NIL;
        (rustix::fs::getxattr(path, HASH_ATTRIBUTE, &mut hash.0) == Ok(32)).then_some(hash)
    }

    /// Makes the file read-only and sets its modification time to `SEALED_AT`.
    pub(super) fn seal(&self, file: &File) -> io::Result<()> {
        self.step(Step::Seal)?;
        file.set_permissions(fs::Permissions::from_mode(0o444))?;
        file.set_times(FileTimes::new().set_modified(UNIX_EPOCH + SEALED_AT))
    }

    /// Starts to write a file's data to the disk, without waiting. `sync_data` reports any error.
    pub(super) fn start_writing(file: &File) {
        // SAFETY: the descriptor is open, and the call takes no pointers.
        unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }

    pub(super) fn sync_data(&self, file: &File) -> io::Result<()> {
        self.step(Step::SyncData)
            .and_then(|()| file.sync_data())
            .inspect_err(|error| self.mark_bad("fdatasync", error))
    }

    /// Creates a directory that need not be durable.
    pub(super) fn make_directory(&self, path: &Path) -> io::Result<()> {
        self.create_directory(path).map(|_| ())
    }

    /// Creates a directory. Returns false if it exists; otherwise the caller syncs the parent to
    /// make it durable.
    pub(super) fn create_directory(&self, path: &Path) -> io::Result<bool> {
        if path.is_dir() {
            return Ok(false);
        }
        self.step(Step::MakeDirectory)?;
        match fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => Ok(true),
        }
    }

    /// Moves a file to another directory. It appears there atomically, and replaces any other.
    pub(super) fn move_file(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.is_cache {
            self.move_by_link(from, to)
        } else {
            self.rename(from, to)
        }
    }

    /// Moves a file without a rename between directories. A crash may lose it.
    ///
    /// Such a rename needs a lock of the whole filesystem (`s_vfs_rename_mutex` in Linux). While
    /// overlayfs copies up a directory, it holds that lock and waits for the lower filesystem. If
    /// that is a FUSE mount which is served from this cache, the two would wait for each other.
    fn move_by_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let number = self.moves.fetch_add(1, Ordering::Relaxed);
        let moving = to.with_extension(format!("{number}.{MOVING_EXTENSION}"));
        if let Err(error) = self.link(from, &moving) {
            return match Errno::from_io_error(&error) {
                // The filesystem does not support hard links, so it cannot be the writable layer of
                // an overlay.
                Some(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => self.rename(from, to),
                Some(_) | None => Err(error),
            };
        }

        // The rename is last, because removing a hard link changes the fingerprint of a file.
        let moved = self.remove(from).and_then(|()| self.rename(&moving, to));
        if moved.is_err() {
            let _ = self.link(&moving, from);
            let _ = self.remove(&moving);
        }
        moved
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.step(Step::Link)?;
        fs::hard_link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.step(Step::Rename)?;
        fs::rename(from, to)
    }

    pub(super) fn sync_directory(&self, directory: &File) -> io::Result<()> {
        self.step(Step::SyncDirectory)
            .and_then(|()| directory.sync_all())
            .inspect_err(|error| self.mark_bad("fsync of a directory", error))
    }

    /// Makes all changes on the filesystem of `file` durable. Since Linux 5.8 this fails if a write
    /// was lost since `file` was opened.
    pub(super) fn sync_filesystem(&self, file: &File) -> io::Result<()> {
        let sync = || Ok(rustix::fs::syncfs(file)?);
        self.step(Step::SyncFilesystem)
            .and_then(|()| sync())
            .inspect_err(|error| self.mark_bad("syncfs", error))
    }

    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        self.step(Step::Remove)?;
        fs::remove_file(path)
    }

    fn mark_bad(&self, what: &str, error: &io::Error) {
        tracing::error!(%error, "{what} failed: the store is unusable until it is restarted");
        self.bad.store(true, Ordering::Relaxed);
    }
}

/// Returns whether the file's modification time is still `SEALED_AT`. Any write would have changed
/// it.
pub(super) fn is_sealed(metadata: &Metadata) -> bool {
    metadata.is_file()
        && metadata.mtime() == SEALED_AT.as_secs() as i64
        && metadata.mtime_nsec() == 0
}

/// Returns the free space for users other than root on the filesystem of `file`, in bytes.
fn free_bytes(file: &File) -> io::Result<u64> {
    let filesystem = rustix::fs::fstatvfs(file)?;
    Ok(filesystem.f_bavail.saturating_mul(filesystem.f_frsize))
}

/// Calls `take` for each written range of a sparse file, or once for the whole file if the
/// filesystem does not track holes.
pub(super) fn extents(file: &File, mut take: impl FnMut(Range<u64>)) -> io::Result<()> {
    let mut at = 0;
    loop {
        let start = match seek(file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => return Ok(()),
            start => start?,
        };
        at = seek(file, SeekFrom::Hole(start))?;
        take(start..at);
    }
}
