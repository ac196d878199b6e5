//! The files that one call has changed. They are buffered until the call's result arrives, and then
//! written locally.
//!
//! A call that is lost with its worker therefore leaves nothing behind, and can run again. A file
//! is written in place, as the call would have done, because the program may have it open.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use client::escape::quoted;

use crate::frame::{FileHeader, FileKind, PIECE_SIZE_MAX};

/// Maximum size of a program's settings file whose content is compared.
const SETTING_SIZE_MAX: u64 = 1 << 20;
/// The marker files that every user of a cache directory writes. The last name is joblib's marker.
const CACHE_MARKS: [&str; 3] = [".gitignore", "CACHEDIR.TAG", "func_code.py"];

#[derive(Default)]
pub(crate) struct Writes {
    pub list: Vec<Write>,
    /// The concatenated contents of all files.
    spool: Option<Arc<File>>,
    length: u64,
}

pub(crate) struct Write {
    pub header: FileHeader,
    spool: Arc<File>,
    start: u64,
    length: u64,
}

/// Why the files of a call were not written. The call raises this as an exception.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    #[error(
        "this call has changed {}, and so has another call or your program. None of its files were \
         written. Give each call a file of its own, or return the data",
        quoted(.0)
    )]
    Conflict(PathBuf),
    #[error(
        "this call has created {}, and so has another call or your program. None of its files were \
         written. Calls that run at the same time do not see each other's files, so a path cannot \
         be their lock. If it is not a lock, create it before the calls, or use exist_ok=True \
         for a directory",
        quoted(.0)
    )]
    Claimed(PathBuf),
    #[error(
        "this call would replace {}, which it could not see. None of its files were written. Delete \
         the file, or let calls see it: zg allow --help",
        quoted(.0)
    )]
    Unseen(PathBuf),
    #[error(
        "this call has changed {}, which a program on your computer has locked. None of its files \
         were written. Close the file or database before the call, or let the call only read it",
        quoted(.0)
    )]
    Locked(PathBuf),
    #[error(
        "this call has written {}, but that directory is private to its process, so your program \
         does not get the file. Use a directory in your project",
        quoted(.0)
    )]
    Temporary(PathBuf),
    #[error("cannot write {}, which this call has changed: {error}", quoted(.path))]
    Io { path: PathBuf, error: io::Error },
}

impl Writes {
    pub(crate) fn begin(&mut self, header: FileHeader) -> io::Result<()> {
        let mut names = header.path.components();
        let is_plain = names.next() == Some(Component::RootDir)
            && names.all(|it| matches!(it, Component::Normal(_)));
        if !is_plain {
            return Err(io::Error::other(
                "a process has sent a path that is not absolute",
            ));
        }

        let spool = match &self.spool {
            Some(spool) => spool.clone(),
            None => self.spool.insert(Arc::new(tempfile::tempfile()?)).clone(),
        };
        self.list.push(Write {
            header,
            spool,
            start: self.length,
            length: 0,
        });
        Ok(())
    }

    /// Appends to the content of the last file.
    pub(crate) fn extend(&mut self, piece: &[u8]) -> io::Result<()> {
        let write = self.list.last_mut().ok_or(ErrorKind::InvalidData)?;
        write.spool.write_all_at(piece, self.length)?;
        write.length += piece.len() as u64;
        self.length += piece.len() as u64;
        Ok(())
    }

    /// Applies the changes to the local file system, and adds the changed paths to `written`.
    pub(crate) fn perform(&self, written: &mut BTreeSet<PathBuf>) -> Result<(), WriteError> {
        for write in &self.list {
            let path = &write.header.path;
            match write.perform() {
                Ok(true) => drop(written.insert(path.clone())),
                Ok(false) => {}
                Err(error) => {
                    let path = path.clone();
                    return Err(WriteError::Io { path, error });
                }
            }
        }
        Ok(())
    }
}

impl Write {
    /// True if the same write from another side loses nothing. That holds for a file that stays
    /// empty, for the settings that a library writes to the home directory on import, and for the
    /// files that mark a cache. Two equal counters or logs, however, mean that a change was lost.
    pub(crate) fn is_harmless(&self) -> bool {
        let path = &self.header.path;
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        let in_home = home.and_then(|home| path.strip_prefix(home).ok());
        let is_setting = in_home.is_some_and(|it| it.as_os_str().as_bytes().starts_with(b"."));

        let is_mark = CACHE_MARKS.iter().any(|name| path.ends_with(name));

        let is_small = self.length <= SETTING_SIZE_MAX;
        let is_compared = self.length == 0 || (is_setting || is_mark) && is_small;
        let has_same_length = path
            .symlink_metadata()
            .is_ok_and(|it| it.is_file() && it.len() == self.length);
        self.header.kind == FileKind::File
            && is_compared
            && has_same_length
            && fs::read(path).ok() == self.content().ok()
    }

    fn content(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; self.length as usize];
        self.spool.read_exact_at(&mut content, self.start)?;
        Ok(content)
    }

    /// Applies the change to the local file system. Returns true if the path was changed.
    fn perform(&self) -> io::Result<bool> {
        let FileHeader {
            kind, path, mode, ..
        } = &self.header;
        let local = path.symlink_metadata().ok();
        let is_directory = local.as_ref().is_some_and(|it| it.is_dir());

        match kind {
            FileKind::SetUp | FileKind::Temporary => return Ok(false),
            FileKind::Directory if is_directory => return Ok(false),
            FileKind::Removed if local.is_none() => return Ok(false),
            // The directory may contain files that the call has not seen.
            FileKind::Removed if is_directory => return Ok(fs::remove_dir(path).is_ok()),
            FileKind::Removed => fs::remove_file(path)?,
            FileKind::Directory => {
                fs::create_dir_all(path)?;
                fs::set_permissions(path, Permissions::from_mode(mode | 0o700))?;
            }
            FileKind::Symlink => {
                yield_resources(path)?;
                symlink(OsStr::from_bytes(&self.content()?), path)?;
            }
            FileKind::File => {
                // The other names of a hard link are separate files on a worker.
                let is_in_place = local
                    .is_some_and(|it| it.is_file() && it.nlink() == 1 && it.mode() & 0o200 != 0);
                if !is_in_place {
                    yield_resources(path)?;
                }
                self.write_file()?;
            }
        }
        Ok(true)
    }

    fn write_file(&self) -> io::Result<()> {
        let FileHeader {
            path,
            mode,
            modified_ns,
            ..
        } = &self.header;
        // The file is truncated last, because the program may have it mapped.
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        if file.metadata()?.mode() & 0o777 != mode & 0o777 {
            file.set_permissions(Permissions::from_mode(mode & 0o777))?;
        }

        let mut piece = vec![0; PIECE_SIZE_MAX.min(self.length as usize)];
        for offset in (0..self.length).step_by(PIECE_SIZE_MAX) {
            let piece = &mut piece[..PIECE_SIZE_MAX.min((self.length - offset) as usize)];
            self.spool.read_exact_at(piece, self.start + offset)?;
            file.write_all(piece)?;
        }
        file.set_len(self.length)?;

        match u64::try_from(*modified_ns) {
            Ok(time @ 1..) => file.set_modified(UNIX_EPOCH + Duration::from_nanos(time)),
            _ => Ok(()),
        }
    }
}

/// Removes the file at a path, and creates the directories above it.
fn yield_resources(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            path.parent().map_or(Ok(()), fs::create_dir_all)
        }
        removed => removed,
    }
}
