//! Opens a job's input files.
//!
//! The inputs of all jobs are stored side by side, and a descriptor keeps a reference to the mount
//! that it was opened on. A program's descriptor therefore comes from a detached, read-only mount
//! of the job's own directory: it has no parent directory, and cannot be reopened for writing.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::linux::syscall::last_errno;

/// A directory with the inputs of one job, or of one run.
pub(crate) struct InputDirectory(OwnedFd);

impl InputDirectory {
    pub(crate) fn open(path: &Path) -> Result<Self, Errno> {
        rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map(Self)
    }

    /// Returns the same directory as the root of a read-only mount that is attached nowhere.
    pub(crate) fn detach(&self) -> Result<Self, Errno> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC
            | OpenTreeFlags::AT_EMPTY_PATH;
        let mount = open_tree(&self.0, "", flags)?;

        // Before Linux 5.12, inputs on disk are protected only by their file modes.
        set_read_only(&mount, Depth::All)?;
        Ok(Self(mount))
    }

    /// Opens a path below the directory. Symlinks are not followed, because the job controls them.
    pub(crate) fn open_below(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH;
        openat2(
            &self.0,
            path,
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            resolve,
        )
    }
}

/// Whether a change of a mount applies to the mounts below it.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    One,
    All,
}

/// Makes a mount read-only. Returns false before Linux 5.12, which cannot.
pub(crate) fn set_read_only(mount: &OwnedFd, depth: Depth) -> Result<bool, Errno> {
    let below = match depth {
        Depth::One => 0,
        Depth::All => libc::AT_RECURSIVE,
    };
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_RDONLY,
        attr_clr: 0,
        propagation: 0,
        userns_fd: 0,
    };
    // SAFETY: the path and the attributes outlive the call, which only reads them.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | below,
            &raw const attributes,
            size_of_val(&attributes),
        )
    };

    match result {
        0 => Ok(true),
        _ if last_errno() == Errno::NOSYS => Ok(false),
        _ => Err(last_errno()),
    }
}
