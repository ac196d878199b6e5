//! Decides which local files a result may replace: those that an earlier fetch wrote and those that
//! were sent to the job, if they have not changed since. Their content is on the cluster, so
//! nothing is lost.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use content::{DirectoryEntry, Hasher, hash_bytes};
use wire::job::{FilePlace, as_path};
use wire::record::JobRecord;
use wire::tree::Tree;
use wire::{ArraySpec, EntryKind, Hash};

use super::listing::ResultEntry;
use crate::index::FileStamp;
use crate::{Connection, HashIndex, LoadedTable, SentChunkFiles, command_hash, row_hash};

/// What is known of the files in the directory that results are written to.
#[derive(Debug, Default)]
pub struct Destination {
    /// Replace any file or link.
    pub is_forced: bool,
    directory: PathBuf,
    written: HashIndex,
    added: HashIndex,
    /// The directories that have got results, as relative paths.
    inner: BTreeSet<PathBuf>,
    /// See `command_hash`; nil if it is not known.
    pub command: Hash,
    /// The table of a cached job, and the numbers of its chunks.
    rows: Option<(LoadedTable, ArraySpec)>,
    /// The folder that was sent to the job, and the files of its single chunks.
    folder: Option<Tree<Vec<u8>>>,
    chunk_files: Option<SentChunkFiles>,
}

impl Destination {
    /// `directory` must be canonical.
    pub fn open(directory: &Path, is_forced: bool) -> Self {
        let written = HashIndex::of_written(directory);
        let added = HashIndex::of_added(directory);
        let (inner, command, rows, folder, chunk_files) = Default::default();
        Self {
            is_forced,
            directory: directory.to_owned(),
            written,
            added,
            inner,
            command,
            rows,
            folder,
            chunk_files,
        }
    }

    /// Looks up what was sent to a job. If that is gone, its local files count as the user's own.
    pub fn expect(&mut self, connection: &mut Connection, job: &JobRecord) {
        let draft = connection.definition(job).ok();
        self.command = draft.as_ref().map_or(Hash::NIL, |draft| {
            let command = &draft.spec.command;
            let skipped = if command.is_shell {
                command.arguments.len().saturating_sub(1)
            } else {
                0
            };
            command_hash(command.arguments[skipped..].iter().map(Vec::as_slice))
        });

        let cached = draft.as_ref().filter(|draft| draft.spec.cache.is_some());
        self.rows =
            cached.and_then(|draft| Some((connection.load_table(draft).ok()?, job.array.clone())));
        self.folder = draft
            .as_ref()
            .and_then(|draft| connection.input_tree(draft, b"").ok()?);
        self.chunk_files = draft
            .as_ref()
            .and_then(|draft| connection.chunk_files(draft).ok()?);
    }

    /// Returns true if `to` has the content of the result already. Fails if it has other content
    /// that must stay.
    pub(super) fn has(&self, result: &ResultEntry, to: &DirectoryEntry) -> io::Result<bool> {
        let Some(found) = to.metadata()? else {
            return Ok(false);
        };
        if found.is_dir() {
            return Err(io::Error::new(
                ErrorKind::AlreadyExists,
                "a directory with this name exists",
            ));
        }

        let written = self.written.peek(FileStamp::of_file(&found));
        let sent = self
            .sent(result)
            .filter(|(_, length)| found.is_file() && *length == found.len());
        let is_link = result.entry.kind == EntryKind::Symlink;
        let local = match written {
            Some(_) => written,
            None if found.is_symlink() => Some(hash_bytes(&to.link_target()?)),
            None if found.is_file() && (sent.is_some() || found.len() == result.entry.length) => {
                let mut hasher = Hasher::default();
                io::copy(&mut to.open()?, &mut hasher)?;
                Some(hasher.finish())
            }
            None => None,
        };
        if local == Some(hash_of(result)) && found.is_symlink() == is_link {
            return Ok(true);
        }

        let was_added = || {
            self.added
                .maker_of(&self.directory.join(as_path(&result.path)), &found)
                .is_some()
        };
        if self.is_forced
            || written.is_some()
            || sent.is_some_and(|(hash, _)| Some(hash) == local)
            || was_added()
        {
            return Ok(false);
        }
        Err(io::Error::new(
            ErrorKind::AlreadyExists,
            "a different file already exists; to replace it, add --force",
        ))
    }

    /// The hash and length of the file that the chunk of a result has found at its path.
    fn sent(&self, result: &ResultEntry) -> Option<(Hash, u64)> {
        let name = &result.entry.name[..];
        let key = FilePlace::Inside(as_path(name).into()).key();
        let is_own = |files: &&SentChunkFiles| {
            let mut places = files.of_chunk(result.chunk).into_iter().flatten();
            places.any(|(place, input)| input.to.is_none() && key.starts_with(place.key()))
        };
        let own = self
            .chunk_files
            .as_ref()
            .filter(is_own)
            .map(|files| &files.tree);

        let places = [
            (own, key.as_os_str().as_encoded_bytes()),
            (self.folder.as_ref(), name),
        ];
        let entry = places
            .into_iter()
            .find_map(|(tree, path)| tree?.entries().get(tree?.find_path(path)?))?;
        (entry.kind() == EntryKind::File).then(|| (entry.hash(), entry.length()))
    }

    /// Remembers that a result was written.
    pub(super) fn record(&mut self, result: &ResultEntry, stamp: FileStamp) {
        self.written.insert(stamp, hash_of(result));
        if !self.was_sent(&result.entry.name) && self.sent(result).is_none() {
            let path = self.directory.join(as_path(&result.path));
            let row = self
                .rows
                .as_ref()
                .and_then(|(table, array)| table.row(array.number(result.chunk)).ok());
            let maker = row.map_or(Hash::NIL, |row| row_hash(self.command, &row));
            self.added
                .insert_added(&path, stamp, hash_of(result), maker);
        }
        self.record_directory(as_path(&result.path).parent().expect("a result has a name"));
    }

    /// Remembers that a directory and those above it hold results. `inner` is its relative path.
    pub(super) fn record_directory(&mut self, inner: &Path) {
        for inner in inner.ancestors().filter(|inner| *inner != Path::new("")) {
            if !self.inner.insert(inner.to_owned())
                || self.was_sent(inner.as_os_str().as_encoded_bytes())
            {
                return;
            }
            let path = self.directory.join(inner);
            if let Ok(found) = path.symlink_metadata() {
                self.added
                    .insert(FileStamp::of_directory(&path, &found), self.command);
            }
        }
    }

    /// Remembers that the directory itself was made for the results.
    pub fn record_root(&mut self) {
        if let Ok(found) = self.directory.symlink_metadata() {
            self.added.insert(
                FileStamp::of_directory(&self.directory, &found),
                self.command,
            );
        }
    }

    fn was_sent(&self, path: &[u8]) -> bool {
        self.folder
            .as_ref()
            .is_some_and(|folder| folder.find_path(path).is_some())
    }
}

/// Also after an error or an interrupt, so that the next fetch knows what this one wrote.
impl Drop for Destination {
    fn drop(&mut self) {
        self.written.save();
        self.added.save();
    }
}

fn hash_of(result: &ResultEntry) -> Hash {
    if result.entry.kind == EntryKind::Symlink {
        hash_bytes(&result.entry.target)
    } else {
        result.entry.hash
    }
}
