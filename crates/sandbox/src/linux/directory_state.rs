//! Finds out cheaply whether a program has left anything in a directory.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use content::Stamp;
use rustix::fs::{Mode, OFlags, RawDir, flistxattr, fremovexattr, lstat};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};
use wire::EntryTime;

use super::namespace::is_root_of_machine;

/// The extended attributes that an overlay gives to each directory that it copies. They begin with
/// `trusted.` for root of the machine, and with `user.` for others.
const OVERLAY_ATTRIBUTES: [&str; 3] = ["overlay.origin", "overlay.impure", "overlay.uuid"];

/// True if `path` is a directory with entries, or cannot be read. A missing path has none.
pub fn has_entries(path: &Path) -> bool {
    let directory = match open_directory(path) {
        Ok(directory) => directory,
        Err(errno) => return errno != Errno::NOENT,
    };

    let mut buffer = [MaybeUninit::uninit(); 512];
    let mut entries = RawDir::new(directory, &mut buffer);
    while let Some(entry) = entries.next() {
        if !entry.is_ok_and(|it| matches!(it.file_name().to_bytes(), b"." | b"..")) {
            return true;
        }
    }
    false
}

fn open_directory(path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty())
}

/// The names of the extended attributes that a program may have given to a directory. These include
/// a default ACL, which would give new files other modes. Fails if there are too many.
pub(crate) fn program_attributes(directory: &OwnedFd) -> Result<Vec<Vec<u8>>, Errno> {
    let mut list = [0_u8; 4096];
    let length = match flistxattr(directory, &mut list) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };

    let mut names = Vec::new();
    for name in list[..length].split(|byte| *byte == 0) {
        let is_of_program = match String::from_utf8_lossy(name).split_once('.') {
            Some(("trusted", rest)) => !OVERLAY_ATTRIBUTES.contains(&rest),
            Some(("user", rest)) => !OVERLAY_ATTRIBUTES.contains(&rest) || is_root_of_machine(),
            Some(("system", rest)) => rest.starts_with("posix_acl_"),
            Some(_) | None => false,
        };
        if is_of_program {
            names.push(name.to_vec());
        }
    }
    Ok(names)
}

/// Removes the extended attributes that a program may have given to a directory.
pub fn remove_program_attributes(path: &Path) -> io::Result<()> {
    let directory = open_directory(path)?;
    for name in program_attributes(&directory)? {
        fremovexattr(&directory, name)?;
    }
    Ok(())
}

/// False if a later change of a directory could leave its stamp unchanged. This happens if the last
/// change was less than a clock tick ago, or if the file system stores only whole seconds.
pub(crate) fn is_settled(stamp: &Stamp) -> bool {
    // The clock that the kernel uses for file time stamps.
    let now = clock_gettime(ClockId::RealtimeCoarse);
    let EntryTime { s, ns } = stamp.changed;
    ns != 0 && (s, i64::from(ns)) < (now.tv_sec, now.tv_nsec)
}

/// The stamps of a set of directories at one point in time.
#[derive(Debug)]
pub(crate) struct Snapshot(Vec<(PathBuf, Stamp)>);

fn stamp(path: &Path) -> Option<Stamp> {
    lstat(path).ok().as_ref().map(Stamp::of_status)
}

impl Snapshot {
    /// Returns `None` unless all stamps are settled.
    pub(crate) fn take(paths: impl IntoIterator<Item = PathBuf>) -> Option<Self> {
        let stamps = paths.into_iter().map(|path| {
            let stamp = stamp(&path).filter(is_settled)?;
            Some((path, stamp))
        });
        stamps.collect::<Option<_>>().map(Self)
    }

    /// True if none of the directories has changed since the snapshot was taken.
    pub(crate) fn is_current(&self) -> bool {
        self.0
            .iter()
            .all(|(path, known)| stamp(path) == Some(*known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_snapshot_notices_every_change_even_immediately_after_it_was_taken() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("work");
        let file = path.join("file");
        fs::create_dir(&path).expect("created");
        let take = || {
            loop {
                if let Some(snapshot) = Snapshot::take([path.clone()]) {
                    return snapshot;
                }
            }
        };
        let changes: [&dyn Fn() -> io::Result<()>; 5] = [
            &|| fs::write(&file, ""),
            &|| fs::remove_file(&file),
            &|| fs::write(&file, "").and_then(|()| fs::remove_file(&file)),
            &|| fs::set_permissions(&path, fs::Permissions::from_mode(0o700)),
            &|| fs::remove_dir(&path).and_then(|()| fs::create_dir(&path)),
        ];
        for (number, change) in changes.iter().enumerate() {
            let snapshot = take();
            assert!(snapshot.is_current(), "{number}");
            change().expect("we own it");
            assert!(!snapshot.is_current(), "{number}");
        }
        assert!(Snapshot::take([dir.path().join("missing")]).is_none());
    }

    #[test]
    fn leftovers_in_a_directory_are_recognized() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("out");
        assert!(!has_entries(&path));
        fs::create_dir(&path).expect("created");
        assert!(!has_entries(&path));

        std::os::unix::fs::symlink(&path, dir.path().join("link")).expect("created");
        assert!(has_entries(&dir.path().join("link")));
        fs::write(path.join("..."), "").expect("written");
        assert!(has_entries(&path));
        assert!(has_entries(&path.join("...")));
    }
}
