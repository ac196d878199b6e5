//! Opens the host paths that a job specifies: its standard streams and its working directory.
//!
//! A descriptor must not give a program access to anything that its sandbox hides. So the host's
//! file system is only used to resolve the symlinks in a path, and the result is opened inside the
//! finished sandbox. The exceptions are the directories that a run replaces with its own, such as
//! `/tmp`: a log that was opened there would be deleted with the run. All of this happens as the
//! job's user.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use job::{can_be_covered, is_in_tmp};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat2};
use rustix::io::Errno;

use super::{MEMORY_DIRECTORIES, Sandbox};
use crate::linux::path::{descriptor_path, is_deleted, open_in_root};
use crate::protocol::paths::{HOST, SLOT};

/// Kernel file systems that are private to a sandbox. The host's instances expose other jobs, and
/// the sandbox's `/proc` gives this process more access than a program has.
const KERNEL_DIRECTORIES: [&str; 3] = ["/proc", "/dev/pts", "/dev/mqueue"];

const PLACE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

impl Sandbox {
    /// Opens the file of a standard stream. The caller must have switched to the job's user. The
    /// call does not block on a pipe or a lease, and does not follow the magic symlinks to the open
    /// files of a process.
    pub(crate) fn open_stream(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        let flags = flags | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
        let mode = if flags.contains(OFlags::CREATE) {
            Mode::from_raw_mode(0o666)
        } else {
            Mode::empty()
        };
        let Some(host) = &self.host else {
            return openat2(CWD, path, flags, mode, ResolveFlags::NO_MAGICLINKS);
        };

        let real = self.resolve(host, path)?;
        let is_read_only = self.is_protected && can_be_covered(&real);
        let is_replaced = is_temporary(&real) || is_read_only || self.has_mounts_beside(&real);
        open_resolved(is_replaced.then_some(host), &real, flags, mode)
    }

    /// Opens a directory that is to be mounted, and returns it with its real path. The caller must
    /// have switched to the job's user.
    pub(super) fn open_directory(&self, path: &Path) -> Result<(OwnedFd, PathBuf), Errno> {
        self.open_place(path, PLACE | OFlags::DIRECTORY)
    }

    /// Like `open_directory`, for a directory or a file whose real path the worker has checked.
    /// Fails if a symlink has appeared in that path since then.
    pub(super) fn open_input(&self, checked: &Path) -> Result<(OwnedFd, PathBuf), Errno> {
        let (file, real) = self.open_place(checked, PLACE)?;
        if real != checked {
            return Err(Errno::LOOP);
        }
        Ok((file, real))
    }

    fn open_place(&self, path: &Path, flags: OFlags) -> Result<(OwnedFd, PathBuf), Errno> {
        let host = self.host.as_ref().expect("only a sandbox has mounts");
        let real = self.resolve(host, path)?;

        let outside = is_temporary(&real).then_some(host);
        Ok((open_resolved(outside, &real, flags, Mode::empty())?, real))
    }

    /// Opens a hidden path in `mount`, which shows the host's directory `real`. Returns `None` if
    /// the path is missing, or leads out of that directory. The caller must have switched to the
    /// job's user.
    pub(super) fn open_hidden(&self, mount: &OwnedFd, real: &Path, path: &Path) -> Option<OwnedFd> {
        let target = real_path(self.host.as_ref()?, path).ok()?;
        let inner = Path::new(".").join(target.strip_prefix(real).ok()?);

        let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH;
        openat2(mount, inner, PLACE, Mode::empty(), resolve).ok()
    }

    /// Returns the real path of a file of the machine, which need not exist yet. Refuses the files
    /// that a sandbox hides.
    fn resolve(&self, host: &OwnedFd, path: &Path) -> Result<PathBuf, Errno> {
        let real = match real_path(host, path) {
            Err(Errno::NOENT) if !path.as_os_str().as_bytes().ends_with(b"/") => {
                let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::NOENT)?;
                real_path(host, parent)?.join(name)
            }
            real => real?,
        };

        let is_hidden = self.hidden.iter().any(|hidden| real.starts_with(hidden));
        let is_private = KERNEL_DIRECTORIES
            .iter()
            .chain(&MEMORY_DIRECTORIES)
            .any(|directory| real.starts_with(directory));
        if is_hidden || is_private {
            Err(Errno::ACCESS)
        } else {
            Ok(real)
        }
    }

    /// True if the job has a mount in the same top-level directory as this path. The mount, or the
    /// tmpfs that was created for its mount point, may hide the host's file.
    fn has_mounts_beside(&self, real: &Path) -> bool {
        let top = real.iter().nth(1);
        let mut mounts = self.mounts.iter().flat_map(|mounts| &mounts.files.mounts);
        mounts.any(|mount| mount.at.iter().nth(1) == top)
    }
}

/// True if the sandbox has a directory of the run at this path.
pub(super) fn is_temporary(real: &Path) -> bool {
    real.starts_with(SLOT) || is_in_tmp(real)
}

/// Resolves the symlinks in a host path, without opening the file.
fn real_path(host: &OwnedFd, path: &Path) -> Result<PathBuf, Errno> {
    let file = open_in_root(host, path, PLACE, Mode::empty())?;
    let seen = fs::read_link(descriptor_path(&file)).map_err(|_| Errno::NAMETOOLONG)?;

    if is_deleted(&file) {
        return Err(Errno::NOENT);
    }
    // The sandbox shows `/dev/null` in its place.
    if FileType::from_raw_mode(fstat(&file)?.st_mode).is_block_device() {
        return Err(Errno::ACCESS);
    }

    let real = seen.strip_prefix(HOST).map_err(|_| Errno::ACCESS)?;
    Ok(Path::new("/").join(real))
}

/// Opens a real path in the sandbox, or with `host` on the machine. Symlinks that have appeared in
/// the path since it was checked are not followed.
fn open_resolved(
    host: Option<&OwnedFd>,
    real: &Path,
    flags: OFlags,
    mode: Mode,
) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::NO_SYMLINKS;
    match host {
        Some(host) => openat2(host, real, flags, mode, resolve | ResolveFlags::IN_ROOT),
        None => openat2(CWD, real, flags, mode, resolve),
    }
}
