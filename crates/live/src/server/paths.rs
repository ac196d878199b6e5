//! Opens the paths of requests, which never leads out of the server's root or through a symlink.
//!
//! The components are opened one by one, because login nodes may be older than `openat2`.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use crate::message::Bytes;

/// Opens an entry of any type without reading it.
pub(crate) const PLACE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Fails unless a path is empty or has only normal components.
pub(crate) fn checked(path: &Bytes) -> Result<&Path, Errno> {
    if path.0.len() >= libc::PATH_MAX as usize {
        return Err(Errno::NAMETOOLONG);
    }

    let mut names = path.0.split(|byte| *byte == b'/');
    let is_normal = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
    if path.0.is_empty() || names.all(is_normal) {
        Ok(path.as_path())
    } else {
        Err(Errno::INVAL)
    }
}

/// Opens the directory of a checked path, and returns it with the last name.
pub(crate) fn open_parent<'a>(
    root: &OwnedFd,
    path: &'a Path,
) -> Result<(OwnedFd, &'a OsStr), Errno> {
    let mut directory = openat(root, ".", PLACE, Mode::empty())?;
    for name in path.parent().into_iter().flatten() {
        let opened = openat(&directory, name, PLACE | OFlags::DIRECTORY, Mode::empty());
        directory = opened.map_err(outdated)?;
    }
    Ok((directory, path.file_name().unwrap_or(".".as_ref())))
}

/// Opens a checked path.
pub(crate) fn open(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<File, Errno> {
    let (directory, name) = open_parent(root, path)?;
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = openat(directory, name, flags, Mode::empty());
    opened.map(File::from).map_err(outdated)
}

/// A mount sends a path only if its cache says that it has the right types. If they have changed,
/// `ESTALE` makes the mount's kernel look the path up again.
pub(crate) fn outdated(errno: Errno) -> Errno {
    match errno {
        Errno::NOTDIR | Errno::LOOP => Errno::STALE,
        errno => errno,
    }
}

/// A path that leads to exactly this open file, even if that is a symlink or has been deleted.
pub(crate) fn descriptor_path(file: &impl AsFd) -> String {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd())
}

/// The error number of an error, or else `EIO`.
pub fn errno_of(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
