//! Indexes: what this user's clients remember about local files, so that they need not read them
//! again.
//!
//! An index maps stamps to hashes, and is a file in the user's cache directory. It may be lost or
//! unwritable at any time: then files are read again, and nothing is taken for a result of an
//! earlier `zg job get`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use content::{hash_bytes, hash_file};
use wire::job::TableRow;
use wire::{Hash, JobId};

/// Number of entries that an index keeps although they were not used.
const UNUSED_MAX: usize = 100_000;
/// An index that has not changed for this long is deleted.
const AGE_MAX: Duration = Duration::from_secs(90 * 86_400);
const ENTRY_SIZE: usize = size_of::<FileStamp>() + size_of::<Hash>();

/// Identifies a version of a local file by its device, inode, size and times, as git's index does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FileStamp([u8; 16]);

impl FileStamp {
    pub(crate) fn of_file(file: &Metadata) -> Self {
        let times = [
            file.mtime(),
            file.mtime_nsec(),
            file.ctime(),
            file.ctime_nsec(),
        ]
        .map(|time| time as u64);
        let numbers = [file.dev(), file.ino(), file.len()]
            .into_iter()
            .chain(times);
        Self::of_bytes(&numbers.flat_map(u64::to_le_bytes).collect::<Vec<u8>>())
    }

    /// Identifies an absolute path, or a content at that path.
    fn of_place(path: &Path, content: Option<Hash>) -> Self {
        let content = content.as_ref().map_or(&[][..], |hash| &hash.0);
        Self::of_bytes(&[path.as_os_str().as_bytes(), &[0], content].concat())
    }

    /// Identifies a directory, whatever it contains, until it is renamed or made again.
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

/// One index. The default one is never saved.
#[derive(Debug, Default)]
pub struct HashIndex {
    file: Option<PathBuf>,
    /// The entries of the file that this process has not used.
    unused: BTreeMap<FileStamp, Hash>,
    used: BTreeMap<FileStamp, Hash>,
    has_changed: bool,
}

impl HashIndex {
    /// The hashes of the files that were sent from a directory.
    pub fn of_sent(directory: &Path) -> Self {
        Self::open("sent", directory)
    }

    /// The hashes of the results that were written to a directory.
    pub(crate) fn of_written(directory: &Path) -> Self {
        Self::open("written", directory)
    }

    /// The results that were added to a directory, and not put in the place of an input, each with
    /// the hash of the command that has made it.
    pub(crate) fn of_added(directory: &Path) -> Self {
        Self::open("added", directory)
    }

    /// Records an added file, so that it is known by its content once its stamp has changed.
    pub(crate) fn insert_added(
        &mut self,
        path: &Path,
        stamp: FileStamp,
        content: Hash,
        command: Hash,
    ) {
        self.insert(stamp, command);
        self.insert(FileStamp::of_place(path, None), Hash::NIL);
        self.insert(FileStamp::of_place(path, Some(content)), command);
    }

    /// The command that has added a file or directory.
    pub(crate) fn maker_of(&self, path: &Path, found: &Metadata) -> Option<Hash> {
        if found.is_dir() {
            return self.peek(FileStamp::of_directory(path, found));
        }
        self.peek(FileStamp::of_file(found)).or_else(|| {
            self.peek(FileStamp::of_place(path, None))?;
            let content = if found.is_file() {
                hash_file(fs::File::open(path).ok()?).ok()?.0
            } else {
                hash_bytes(fs::read_link(path).ok()?.as_os_str().as_bytes())
            };
            self.peek(FileStamp::of_place(path, Some(content)))
        })
    }

    fn open(subject: &str, directory: &Path) -> Self {
        let name = format!(
            "{subject}-{}",
            wire::hex(&FileStamp::of_bytes(directory.as_os_str().as_bytes()).0)
        );
        Self::at(cache_directory().map(|cache| cache.join(name)))
    }

    pub(crate) fn at(file: Option<PathBuf>) -> Self {
        Self {
            unused: file.as_deref().map(read).unwrap_or_default(),
            file,
            ..Self::default()
        }
    }

    pub(crate) fn peek(&self, stamp: FileStamp) -> Option<Hash> {
        self.used.get(&stamp).or(self.unused.get(&stamp)).copied()
    }

    /// Like `peek`, and keeps the entry.
    pub(crate) fn find(&mut self, stamp: FileStamp) -> Option<Hash> {
        self.used.extend(self.unused.remove_entry(&stamp));
        self.used.get(&stamp).copied()
    }

    pub(crate) fn insert(&mut self, stamp: FileStamp, hash: Hash) {
        self.has_changed |= self.find(stamp) != Some(hash);
        self.used.insert(stamp, hash);
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Writes the index if it has changed. A failure costs only time later.
    pub fn save(&mut self) {
        let Some(file) = self
            .file
            .as_ref()
            .filter(|_| std::mem::take(&mut self.has_changed))
        else {
            return;
        };
        // Another process may have added entries meanwhile.
        let others = read(file)
            .into_iter()
            .filter(|(stamp, _)| !self.used.contains_key(stamp))
            .take(UNUSED_MAX);
        let mut bytes = Vec::new();
        for (stamp, hash) in others.chain(self.used.iter().map(|(stamp, hash)| (*stamp, *hash))) {
            bytes.extend(stamp.0);
            bytes.extend(hash.0);
        }
        bytes.extend(hash_bytes(&bytes).0);
        let _ = replace(file, &bytes);
    }
}

/// The directories that `zg job get` has made. They are not sent with the folder.
#[derive(Debug)]
pub struct ResultDirectories(HashIndex);

impl ResultDirectories {
    pub fn open() -> Self {
        Self(HashIndex::open("directories", Path::new("")))
    }

