//! Caches of the hashes of local files, so that clients need not read unchanged files again.
//!
//! An index maps file stamps to hashes, and is stored in the user's cache directory. It may be lost
//! or unwritable at any time. Files are then read again, and no file is recognized as having been
//! written by an earlier `zg job get`.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

use content::{Stamp, hash_bytes};
use wire::Hash;

use super::cache::CacheFile;

/// Maximum number of unused entries that an index keeps.
const UNUSED_MAX: usize = 100_000;
const ENTRY_SIZE: usize = size_of::<FileStamp>() + size_of::<Hash>();

/// Identifies a version of a local file by its device, inode, size and times, as git's index does.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct FileStamp(pub(crate) [u8; 16]);

impl FileStamp {
    pub(crate) fn of_file(file: &Metadata) -> Self {
        Self::of(&Stamp::of(file))
    }

    pub(crate) fn of(stamp: &Stamp) -> Self {
        let numbers = [
            stamp.device,
            stamp.inode,
            stamp.length,
            stamp.modified.s as u64,
            stamp.modified.ns.into(),
            stamp.changed.s as u64,
            stamp.changed.ns.into(),
        ];
        Self::of_bytes(numbers.map(u64::to_le_bytes).as_flattened())
    }

    /// Identifies a directory, regardless of its contents, until it is renamed or recreated.
    pub(crate) fn of_directory(path: &Path, directory: &Metadata) -> Self {
        let born = directory
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
            .unwrap_or_default();
        let numbers = [
            directory.dev().into(),
            directory.ino().into(),
            born.as_nanos(),
        ]
        .map(u128::to_le_bytes);
        Self::of_bytes(&[&numbers.concat(), path.as_os_str().as_bytes()].concat())
    }

    pub(crate) fn of_bytes(bytes: &[u8]) -> Self {
        Self(
            *hash_bytes(bytes)
                .0
                .first_chunk()
                .expect("a hash has 32 bytes"),
        )
    }
}

/// One index. The `Default` index is never saved.
#[derive(Debug, Default)]
pub struct HashIndex {
    file: CacheFile,
    /// The entries of the file, which is read on first use.
    saved: OnceLock<HashMap<FileStamp, Hash>>,
    used: HashMap<FileStamp, Hash>,
    has_changed: bool,
}

impl HashIndex {
    /// Opens the index of the files that were sent from a directory.
    pub fn of_sent(directory: &Path) -> Self {
        Self::open("sent", directory)
    }

    /// Opens the index of the results that were written to a directory.
    pub(crate) fn of_written(directory: &Path) -> Self {
        Self::open("written", directory)
    }

    /// Like `of_written`, but only for partial outputs.
    pub(crate) fn of_partial(directory: &Path) -> Self {
        Self::open("partial", directory)
    }

    /// Opens the index of the files in a project that received the output of `zg`.
    pub(crate) fn of_outputs(project: &Path) -> Self {
        Self::open("outputs", project)
    }

    /// Opens the index of the notes that were shown for a project.
    pub(crate) fn of_notes(project: &Path) -> Self {
        Self::open("notes", project)
    }

    fn open(subject: &str, directory: &Path) -> Self {
        Self::at(CacheFile::new(subject, directory.as_os_str().as_bytes()))
    }

    pub(crate) fn at(file: CacheFile) -> Self {
        Self {
            file,
            ..Self::default()
        }
    }

    pub(crate) fn peek(&self, stamp: FileStamp) -> Option<Hash> {
        let saved = self.saved.get_or_init(|| read(&self.file));
        self.used.get(&stamp).or_else(|| saved.get(&stamp)).copied()
    }

    /// Like `peek`, but also marks the entry as used, so that it is kept.
    pub(crate) fn find(&mut self, stamp: FileStamp) -> Option<Hash> {
        let hash = self.peek(stamp)?;
        self.used.insert(stamp, hash);
        Some(hash)
    }

    pub(crate) fn insert(&mut self, stamp: FileStamp, hash: Hash) {
        self.has_changed |= self.peek(stamp) != Some(hash);
        self.used.insert(stamp, hash);
    }

    pub(crate) fn file(&self) -> &CacheFile {
        &self.file
    }

    /// Writes the index if it has changed. Errors are ignored, because they only make later
    /// commands slower.
    pub fn save(&mut self) {
        if self.file.0.is_none() || !std::mem::take(&mut self.has_changed) {
            return;
        }
        // Another process may have added entries meanwhile.
        let others = read(&self.file)
            .into_iter()
            .filter(|(stamp, _)| !self.used.contains_key(stamp))
            .take(UNUSED_MAX);
        let mut bytes = Vec::new();
        for (stamp, hash) in others.chain(self.used.iter().map(|(stamp, hash)| (*stamp, *hash))) {
            bytes.extend(stamp.0);
            bytes.extend(hash.0);
        }
        self.file.write(bytes);
    }
}

/// The directories that `zg job get` has created. A later `zg job get` refreshes the files in them.
#[derive(Debug)]
pub(crate) struct ResultDirectories(HashIndex);

impl ResultDirectories {
    pub fn open() -> Self {
        Self(HashIndex::open("directories", Path::new("")))
    }

    /// Returns true if `zg job get` created the directory. `path` must be canonical.
    pub fn contains(&self, path: &Path, directory: &Metadata) -> bool {
        self.0
            .peek(FileStamp::of_directory(path, directory))
            .is_some()
    }

    pub fn insert(&mut self, path: &Path) {
        if let (Ok(path), Ok(directory)) = (path.canonicalize(), path.metadata()) {
            self.0
                .insert(FileStamp::of_directory(&path, &directory), Hash::NIL);
        }
    }

    /// Creates a directory for results, unless it exists.
    pub fn make(path: &Path) -> io::Result<()> {
        if !path.exists() {
            fs::create_dir_all(path)?;
            let mut made = Self::open();
            made.insert(path);
            made.save();
        }
        Ok(())
    }

    pub fn save(&mut self) {
        self.0.save();
    }
}

/// Reads the entries of an index file. A damaged file is treated as empty.
fn read(file: &CacheFile) -> HashMap<FileStamp, Hash> {
    let entries = file.read().unwrap_or_default();
    let entry = |bytes: &[u8; ENTRY_SIZE]| {
        Some((FileStamp(*bytes.first_chunk()?), Hash(*bytes.last_chunk()?)))
    };

    entries.as_chunks().0.iter().filter_map(entry).collect()
}
