//! Decides which local files a result may replace: those that an earlier fetch wrote and those that were sent to the
//! job, if they have not changed since. Their content is on the cluster, so nothing is lost.

use std::io::{self, ErrorKind};
use std::path::Path;

use content::{DirectoryEntry, Hasher, hash_bytes};
use wire::job::{FilePlace, as_path};
use wire::record::JobRecord;
use wire::tree::Tree;
use wire::{EntryKind, Hash};

use super::ResultEntry;
use crate::index::FileStamp;
use crate::{Connection, HashIndex, SentChunkFiles};

/// What is known of the files in the directory that results are written to.
#[derive(Debug, Default)]
pub struct Destination {
    /// Replace any file or link.
    pub is_forced: bool,
    written: HashIndex,
    /// The folder that was sent to the job, and the files of its single chunks.
    folder: Option<Tree<Vec<u8>>>,
    chunk_files: Option<SentChunkFiles>,
}

impl Destination {
    /// `directory` must be canonical.
    pub fn open(directory: &Path, is_forced: bool) -> Self {
        Self { is_forced, written: HashIndex::of_written(directory), folder: None, chunk_files: None }
    }

    /// Looks up what was sent to a job. If that is gone, its local files count as the user's own.
    pub fn expect(&mut self, connection: &mut Connection, job: &JobRecord) {
        let draft = connection.definition(job).ok();
        self.folder = draft.as_ref().and_then(|draft| connection.input_tree(draft, b"").ok()?);
        self.chunk_files = draft.as_ref().and_then(|draft| connection.chunk_files(draft).ok()?);
    }

    /// Returns true if `to` has the content of the result already. Fails if it has other content that must stay.
    pub(super) fn has(&self, result: &ResultEntry, to: &DirectoryEntry) -> io::Result<bool> {
        let Some(found) = to.metadata()? else { return Ok(false) };
        if found.is_dir() {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "a directory with this name exists"));
        }
        let written = self.written.peek(FileStamp::of_file(&found));
        let sent = self.sent(result).filter(|(_, length)| found.is_file() && *length == found.len());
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
        if self.is_forced || written.is_some() || sent.is_some_and(|(hash, _)| Some(hash) == local) {
            return Ok(false);
        }
        Err(io::Error::new(ErrorKind::AlreadyExists, "a different file already exists; to replace it, add --force"))
    }

    /// The hash and length of the file that the chunk of a result has found at its path.
    fn sent(&self, result: &ResultEntry) -> Option<(Hash, u64)> {
        let name = &result.entry.name[..];
        let key = FilePlace::Inside(as_path(name).into()).key();
        let is_own = |files: &&SentChunkFiles| {
            let mut places = files.of_chunk(result.chunk).into_iter().flatten();
            places.any(|(place, input)| input.to.is_none() && key.starts_with(place.key()))
        };
        let own = self.chunk_files.as_ref().filter(is_own).map(|files| &files.tree);
        let places = [(own, key.as_os_str().as_encoded_bytes()), (self.folder.as_ref(), name)];
        let entry = places.into_iter().find_map(|(tree, path)| tree?.entries().get(tree?.find_path(path)?))?;
        (entry.kind() == EntryKind::File).then(|| (entry.hash(), entry.length()))
    }

    /// Remembers that a result was written.
    pub(super) fn record(&mut self, result: &ResultEntry, stamp: FileStamp) {
        self.written.insert(stamp, hash_of(result));
    }
}

/// Also after an error or an interrupt, so that the next fetch knows what this one wrote.
impl Drop for Destination {
    fn drop(&mut self) {
        self.written.save();
    }
}

fn hash_of(result: &ResultEntry) -> Hash {
    if result.entry.kind == EntryKind::Symlink { hash_bytes(&result.entry.target) } else { result.entry.hash }
}
