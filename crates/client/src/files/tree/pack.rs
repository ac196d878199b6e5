//! Hashes the files of a set, joins the small ones into packs, and writes the tree.
//!
//! Packs are filled in path order, and their boundaries are determined by the hashes of the paths.
//! A new or changed file therefore changes only the pack that contains it, and all other packs are
//! already stored. The index supplies the hashes of unchanged files and packs, so they are not even
//! read.
//!
//! Python bytecode is packed separately, because an import reads the bytecode and not the source
//! next to it.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use content::tree::{EntryState, PACK_SIZE_MAX, PACKED_SIZE_MAX, TreeWriter};
use content::{Hasher, Source, SourcePart, hash_bytes};
use wire::{EntryTime, Hash, WallTime};

use super::walk::{FileSet, SetDirectory, SetEntry, SetFile};
use crate::ClientError;
use crate::error::put_failed;
use crate::files::hash_index::{FileStamp, HashIndex};

/// Average size of a pack, in bytes.
const PACK_SIZE: u64 = 1 << 20;
/// A file that changed this recently may change again without getting a new timestamp, so its hash
/// is not cached. In microseconds: the first value is for file systems with sub-second timestamps,
/// and the second for all others.
const RECENT_US: [u64; 2] = [20_000, 2_000_000];

/// A file to store: the concatenation of local files, each read up to the given length.
#[derive(Debug)]
pub(super) struct JoinedContent {
    pub(super) hash: Hash,
    pub(super) length: u64,
    parts: Vec<(PathBuf, u64)>,
}

impl JoinedContent {
    pub(super) fn source(&self) -> Source {
        let part = |(path, length): &(PathBuf, u64)| SourcePart::File {
            path: path.clone(),
            offset: 0,
            length: *length,
        };
        Source::new(self.parts.iter().map(part).collect())
    }
}

/// The hash of a file, the index of the stored file that contains it, and its offset there.
type FileContent = (Hash, Option<(u32, u64)>);

struct Packing<'a> {
    index: &'a mut HashIndex,
    /// True if a file must not change at all while it is read.
    is_strict: bool,
    /// The time at which packing began, before any file was read.
    begun_at: WallTime,
    contents: Vec<JoinedContent>,
    /// The position in `contents` of each hash.
    positions: BTreeMap<Hash, u32>,
    /// The content of each file, by its address in the set.
    files: BTreeMap<*const SetFile, FileContent>,
    /// The files of the pack that is being filled, and their total length.
    open: Vec<&'a SetFile>,
    open_length: u64,
}

/// Returns the bytes of the tree, and the files that it refers to.
pub(super) fn pack(
    set: &FileSet,
    index: &mut HashIndex,
    now: WallTime,
) -> Result<(Vec<u8>, Vec<JoinedContent>), ClientError> {
    let mut packing = Packing {
        index,
        is_strict: set.is_layer,
        begun_at: now,
        contents: Vec::new(),
        positions: BTreeMap::new(),
        files: BTreeMap::new(),
        open: Vec::new(),
        open_length: 0,
    };

    for is_bytecode in [false, true] {
        packing.add_directory(&set.root, &mut Vec::new(), is_bytecode)?;
        packing.close()?;
    }
    Ok((packing.write(set), packing.contents))
}

impl<'a> Packing<'a> {
    /// Adds either the bytecode below a directory, or its other files.
    fn add_directory(
        &mut self,
        directory: &'a SetDirectory,
        path: &mut Vec<u8>,
        is_bytecode: bool,
    ) -> Result<(), ClientError> {
        let length = path.len();
        for (name, entry) in &directory.children {
            path.truncate(length);
            path.push(b'/');
            path.extend(name);
            match entry {
                SetEntry::Directory(directory) => {
                    self.add_directory(directory, path, is_bytecode)?
                }
                SetEntry::File(file) if file.state == EntryState::Present => {
                    if name.ends_with(b".pyc") == is_bytecode {
                        self.add_file(file, path)?;
                    }
                }
                SetEntry::File(_) | SetEntry::Symlink { .. } => {}
            }
        }
        Ok(())
    }

    fn add_file(&mut self, file: &'a SetFile, path: &[u8]) -> Result<(), ClientError> {
        if file.length == 0 {
            self.files.insert(file, (hash_bytes(b""), None));
            return Ok(());
        }

        if file.length > PACKED_SIZE_MAX {
            let mut content = JoinedContent {
                hash: Hash::NIL,
                length: file.length,
                parts: vec![part_of(file)],
            };
            content.hash = self
                .index
                .find(file.stamp)
                .map_or_else(|| content.source().hash().map_err(put_failed), Ok)?;
            self.check_unchanged(file)?;
            self.remember(file, content.hash);
            let hash = content.hash;
            let position = self.store(content);
            self.files.insert(file, (hash, Some((position, 0))));
            return Ok(());
        }

        if self.open_length + file.length > PACK_SIZE_MAX {
            self.close()?;
        }
        self.open.push(file);
        self.open_length += file.length;

        // Each byte ends a pack with the same probability.
        let dice = u64::from_le_bytes(
            *hash_bytes(path)
                .0
                .first_chunk()
                .expect("a hash has 32 bytes"),
        );
        if dice % PACK_SIZE < file.length {
            self.close()
        } else {
            Ok(())
        }
    }

