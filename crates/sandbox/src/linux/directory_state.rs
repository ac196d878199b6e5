//! Finds out cheaply whether a program has left anything in a directory.

use std::ffi::CStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, RawDir, flistxattr, fstat};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

use super::namespace::is_root_of_machine;

pub const DEFAULT_ACL: &CStr = c"system.posix_acl_default";

/// The extended attributes that an overlay gives to each directory that it copies. They begin with
/// `trusted.` for root of the machine, and with `user.` for others.
const OVERLAY_ATTRIBUTES: [&str; 3] = ["overlay.origin", "overlay.impure", "overlay.uuid"];

/// The state of a path where a directory is expected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirState {
    Empty,
    /// The directory has entries, or cannot be read.
    Filled,
    /// Not a directory: a program may have put a symlink or a file there.
    Foreign,
    Absent,
}

/// Checks the directory at `path`. This is called several times after every run, so it is as cheap
/// as possible: one open, two reads, and no allocation.
pub fn directory_state(path: &Path) -> io::Result<DirState> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = match rustix::fs::open(path, flags, Mode::empty()) {
        Ok(directory) => directory,
        Err(Errno::NOENT) => return Ok(DirState::Absent),
        Err(Errno::ACCESS) => return Ok(DirState::Filled),
        Err(Errno::NOTDIR | Errno::LOOP) => return Ok(DirState::Foreign),
        Err(errno) => return Err(errno.into()),
    };
    Ok(if is_empty(&directory)? {
        DirState::Empty
    } else {
        DirState::Filled
    })
}

fn is_empty(directory: &OwnedFd) -> io::Result<bool> {
    let mut buffer = [MaybeUninit::uninit(); 512];
    let mut entries = RawDir::new(directory, &mut buffer);
    while let Some(entry) = entries.next() {
        if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if `path` is an empty directory with the given mode, and without the attributes that a
/// program can set. A default ACL would give new files other modes.
pub fn is_untouched(path: &Path, mode: u32) -> bool {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(directory) = rustix::fs::open(path, flags, Mode::empty()) else {
        return false;
    };
    let is_of_program =
        |name: &String| name.starts_with("user.") || name.as_bytes() == DEFAULT_ACL.to_bytes();

    is_empty(&directory).is_ok_and(|is_empty| is_empty)
        && fstat(&directory).is_ok_and(|metadata| metadata.st_mode & 0o7777 == mode)
        && other_attributes(&directory).is_ok_and(|names| !names.iter().any(is_of_program))
}

/// The names of a directory's extended attributes, except the ones that overlays and SELinux add to
/// every directory. Fails if there are too many.
pub(crate) fn other_attributes(directory: &OwnedFd) -> Result<Vec<String>, Errno> {
    let mut list = [0_u8; 256];
    let length = match flistxattr(directory, &mut list) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };

    let is_usual = |name: &str| match name.split_once('.') {
        Some(("trusted", rest)) => OVERLAY_ATTRIBUTES.contains(&rest),
        Some(("user", rest)) => OVERLAY_ATTRIBUTES.contains(&rest) && !is_root_of_machine(),
        Some(_) | None => name == "security.selinux",
    };
    let names = String::from_utf8_lossy(&list[..length]);
    let others = names.split_terminator('\0').filter(|name| !is_usual(name));
    Ok(others.map(str::to_owned).collect())
}

/// The state of a set of directories at one point in time. The kernel updates a directory's `ctime`
/// whenever its entries, owner, mode or attributes change, so one system call per directory is
/// enough to detect a change.
#[derive(Debug)]
pub struct Snapshot(Vec<(PathBuf, Stamp)>);

/// Inode number and `ctime` in seconds and nanoseconds.
type Stamp = (u64, i64, i64);

fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = std::fs::symlink_metadata(path).ok()?;
    Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}

impl Snapshot {
    /// Records the state of the directories. Returns `None` if a later change could leave a `ctime`
    /// unchanged. This happens if the last change was less than a clock tick ago, or if the file
    /// system stores only whole seconds.
    pub fn take(paths: impl IntoIterator<Item = PathBuf>) -> Option<Self> {
        // The clock that the kernel uses for file time stamps.
        let now = clock_gettime(ClockId::RealtimeCoarse);
        let is_distinct = |(_, seconds, nanoseconds): &Stamp| {
            *nanoseconds != 0 && (*seconds, *nanoseconds) < (now.tv_sec, now.tv_nsec)
        };
        let stamps = paths.into_iter().map(|path| {
            let stamp = stamp(&path).filter(is_distinct)?;
            Some((path, stamp))
        });
        stamps.collect::<Option<_>>().map(Self)
    }

    /// True if none of the directories has changed since the snapshot was taken.
    pub fn is_current(&self) -> bool {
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
    fn a_changed_mode_or_entry_is_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("we own it");
        assert!(is_untouched(dir.path(), 0o755));
        assert!(!is_untouched(dir.path(), 0o1777));
        fs::write(dir.path().join("file"), "").expect("written");
        assert!(!is_untouched(dir.path(), 0o755));
        assert!(!is_untouched(&dir.path().join("file"), 0o755));
        assert!(!is_untouched(&dir.path().join("missing"), 0o755));
    }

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
        assert_eq!(directory_state(&path).expect("readable"), DirState::Absent);
        fs::create_dir(&path).expect("created");
        assert_eq!(directory_state(&path).expect("readable"), DirState::Empty);
        fs::write(path.join("..."), "").expect("written");
        assert_eq!(directory_state(&path).expect("readable"), DirState::Filled);
        std::os::unix::fs::symlink(&path, dir.path().join("link")).expect("created");
        assert_eq!(
            directory_state(&dir.path().join("link")).expect("readable"),
            DirState::Foreign
        );
        assert_eq!(
            directory_state(&path.join("...")).expect("readable"),
            DirState::Foreign
        );
        // More entries than one read returns.
        (0..200).for_each(|number| fs::write(path.join(number.to_string()), "").expect("written"));
        assert_eq!(directory_state(&path).expect("readable"), DirState::Filled);
    }
}
