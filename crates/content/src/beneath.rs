//! Writes files below a directory without following any symlink. Inputs, checkpoints and downloads
//! all reach the disk this way.
//!
//! The names come from jobs, and the directory may already contain symlinks that a job created.
//! Each component of a name is opened relative to the one before it, so the kernel never resolves
//! more than one name at a time.

use std::ffi::OsStr;
use std::fs::{File, FileTimes, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timespec, Timestamps};
use rustix::io::Errno;
use wire::EntryTime;

/// An open directory.
#[derive(Debug)]
pub struct DirectoryHandle(OwnedFd);

/// A name in an open directory. It may not exist yet.
#[derive(Debug)]
pub struct DirectoryEntry {
    directory: OwnedFd,
    name: Vec<u8>,
}

impl DirectoryHandle {
    /// Opens a directory that the caller has chosen, so symlinks in `path` are followed.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::openat(
            CWD,
            path,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?))
    }

    /// Opens the directory itself, to change its mode or times.
    pub fn as_file(&self) -> io::Result<File> {
        Ok(rustix::fs::openat(
            &self.0,
            c".",
            OFlags::RDONLY | OFlags::CLOEXEC,
            Mode::empty(),
        )?
        .into())
    }

    /// Returns the directory entry for a relative path, and creates its parent directories. Fails
    /// if a parent is a symlink or a file, or if a component is not a plain name.
    pub fn entry(&self, path: impl AsRef<Path>) -> io::Result<DirectoryEntry> {
        let mut entry: Option<DirectoryEntry> = None;
        for name in path
            .as_ref()
            .as_os_str()
            .as_bytes()
            .split(|byte| *byte == b'/')
        {
            if matches!(name, b"" | b"." | b"..") {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "it is not a plain relative path",
                ));
            }
            let directory = match entry {
                Some(parent) => parent.create_directory()?.0,
                None => self.0.try_clone()?,
            };
            entry = Some(DirectoryEntry {
                directory,
                name: name.to_vec(),
            });
        }
        Ok(entry.expect("every path has a component"))
    }
}

impl DirectoryEntry {
    fn name(&self) -> &OsStr {
        OsStr::from_bytes(&self.name)
    }

    /// Returns the entry for another name in the same directory.
    pub fn sibling(&self, name: &[u8]) -> io::Result<Self> {
        Ok(Self {
            directory: self.directory.try_clone()?,
            name: name.to_vec(),
        })
    }

    /// Returns the metadata of this entry without following symlinks, or `None` if it does not
    /// exist.
    pub fn metadata(&self) -> io::Result<Option<std::fs::Metadata>> {
        match self.open_with(OFlags::PATH, 0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found?.metadata().map(Some),
        }
    }

    /// Opens the directory with this name, and creates it if it is missing.
    pub fn create_directory(&self) -> io::Result<DirectoryHandle> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let open = || rustix::fs::openat(&self.directory, self.name(), flags, Mode::empty());
        let opened = match open() {
            Err(Errno::NOENT) => {
                match rustix::fs::mkdirat(&self.directory, self.name(), Mode::from_raw_mode(0o777))
                {
                    Ok(()) | Err(Errno::EXIST) => open(),
                    Err(errno) => Err(errno),
                }
            }
            opened => opened,
        };
        match opened {
            Err(Errno::NOTDIR | Errno::LOOP) => {
                let why = format!(
                    "'{}' is a symlink or a file, not a directory",
                    self.name().display()
                );
                Err(io::Error::new(io::ErrorKind::NotADirectory, why))
            }
            opened => Ok(DirectoryHandle(opened?)),
        }
    }

    /// Creates a file, for reading and writing. Fails if the entry already exists.
    pub fn create_file(&self, mode: u32) -> io::Result<File> {
        self.open_with(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)
    }

    /// Creates a file with the content that `write` gives it. Only its owner can open it until then.
    pub fn write_file<E: From<io::Error>>(
        &self,
        mode: u32,
        modified: EntryTime,
        write: impl FnOnce(&mut File) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut file = self.create_file(0o600)?;
        write(&mut file)?;
        Ok(set_attributes(&file, mode, modified)?)
    }

    /// Opens an existing file or directory for reading. Fails if it is a symlink.
    pub fn open(&self) -> io::Result<File> {
        self.open_with(OFlags::RDONLY, 0)
    }

    fn open_with(&self, flags: OFlags, mode: u32) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(
            &self.directory,
            self.name(),
            flags,
            Mode::from_raw_mode(mode),
        )?
        .into())
    }

    /// Creates a symlink with this modification time.
    pub fn create_symlink(&self, target: &[u8], modified: EntryTime) -> io::Result<()> {
        rustix::fs::symlinkat(OsStr::from_bytes(target), &self.directory, self.name())?;
        let time = Timespec {
            tv_sec: modified.s,
            tv_nsec: modified.ns.into(),
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        Ok(rustix::fs::utimensat(
            &self.directory,
            self.name(),
            &times,
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    /// Returns the target of the symlink with this name.
    pub fn symlink_target(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.directory, self.name(), Vec::new())?.into_bytes())
    }

    /// Removes a file or symlink, if there is one.
    pub fn remove(&self) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.directory, self.name(), AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Renames this file to `other`, replacing any file or symlink with that name.
    pub fn rename_to(&self, other: &Self) -> io::Result<()> {
        Ok(rustix::fs::renameat(
            &self.directory,
            self.name(),
            &other.directory,
            other.name(),
        )?)
    }
}

/// Gives a complete file or directory its permission bits and its modification time.
pub fn set_attributes(file: &File, mode: u32, modified: EntryTime) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode & 0o777))?;
    file.set_times(FileTimes::new().set_modified(entry_time(modified)))
}

/// Returns the time as a `SystemTime`, or 1970 if that cannot represent it.
pub fn entry_time(at: EntryTime) -> SystemTime {
    let distance = Duration::from_secs(at.s.unsigned_abs());
    let seconds = if at.s >= 0 {
        UNIX_EPOCH.checked_add(distance)
    } else {
        UNIX_EPOCH.checked_sub(distance)
    };
    seconds
        .and_then(|seconds| seconds.checked_add(Duration::from_nanos(at.ns.into())))
        .unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_symlink_is_followed_and_no_name_leads_outside() {
        let dir = tempfile::tempdir().expect("a directory");
        let inside = dir.path().join("inside");
        let outside = dir.path().join("outside");
        for path in [&inside, &outside] {
            std::fs::create_dir(path).expect("created");
        }
        let handle = DirectoryHandle::open(&inside).expect("it exists");
        let never = EntryTime { s: 0, ns: 0 };

        handle
            .entry("a/link")
            .and_then(|entry| entry.create_symlink(b"../../outside", never))
            .expect("created");
        handle
            .entry("file")
            .and_then(|entry| entry.create_symlink(b"../outside/file", never))
            .expect("created");

        for path in [
            "a/link/file",
            "../outside/file",
            "/etc/file",
            "a//file",
            "file",
        ] {
            let created = handle
                .entry(path)
                .and_then(|entry| entry.create_file(0o644));
            assert!(created.is_err(), "{path}");
        }
        assert_eq!(std::fs::read_dir(&outside).expect("readable").count(), 0);

        handle
            .entry("a/b/file")
            .and_then(|entry| entry.create_file(0o644))
            .expect("created");
        assert!(inside.join("a/b/file").is_file());
    }
}