    /// Closes the current pack. Identical files are included only once.
    fn close(&mut self) -> Result<(), ClientError> {
        let files = std::mem::take(&mut self.open);
        self.open_length = 0;
        if files.is_empty() {
            return Ok(());
        }

        let known: Option<Vec<Hash>> = files
            .iter()
            .map(|file| self.index.find(file.stamp))
            .collect();
        let known =
            known.and_then(|hashes| Some((self.index.find(stamp_of_pack(&hashes))?, hashes)));
        let (hash, hashes) = known.map_or_else(|| self.read_pack(&files), Ok)?;

        let mut pack = JoinedContent {
            hash,
            length: 0,
            parts: Vec::new(),
        };
        let mut offsets = BTreeMap::new();
        for (file, hash) in files.iter().zip(&hashes) {
            offsets.entry(*hash).or_insert_with(|| {
                pack.parts.push(part_of(file));
                pack.length += file.length;
                pack.length - file.length
            });
        }

        let position = self.store(pack);
        for (file, hash) in files.into_iter().zip(hashes) {
            self.files
                .insert(file, (hash, Some((position, offsets[&hash]))));
        }
        Ok(())
    }

    /// Returns the hash of the pack of these files, and the hash of each file.
    fn read_pack(&mut self, files: &[&SetFile]) -> Result<(Hash, Vec<Hash>), ClientError> {
        let mut pack = Hasher::default();
        let mut hashes = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        let mut bytes = Vec::new();
        for file in files {
            bytes.clear();
            // A log file may have grown in the meantime. Only its original length is sent.
            let read = File::open(&file.path)
                .and_then(|opened| opened.take(file.length).read_to_end(&mut bytes));
            if read.map_err(|error| ClientError::local(file.path.display(), error))? as u64
                != file.length
            {
                return Err(ClientError::changed(&file.path));
            }
            self.check_unchanged(file)?;

            let hash = hash_bytes(&bytes);
            if seen.insert(hash) {
                pack.update(&bytes);
            }
            self.remember(file, hash);
            hashes.push(hash);
        }

        self.index.insert(stamp_of_pack(&hashes), pack.finish());
        Ok((pack.finish(), hashes))
    }

    fn check_unchanged(&self, file: &SetFile) -> Result<(), ClientError> {
        let stamp = || Some(FileStamp::of_file(&file.path.metadata().ok()?));
        if self.is_strict && stamp() != Some(file.stamp) {
            return Err(ClientError::changed(&file.path));
        }
        Ok(())
    }

    fn remember(&mut self, file: &SetFile, hash: Hash) {
        let EntryTime { s, ns } = file.changed;
        let changed_us = (s as u64)
            .saturating_mul(1_000_000)
            .saturating_add(u64::from(ns / 1_000));
        let settled_us = changed_us.saturating_add(RECENT_US[usize::from(ns == 0)]);
        if settled_us < self.begun_at.0 && file.copy.is_none() {
            self.index.insert(file.stamp, hash);
        }
    }

    /// Returns the index of a stored file. Identical files are stored once.
    fn store(&mut self, content: JoinedContent) -> u32 {
        *self.positions.entry(content.hash).or_insert_with(|| {
            self.contents.push(content);
            self.contents.len() as u32 - 1
        })
    }

    fn write(&self, set: &FileSet) -> Vec<u8> {
        let mut to = TreeWriter::new(set.root.modified);
        for content in &self.contents {
            to.add_stored(content.hash, content.length);
        }

        let mut open = VecDeque::from([(&set.root, 0)]);
        while let Some((directory, at)) = open.pop_front() {
            to.set_state(at, directory.state, directory.changed);
            to.open_directory(at);
            for (name, entry) in &directory.children {
                match entry {
                    SetEntry::Directory(inner) => {
                        open.push_back((inner, to.add_directory(name, inner.modified, inner.mode)))
                    }
                    SetEntry::Symlink { target, modified } => {
                        let entry = to.add_symlink(name, *modified, target);
                        to.set_state(entry, EntryState::Present, *modified);
                    }
                    SetEntry::File(file) => {
                        let entry = to.add_file(name, file.modified, file.mode, file.length);
                        to.set_state(entry, file.state, file.changed);
                        if let Some((hash, place)) = self.files.get(&std::ptr::from_ref(file)) {
                            to.set_content(entry, *hash, *place);
                        }
                    }
                }
            }
            to.close_directory(at);
        }

        if set.is_layer {
            to.finish_layer()
        } else {
            to.finish()
        }
    }
}

fn part_of(file: &SetFile) -> (PathBuf, u64) {
    (file.path.clone(), file.length)
}

fn stamp_of_pack(hashes: &[Hash]) -> FileStamp {
    FileStamp::of_bytes(&hashes.iter().flat_map(|hash| hash.0).collect::<Vec<u8>>())
}
