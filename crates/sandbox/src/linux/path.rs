//! Path and descriptor helpers shared by all code that mounts file systems.

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, openat2};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, unmount};

/// The flags of the file systems that a sandbox mounts.
pub(crate) const PRIVATE: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

/// The flags that make a bind mount read-only.
pub(crate) const READ_ONLY: MountFlags = PRIVATE.union(MountFlags::BIND).union(MountFlags::RDONLY);

pub(crate) fn descriptor_path(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Opens a path as if `root` were the root directory.
pub(crate) fn open_in_root(
    root: &OwnedFd,
    path: &Path,
    flags: OFlags,
    mode: Mode,
) -> Result<OwnedFd, Errno> {
    let open = || {
        openat2(
            root,
            path,
            flags,
            mode,
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
        )
    };
    // The kernel fails to resolve `..` if anything on the machine is renamed or mounted at the same
    // moment, so retry.
    std::iter::repeat_with(open)
        .take(100)
        .find(|opened| !matches!(opened, Err(Errno::AGAIN)))
        .unwrap_or_else(open)
}

pub(crate) fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// True if an open file has been deleted. Some file systems count no links at all, so this also
/// needs the note that the kernel appends to the file's path.
pub(crate) fn is_deleted(file: &OwnedFd) -> bool {
    let has_note = |path: PathBuf| path.as_os_str().as_encoded_bytes().ends_with(b" (deleted)");
    fstat(file).is_ok_and(|found| found.st_nlink == 0)
        && fs::read_link(descriptor_path(file)).is_ok_and(has_note)
}

pub(crate) fn open_path(path: &Path) -> io::Result<OwnedFd> {
    rustix::fs::open(
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .map_err(|error| failed("open", path.display(), error))
}

pub(crate) fn failed(what: &str, path: impl Display, error: Errno) -> io::Error {
    io::Error::new(
        io::Error::from(error).kind(),
        format!("cannot {what} {path}: {}", io::Error::from(error)),
    )
}

/// Unmounts the overlay at a directory of the machine, if there is one.
pub fn remove_overlay(at: &Path) {
    while unmount(at, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
}