    /// `path` must be canonical.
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

    pub fn save(&mut self) {
        self.0.save();
    }
}

/// Identifies a command in an index. `words` are its arguments, or its only script.
pub fn command_hash<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Hash {
    hash_bytes(&words.into_iter().collect::<Vec<_>>().join(&0))
}

/// Identifies the command of one chunk, from the `command_hash` of its job.
pub fn row_hash(command: Hash, row: &TableRow) -> Hash {
    if row.0.is_empty() {
        command
    } else {
        hash_bytes(&[&command.0[..], &row.name()].concat())
    }
}

/// The files and directories that `zg job get` has added anywhere, and whose content has not
/// changed since.
#[derive(Debug, Default)]
pub struct AddedResults(RefCell<BTreeMap<PathBuf, HashIndex>>);

impl AddedResults {
    /// True for an added file, and for an added directory with nothing else in it. With `commands`,
    /// only what these have made counts. `path` must be canonical.
    pub fn contains(
        &self,
        path: &Path,
        found: &Metadata,
        commands: Option<&BTreeSet<Hash>>,
    ) -> bool {
        let maker = path
            .ancestors()
            .skip(usize::from(!found.is_dir()))
            .find_map(|directory| {
                let mut indexes = self.0.borrow_mut();
                if !indexes.contains_key(directory) {
                    indexes.insert(directory.to_owned(), HashIndex::of_added(directory));
                }
                indexes[directory].maker_of(path, found)
            });
        let is_added = |entry: io::Result<fs::DirEntry>| {
            entry.is_ok_and(|entry| {
                entry
                    .metadata()
                    .is_ok_and(|found| self.contains(&entry.path(), &found, commands))
            })
        };
        maker.is_some_and(|maker| commands.is_none_or(|commands| commands.contains(&maker)))
            && (!found.is_dir()
                || fs::read_dir(path).is_ok_and(|mut entries| entries.all(is_added)))
    }
}

/// The local files that a cached job has its rows from, or has sent to single chunks.
#[derive(Debug, Default)]
pub struct RowFiles(HashIndex);

impl RowFiles {
    fn index(job: JobId) -> HashIndex {
        HashIndex::open("rows", job.to_string().as_ref())
    }

    /// Adds those of an earlier job, as far as this machine knows them.
    pub fn inherit(&mut self, job: JobId) {
        self.0.used.append(&mut Self::index(job).unused);
    }

    /// `path` is absolute.
    pub fn insert(&mut self, path: &Path) {
        self.0.insert(FileStamp::of_place(path, None), Hash::NIL);
    }

    pub fn contains(&self, path: &Path) -> bool {
        !self.0.used.is_empty() && self.0.peek(FileStamp::of_place(path, None)).is_some()
    }

    pub fn save(self, job: JobId) {
        HashIndex {
            has_changed: !self.0.used.is_empty(),
            used: self.0.used,
            ..Self::index(job)
        }
        .save();
    }
}

/// The entries of a file. A damaged one has none.
fn read(file: &Path) -> BTreeMap<FileStamp, Hash> {
    let bytes = fs::read(file).unwrap_or_default();
    let entries = bytes
        .split_last_chunk()
        .filter(|(entries, sum)| hash_bytes(entries).0 == **sum);
    let entry = |bytes: &[u8]| Some((FileStamp(*bytes.first_chunk()?), Hash(*bytes.last_chunk()?)));
    entries
        .unwrap_or((&[], &[0; 32]))
        .0
        .chunks_exact(ENTRY_SIZE)
        .filter_map(entry)
        .collect()
}

fn replace(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = file.parent().expect("it is in the cache directory");
    let mut new = tempfile::NamedTempFile::new_in(directory)?;
    new.write_all(bytes)?;
    let now = new.persist(file)?.metadata()?.modified()?;
    for other in fs::read_dir(directory)?.flatten() {
        if other.metadata()?.modified()? + AGE_MAX < now {
            fs::remove_file(other.path())?;
        }
    }
    Ok(())
}

/// The directory of the indexes, which only this user can write. A user without a home has it in
/// `/tmp`.
fn cache_directory() -> Option<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let of_home = || {
        variable("HOME")
            .filter(|home| home.is_dir())
            .map(|home| home.join(".cache"))
    };
    let own = variable("XDG_CACHE_HOME")
        .or_else(of_home)
        .map(|cache| cache.join("ziggurat/index"));
    let user = rustix::process::getuid().as_raw();
    let is_usable = |directory: &PathBuf| {
        let found = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .and(directory.symlink_metadata());
        found.is_ok_and(|found| found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0)
    };
    own.into_iter()
        .chain([format!("/tmp/ziggurat-index-{user}").into()])
        .find(is_usable)
}
