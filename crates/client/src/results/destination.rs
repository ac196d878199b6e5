//! Decides which local files a result may replace.
//!
//! A file may be replaced if it equals the file that the job saw at that path, or if `zg job get`
//! wrote it into a directory that `zg job get` created. No other content is ever lost.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::{DirectoryEntry, DirectoryHandle, Hasher, hash_bytes};
use wire::job::as_path;
use wire::{EntryKind, Hash};

use super::listing::ResultEntry;
use crate::index::FileStamp;
use crate::sent::SeenFile;
use crate::{HashIndex, SentFiles};

/// The subdirectory of a destination that keeps replaced files whose content is not stored on the
/// cluster.
const REPLACED: &str = ".zg/replaced";

/// The state of the local directory to which results are written.
#[derive(Debug, Default)]
pub struct Destination {
    /// Replace any file or symlink.
    pub is_forced: bool,
    /// True while results are written to a directory that `zg job get` created.
    pub is_refreshed: bool,
    /// The number of the job, and the files that it saw.
    pub job: Option<(u64, Arc<SentFiles>)>,
    directory: PathBuf,
    written: HashIndex,
}

/// The action to take on the local entry at the path of a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Replacement {
    /// The entry already has the content of the result.
    Needless,
    Safe,
    AfterMovingAside,
}

impl Destination {
    /// Opens a destination. `directory` must be canonical.
    pub fn open(directory: &Path, is_forced: bool) -> Self {
        Self {
            is_forced,
            is_refreshed: false,
            job: None,
            directory: directory.to_owned(),
            written: HashIndex::of_written(directory),
        }
    }

    /// Fails with `ErrorKind::AlreadyExists` if `to` has different content that must be kept.
    pub(super) fn check(
        &self,
        result: &ResultEntry,
        to: &DirectoryEntry,
    ) -> io::Result<Replacement> {
        let conflict = |why: &str| Err(io::Error::new(ErrorKind::AlreadyExists, why));
        let Some(found) = to.metadata()? else {
            return Ok(Replacement::Safe);
        };
        if found.is_dir() {
            return conflict("a directory with this name exists");
        }

        let seen = self.job.as_ref();
        let seen = seen.and_then(|(_, sent)| sent.seen(result.chunk, &result.entry.name));
        let written = self.written.peek(FileStamp::of_file(&found));
        let may_be_known = found.len() == result.entry.length
            || matches!(seen, Some(SeenFile::Stored { length, .. }) if length == found.len());
        let local = match written {
            Some(_) => written,
            None if found.is_symlink() => Some(hash_bytes(&to.symlink_target()?)),
            None if found.is_file() && may_be_known => {
                let mut hasher = Hasher::default();
                io::copy(&mut to.open()?, &mut hasher)?;
                Some(hasher.finish())
            }
            None => None,
        };

        let is_symlink = result.entry.kind == EntryKind::Symlink;
        if local == Some(hash_of(result)) && found.is_symlink() == is_symlink {
            return Ok(Replacement::Needless);
        }
        if self.is_forced || self.is_refreshed && written.is_some() {
            return Ok(Replacement::Safe);
        }
        match seen.and_then(|seen| replacement_of(seen, &found, local)) {
            Some(replacement) => Ok(replacement),
            None => conflict("a different file already exists; to replace it, add --force"),
        }
    }

    /// The directory to which the replaced files of the current job are moved.
    pub fn replaced_directory(&self) -> PathBuf {
        let number = self.job.as_ref().map_or(0, |(number, _)| *number);
        self.directory.join(format!("{REPLACED}/job-{number}"))
    }

    pub(super) fn move_aside(&self, result: &ResultEntry, from: &DirectoryEntry) -> io::Result<()> {
        let path = self.replaced_directory().join(as_path(&result.path));
        let inner = path.strip_prefix(&self.directory).expect("it is in there");
        let root = DirectoryHandle::open(&self.directory)?;
        let to = root.entry(inner.as_os_str().as_encoded_bytes())?;
        if to.metadata()?.is_some() {
            let why = format!("it cannot be moved aside: {} exists", path.display());
            return Err(io::Error::new(ErrorKind::AlreadyExists, why));
        }

        let ignore_file = self.directory.join(REPLACED).join(".gitignore");
        if ignore_file.symlink_metadata().is_err() {
            fs::write(ignore_file, "*\n")?;
        }
        from.rename_to(&to)
    }

    /// Remembers that a result was written.
    pub(super) fn record(&mut self, result: &ResultEntry, stamp: FileStamp) {
        self.written.insert(stamp, hash_of(result));
    }
}

/// Saves the index even after an error or an interrupt, so that the next fetch knows which files
/// this one wrote.
impl Drop for Destination {
    fn drop(&mut self) {
        self.written.save();
    }
}

/// Decides how to replace a local entry. Returns `None` if the entry differs from the file that the
/// job saw. `local` is the hash of the entry's content, if known.
fn replacement_of(seen: SeenFile, found: &Metadata, local: Option<Hash>) -> Option<Replacement> {
    match seen {
        SeenFile::Stored { hash, .. } => {
            (found.is_file() && local == Some(hash)).then_some(Replacement::Safe)
        }
        SeenFile::Symlink { target } => {
            (found.is_symlink() && local == Some(target)).then_some(Replacement::Safe)
        }
        SeenFile::Listed { length, modified } => {
            let listed = (length, modified.s, i64::from(modified.ns));
            let is_same = listed == (found.len(), found.mtime(), found.mtime_nsec());
            (found.is_file() && is_same).then_some(Replacement::AfterMovingAside)
        }
    }
}

fn hash_of(result: &ResultEntry) -> Hash {
    if result.entry.kind == EntryKind::Symlink {
        hash_bytes(&result.entry.target)
    } else {
        result.entry.hash
    }
}
