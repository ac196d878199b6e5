//! Hashes the files of a set, joins the small ones into packs, and writes the tree.
//!
//! Packs are filled in path order, and their boundaries are determined by the hashes of the paths.
//! A new or changed file therefore changes only the pack that contains it, and all other packs are
//! already stored. The index supplies the hashes of unchanged files and packs, so they are not even
//! read. The files that a user edits get smaller packs than others.
//!
//! Python bytecode is packed separately, because an import reads the bytecode and not the source
//! next to it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use client::{ClientError, put_failed};
use content::tree::{EntryState, PACK_SIZE_MAX, PACKED_SIZE_MAX, Tree, TreeWriter};
use content::{Hasher, Source, SourcePart, Stamp, hash_bytes};
use wire::{Hash, WallTime};

use super::hash_index::{FileStamp, HashIndex};
use super::status::is_settled;
use super::walk::{FileSet, SetDirectory, SetEntry, SetFile};

/// Average size of a pack, in bytes.
const PACK_SIZE: u64 = 1 << 20;
/// Files that are edited are divided into about this many packs, of at least this average size in
/// bytes. Each pack costs a record on the masters and a request of each worker.
const EDITED_PACKS: u64 = 64;
const EDITED_PACK_SIZE_MIN: u64 = 16 << 10;
/// The hash of a file, the index of the stored file that contains it, and its offset there.
type FileContent = (Hash, Option<(u32, u64)>);

struct Packing<'a> {
    index: &'a mut HashIndex,
    /// True if a file must not change at all while it is read.
    is_strict: bool,
    /// The time at which packing began, before any file was read.
    begun_at: WallTime,
    /// Average size of a pack, in bytes.
    pack_size: u64,
    /// The hash and the length of each file to store.
    contents: Vec<(Hash, u64)>,
    /// The position in `contents` of each hash.
    positions: BTreeMap<Hash, u32>,
    /// The content of each file, by its address in the set.
    files: HashMap<*const SetFile, FileContent>,
    /// The files of the pack that is being filled, and their total length.
    open: Vec<&'a SetFile>,
    open_length: u64,
}

/// Returns the bytes of the tree.
pub(super) fn pack(
    set: &FileSet,
    index: &mut HashIndex,
    now: WallTime,
) -> Result<Vec<u8>, ClientError> {
    let mut packing = Packing {
        index,
        is_strict: set.is_layer,
        begun_at: now,
        pack_size: pack_size_of(set),
        contents: Vec::new(),
        positions: BTreeMap::new(),
        files: HashMap::new(),
        open: Vec::new(),
        open_length: 0,
    };

    for is_bytecode in [false, true] {
        packing.add_directory(&set.root, &mut Vec::new(), is_bytecode)?;
        packing.close()?;
    }
    Ok(packing.write(set))
}

fn pack_size_of(set: &FileSet) -> u64 {
    if !set.is_edited {
        return PACK_SIZE;
    }

    // With a power of two, the size rarely changes as a project grows.
    let size = (packed_length(&set.root) / EDITED_PACKS).next_power_of_two();
    size.clamp(EDITED_PACK_SIZE_MIN, PACK_SIZE)
}

/// The total length of the small files below a directory.
fn packed_length(directory: &SetDirectory) -> u64 {
    let lengths = directory.children.values().map(|entry| match entry {
        SetEntry::Directory(inner) => packed_length(inner),
        SetEntry::File(file) if file.length <= PACKED_SIZE_MAX => file.length,
        SetEntry::File(_) | SetEntry::Symlink { .. } => 0,
    });
    lengths.sum()
}

/// The local files from which the stored files of a tree are read.
pub(super) struct Contents<'a> {
    /// The local files, by the position of their stored file and their offset in it.
    files: BTreeMap<(u32, u64), &'a SetFile>,
}

impl<'a> Contents<'a> {
    /// `tree` must describe `set`.
    pub(super) fn new(set: &'a FileSet, tree: &Tree<Vec<u8>>) -> Self {
        let entries = tree.entries();

        let mut files = BTreeMap::new();
        let mut open = vec![(&set.root, 0)];
        while let Some((directory, at)) = open.pop() {
            for (local, at) in directory.children.values().zip(tree.children(&entries[at])) {
                match local {
                    SetEntry::Directory(inner) => open.push((inner, at)),
                    SetEntry::File(file) => files.extend(entries[at].place().zip(Some(file))),
                    SetEntry::Symlink { .. } => {}
                }
            }
        }
        Self { files }
    }

