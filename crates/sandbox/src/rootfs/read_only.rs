//! Makes the machine's directories read-only in a sandbox, because files that a program leaves there
//! are no results.
//!
//! Only mounts that were writable stay so. No flag is ever cleared, and a network mount that may
//! be written is never looked up, because its server may not respond.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use node::file_systems::read_mounts;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

use super::input::{Depth, set_read_only};
use super::mount_point::{attach, clone_tree};

/// The directories that a sandbox has for itself, and those of devices, sockets and locks.
const UNCHANGED: [&str; 6] = ["/zg", "/.host", "/proc", "/sys", "/dev", "/run"];

/// Call this before the mounts of the first run. Does nothing before Linux 5.12.
pub(super) fn protect_machine(writable: &[PathBuf]) -> io::Result<()> {
    let mut points = Vec::from_iter(read_mounts()?.into_iter().map(|mount| mount.point));
    points.retain(|point| point.parent().is_some() && !is_below(point, &UNCHANGED));
    points.sort();

    // A writable directory inside a mount needs a mount of its own, which has the flags of now.
    let mut copies = Vec::new();
    for directory in writable {
        let is_inner = directory
            .parent()
            .is_some_and(|parent| is_below(parent, writable));
        if !is_inner
            && points.binary_search(directory).is_err()
            && let Some(directory) = open(directory)
            && let Ok(copy) = clone_tree(&directory)
        {
            copies.push((copy, directory));
        }
    }

    let mut done: Option<&Path> = None;
    for point in &points {
        if is_below(point, writable) || done.is_some_and(|done| point.starts_with(done)) {
            continue;
        }

        let depth = if writable.iter().any(|inner| inner.starts_with(point)) {
            Depth::One
        } else {
            done = Some(point);
            Depth::All
        };
        // It fails for a mount that a later one hides.
        if let Some(mount) = open(point) {
            let _ = set_read_only(&mount, depth);
        }
    }

    copies.iter().try_for_each(|(copy, at)| attach(copy, at))
}

fn is_below(path: &Path, directories: &[impl AsRef<Path>]) -> bool {
    directories.iter().any(|above| path.starts_with(above))
}

/// Follows no symlink, because the job has chosen some of these paths.
fn open(path: &Path) -> Option<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS).ok()
}