    /// Opens the stored file at this position.
    pub(super) fn source(&self, position: usize) -> Source {
        let mut parts = Vec::new();
        let mut offset = 0;
        while let Some(file) = self.files.get(&(position as u32, offset)) {
            parts.push(part_of(file));
            offset += file.length;
        }
        Source::new(parts)
    }
}

impl SetFile {
    /// The key of the content's hash in an index. A copy has none.
    fn key(&self) -> Option<FileStamp> {
        let key = FileStamp::of(&self.stamp);
        let of_range = |offset: u64| {
            FileStamp::of_bytes(
                &[
                    &key.0[..],
                    &offset.to_le_bytes(),
                    &self.length.to_le_bytes(),
                ]
                .concat(),
            )
        };
        self.copy
            .is_none()
            .then(|| self.offset.map_or(key, of_range))
    }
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
            let hash = match self.known_hash(file) {
                Some(hash) => hash,
                None => {
                    let local = |error| ClientError::local(file.path.display(), error);
                    open_to_hash(file).map_err(local)?;
                    Source::new(vec![part_of(file)])
                        .hash()
                        .map_err(put_failed)?
                }
            };
            self.check_unchanged(file)?;
            self.remember(file, hash);

            let position = self.store(hash, file.length);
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
        if dice % self.pack_size < file.length {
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

        let known: Option<Vec<Hash>> = files.iter().map(|file| self.known_hash(file)).collect();
        let known =
            known.and_then(|hashes| Some((self.index.find(stamp_of_pack(&hashes))?, hashes)));
        let (hash, hashes) = known.map_or_else(|| self.read_pack(&files), Ok)?;

        let mut length = 0;
        let mut offsets = BTreeMap::new();
        for (file, hash) in files.iter().zip(&hashes) {
            offsets.entry(*hash).or_insert_with(|| {
                length += file.length;
                length - file.length
            });
        }

        let position = self.store(hash, length);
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
            let read = open_to_hash(file)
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
        let stamp = || Some(Stamp::of(&file.path.metadata().ok()?));
        if self.is_strict && file.copy.is_none() && stamp() != Some(file.stamp) {
            return Err(ClientError::changed(&file.path));
        }
        Ok(())
    }

    fn known_hash(&mut self, file: &SetFile) -> Option<Hash> {
        self.index.find(file.key()?)
    }

    fn remember(&mut self, file: &SetFile, hash: Hash) {
        if let Some(key) = file
            .key()
            .filter(|_| is_settled(&file.stamp, self.begun_at))
        {
            self.index.insert(key, hash);
        }
    }

    /// Returns the index of a stored file. Identical files are stored once.
    fn store(&mut self, hash: Hash, length: u64) -> u32 {
        *self.positions.entry(hash).or_insert_with(|| {
            self.contents.push((hash, length));
            self.contents.len() as u32 - 1
        })
    }

    fn write(&self, set: &FileSet) -> Vec<u8> {
        let mut to = TreeWriter::new(set.root.modified);
        for (hash, length) in &self.contents {
            to.add_stored(*hash, *length);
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
                        to.set_state(entry, file.state, file.stamp.changed);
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

/// Opens a file whose hash will be remembered under its stamp.
///
/// Only the first write to a page of a memory mapping changes a file's times, until that page is
/// written to the disk. So a file that has a writer is flushed first.
fn open_to_hash(file: &SetFile) -> io::Result<File> {
    let mut opened = File::open(&file.path)?;
    if let Some(offset) = file.offset {
        opened.seek(SeekFrom::Start(offset))?;
    }

    if node::disk::has_writer(&opened).unwrap_or(false) {
        // A read-only file system may refuse this.
        let _ = opened.sync_data();
    }
    Ok(opened)
}

fn part_of(file: &SetFile) -> SourcePart {
    SourcePart::File {
        path: file.path.clone(),
        offset: file.offset.unwrap_or(0),
        length: file.length,
    }
}

fn stamp_of_pack(hashes: &[Hash]) -> FileStamp {
    FileStamp::of_bytes(&hashes.iter().flat_map(|hash| hash.0).collect::<Vec<u8>>())
}
