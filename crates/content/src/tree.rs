//! Trees: directories as stored files.
//!
//! ```text
//! "zgtree2\n" | files u32 | entries u32 | names_length u64 | files.. | entries.. | names
//! ```
//!
//! A tree lists the names in a directory, and where the bytes of each file are stored, so a worker
//! can show the directory without fetching its files. Small files share a stored file, called a
//! pack; each larger one is a stored file of its own. Entries are in breadth-first order. The
//! children of a directory are neighbours, sorted by name, so that a name is found by binary
//! search.
//!
//! A *layer* is a tree that describes a part of the user's files (`wire::workspace`). It begins
//! with `"zgtree3\n"`, its entries have a state, and their times of change follow the names.
//!
//! Trees come from clients, so `decode` checks everything once: ranges, names and order. After that
//! no method fails or panics, even if the bytes change later; the results are then wrong but
//! harmless. Symlinks may lead anywhere, as in any directory: only programs follow them, with their
//! own rights.

use std::path::Path;

use wire::limit::{MIB, PATH_SIZE_MAX};
use wire::path::{NameError, check_name};
use wire::{EntryKind, EntryTime, FileId, Hash, U16, U32, U64, Writer, bytes_text};
use zerocopy::little_endian::I64;
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

pub const MAGIC: &[u8; 8] = b"zgtree2\n";
pub const LAYER_MAGIC: &[u8; 8] = b"zgtree3\n";
/// Maximum number of entries, including the root.
pub const ENTRIES_MAX: usize = 10_000_000;
/// Maximum nesting depth of directories. Unless their names are very short, paths reach
/// `PATH_SIZE_MAX` first.
pub const DEPTH_MAX: usize = 1024;
/// Files up to this size are stored in packs.
pub const PACKED_SIZE_MAX: u64 = 64 * 1024;
/// Maximum size of a pack. Packs are fetched whole. From a larger stored file, only the ranges that
/// entries refer to are fetched.
pub const PACK_SIZE_MAX: u64 = 8 * MIB as u64;
/// Maximum size of a tree in bytes: enough for ten million entries with names of moderate length.
pub const SIZE_MAX: u64 = 2 << 30;
/// `Entry::file` of entries without bytes: directories, symlinks and empty files.
pub const NO_FILE: u32 = u32::MAX;

/// A stored file that holds the content of one or more entries. 40 bytes.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct TreeFile {
    pub hash: Hash,
    pub length: U64,
}

impl TreeFile {
    pub fn file(&self) -> FileId {
        FileId::of(self.hash)
    }
}

/// A file, directory or symlink in a tree. 80 bytes.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Entry {
    /// Offset of the name in the name table.
    name_offset: U64,
    name_length: U16,
    /// 0 file, 1 directory, 2 symlink.
    kind: u8,
    /// See `EntryState`. Zero unless the tree is a layer.
    state: u8,
    /// Position in `Tree::files` of the stored file that holds the content, or `NO_FILE`.
    file: U32,
    /// File: offset of the bytes in the stored file. Directory: position of the first child.
    /// Symlink: offset of the target in the name table.
    first: U64,
    /// File: bytes. Directory: number of children. Symlink: bytes of the target.
    length: U64,
    /// Seconds since 1970.
    mtime_s: I64,
    /// Nanoseconds after `mtime_s`.
    mtime_ns: U32,
    /// Permission bits.
    mode: U32,
    /// Hash of the bytes; nil unless this is a file.
    hash: Hash,
}

/// The state of an entry in a layer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryState {
    /// For a file, the content is stored. For a directory, all children are listed here or in
    /// earlier layers.
    Present = 0,
    /// For a file, the content is not stored yet. For a directory, there may be more children.
    Pending = 1,
    /// The entry is hidden: to programs, it does not exist.
    Hidden = 2,
    /// The user has not allowed the file to be uploaded, or the directory to be listed.
    Denied = 3,
    /// The entry was deleted, or has changed from the version that the job should see.
    Changed = 4,
    /// A directory that only leads to other entries. Another layer describes it.
    Passed = 5,
    /// The name does not exist. Only a directory that is not listed needs such an entry.
    Absent = 6,
}

impl EntryState {
    const ALL: [Self; 7] = [
        Self::Present,
        Self::Pending,
        Self::Hidden,
        Self::Denied,
        Self::Changed,
        Self::Passed,
        Self::Absent,
    ];
}

/// The time of an entry's last change of any kind, in a layer. 12 bytes.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ChangeTime {
    s: I64,
    ns: U32,
}

const HEADER_SIZE: usize = 24;
const _: () = assert!(size_of::<TreeFile>() == 40);
const _: () = assert!(size_of::<Entry>() == 80);
const _: () = assert!(PACKED_SIZE_MAX <= PACK_SIZE_MAX);

impl Entry {
    pub fn kind(&self) -> EntryKind {
        match self.kind {
            0 => EntryKind::File,
            1 => EntryKind::Directory,
            _ => EntryKind::Symlink,
        }
    }

    pub fn state(&self) -> EntryState {
        let state = EntryState::ALL.get(usize::from(self.state));
        state.copied().unwrap_or(EntryState::Changed)
    }

    /// Returns the permission bits.
    pub fn mode(&self) -> u32 {
        self.mode.get() & 0o777
    }

    pub fn is_executable(&self) -> bool {
        self.kind == 0 && self.mode.get() & 0o111 != 0
    }

    /// Returns the length of a file in bytes, the number of a directory's children, or the length
    /// of a symlink's target in bytes.
    pub fn length(&self) -> u64 {
        self.length.get()
    }

    /// Returns the time of the last modification.
    pub fn modified(&self) -> EntryTime {
        EntryTime {
            s: self.mtime_s.get(),
            ns: self.mtime_ns.get(),
        }
    }

    /// Returns the hash of the bytes of a file.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// Returns where a file's content is stored: the position in `Tree::files`, and the offset in
    /// that stored file. Returns `None` if the entry has no content.
    pub fn place(&self) -> Option<(u32, u64)> {
        let has_bytes = self.kind == 0 && self.file.get() != NO_FILE;
        has_bytes.then_some((self.file.get(), self.first.get()))
    }
}

/// An error in a tree.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    #[error("not a tree: {what}")]
    Layout { what: &'static str },
    #[error("invalid tree: entry {entry}: {what}")]
    Entry { entry: usize, what: &'static str },
    #[error("'{name}' in the tree is refused: {why}")]
    Name { name: String, why: &'static str },
}

/// A decoded tree. It reads directly from its bytes.
#[derive(Clone, Copy, Debug)]
pub struct Tree<B> {
    bytes: B,
    files: usize,
    entries: usize,
    is_layer: bool,
}

/// The fixed start of a tree. 24 bytes.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Head {
    magic: [u8; 8],
    files: U32,
    entries: U32,
    names_length: U64,
}

const _: () = assert!(size_of::<Head>() == HEADER_SIZE);

impl<B: AsRef<[u8]>> Tree<B> {
    /// Checks the bytes without copying them.
    pub fn decode(bytes: B) -> Result<Self, TreeError> {
        Self::decode_as(bytes, false)
    }

    /// Like `decode`, for a layer. Code that reads plain trees must never get a layer: it would
    /// mistake files that are not stored for empty files.
    pub fn decode_layer(bytes: B) -> Result<Self, TreeError> {
        Self::decode_as(bytes, true)
    }

    fn decode_as(bytes: B, is_layer: bool) -> Result<Self, TreeError> {
        let layout = |what| TreeError::Layout { what };
        let all = bytes.as_ref();
        if all.len() as u64 > SIZE_MAX {
            return Err(layout("it is larger than 2 GiB"));
        }

        let (head, _) = Head::ref_from_prefix(all).map_err(|_| layout("it is too short"))?;
        if &head.magic != if is_layer { LAYER_MAGIC } else { MAGIC } {
            return Err(layout("the magic number is wrong"));
        }

        let files = head.files.get() as usize;
        let entries = head.entries.get() as usize;
        if entries == 0 || entries > ENTRIES_MAX {
            return Err(layout("it has no entries or too many"));
        }
        // Both counts are below 2^32: 64 bits hold the sum.
        let entry_size = size_of::<Entry>() + usize::from(is_layer) * size_of::<ChangeTime>();
        let fixed = HEADER_SIZE as u64 + files as u64 * 40 + entries as u64 * entry_size as u64;
        if fixed.checked_add(head.names_length.get()) != Some(all.len() as u64) {
            return Err(layout("its length does not match its counts"));
        }

        let tree = Self {
            files,
            entries,
            is_layer,
            bytes,
        };
        tree.check_files()?;
        tree.check_entries()?;
        Ok(tree)
    }

    /// Returns the bytes of the tree.
    pub fn bytes(&self) -> &B {
        &self.bytes
    }

    /// Returns the stored files that hold the content of the entries.
    pub fn files(&self) -> &[TreeFile] {
        let end = HEADER_SIZE + self.files * 40;
        let bytes = self
            .bytes
            .as_ref()
            .get(HEADER_SIZE..end)
            .unwrap_or_default();
        <[TreeFile]>::ref_from_bytes(bytes).unwrap_or_default()
    }

    /// Returns all entries; the first is the root.
    pub fn entries(&self) -> &[Entry] {
        let begin = HEADER_SIZE + self.files * 40;
        let bytes = self
            .bytes
            .as_ref()
            .get(begin..begin + self.entries * 80)
            .unwrap_or_default();
        <[Entry]>::ref_from_bytes(bytes).unwrap_or_default()
    }

    pub fn is_layer(&self) -> bool {
        self.is_layer
    }

    /// Returns the time of the last change of any kind to one of `entries`. Only layers store this
    /// time separately.
    pub fn changed(&self, entry: &Entry) -> EntryTime {
        let end = std::ptr::from_ref(entry).addr();
        let following = self.entries().as_ptr_range().end.addr().wrapping_sub(end);
        let distance = following / size_of::<Entry>() * size_of::<ChangeTime>();

        let bytes = self.bytes.as_ref();
        let start = bytes.len().checked_sub(distance).filter(|_| self.is_layer);
        match start.and_then(|start| ChangeTime::ref_from_prefix(&bytes[start..]).ok()) {
            Some((time, _)) => EntryTime {
                s: time.s.get(),
                ns: time.ns.get().min(999_999_999),
            },
            None => entry.modified(),
        }
    }

    /// Returns the name of the entry, without its directory; the name of the root is empty.
    pub fn name(&self, entry: &Entry) -> &[u8] {
        self.text(entry.name_offset.get(), entry.name_length.get().into())
            .unwrap_or_default()
    }

    /// Returns the target of a symlink.
    pub fn target(&self, entry: &Entry) -> &[u8] {
        match entry.kind() {
            EntryKind::Symlink => self
                .text(entry.first.get(), entry.length.get())
                .unwrap_or_default(),
            EntryKind::File | EntryKind::Directory => &[],
        }
    }

    /// Returns the positions of the children of a directory; empty for other entries.
    pub fn children(&self, entry: &Entry) -> std::ops::Range<usize> {
        match entry.kind() {
            EntryKind::Directory => {
                let first = usize::try_from(entry.first.get())
                    .unwrap_or(usize::MAX)
                    .min(self.entries);
                let count = usize::try_from(entry.length.get()).unwrap_or(usize::MAX);
                first..first.saturating_add(count).min(self.entries)
            }
            EntryKind::File | EntryKind::Symlink => 0..0,
        }
    }

    /// Returns the position of the child of `directory` with this name.
    pub fn find(&self, directory: &Entry, name: &[u8]) -> Option<usize> {
        let range = self.children(directory);
        let children = self.entries().get(range.clone())?;
        let at = children
            .binary_search_by(|child| self.name(child).cmp(name))
            .ok()?;
        Some(range.start + at)
    }

    /// Returns the position of the entry with this relative path. Symlinks are not followed.
    pub fn find_path(&self, path: impl AsRef<Path>) -> Option<usize> {
        let mut names = path
            .as_ref()
            .as_os_str()
            .as_encoded_bytes()
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        names.try_fold(0, |at, name| self.find(self.entries().get(at)?, name))
    }

    /// Returns the bytes of a tree whose root is the directory at this position.
    pub fn subtree(&self, directory: usize) -> Vec<u8> {
        let entries = self.entries();
        let mut to = TreeWriter::new(entries[directory].modified());
        let mut stored = std::collections::BTreeMap::new();
        let mut open = std::collections::VecDeque::from([(directory, 0)]);

        while let Some((directory, copy)) = open.pop_front() {
            to.open_directory(copy);
            for at in self.children(&entries[directory]) {
                let entry = &entries[at];
                let name = self.name(entry);
                let modified = entry.modified();
                match entry.kind() {
                    EntryKind::Directory => {
                        open.push_back((at, to.add_directory(name, modified, entry.mode())))
                    }
                    EntryKind::Symlink => drop(to.add_symlink(name, modified, self.target(entry))),
                    EntryKind::File => {
                        let file = to.add_file(name, modified, entry.mode(), entry.length());
                        let place = entry.place().map(|(position, offset)| {
                            let TreeFile { hash, length } = self.files()[position as usize];
                            (
                                *stored
                                    .entry(position)
                                    .or_insert_with(|| to.add_stored(hash, length.get())),
                                offset,
                            )
                        });
                        to.set_content(file, entry.hash(), place);
                    }
                }
            }
            to.close_directory(copy);
        }
        to.finish()
    }

    /// Returns the total length of all files in bytes.
    pub fn length(&self) -> u64 {
        let files = self
            .entries()
            .iter()
            .filter(|entry| entry.kind() == EntryKind::File);
        files.fold(0u64, |sum, entry| sum.saturating_add(entry.length()))
    }

    /// Returns the total length of the stored files that the tree lists, in bytes.
    pub fn parts_length(&self) -> u64 {
        self.files()
            .iter()
            .fold(0, |sum, file| sum.saturating_add(file.length.get()))
    }

    fn text(&self, offset: u64, length: u64) -> Option<&[u8]> {
        let names = self
            .bytes
            .as_ref()
            .get(HEADER_SIZE + self.files * 40 + self.entries * 80..)?;
        let begin = usize::try_from(offset).ok()?;
        names.get(begin..begin.checked_add(usize::try_from(length).ok()?)?)
    }

    fn check_files(&self) -> Result<(), TreeError> {
        if self
            .files()
            .iter()
            .any(|file| file.hash.is_nil() || file.length.get() == 0)
        {
            return Err(TreeError::Layout {
                what: "a stored file has no hash or no bytes",
            });
        }
        Ok(())
    }

    fn check_entries(&self) -> Result<(), TreeError> {
        let entries = self.entries();
        if entries[0].kind != 1 || entries[0].name_length.get() != 0 {
            return Err(TreeError::Entry {
                entry: 0,
                what: "the root must be a directory without a name",
            });
        }

        // Position of the next directory's first child, current depth, and position where that
        // depth ends.
        let mut next = 1u64;
        let mut depth = 0;
        let mut depth_end = 1u64;
        for (at, entry) in entries.iter().enumerate() {
            let wrong = |what| Err(TreeError::Entry { entry: at, what });
            if at as u64 == depth_end {
                depth += 1;
                depth_end = next;
            }
            if at as u64 >= next {
                return wrong("it is not in any directory");
            }
            let states = if self.is_layer {
                EntryState::ALL.len()
            } else {
                1
            };
            if usize::from(entry.state) >= states
                || entry.mode.get() > 0o777
                || entry.mtime_ns.get() >= 1_000_000_000
            {
                return wrong("unknown bits are set");
            }

            match entry.kind {
                0 => self.check_file(at, entry)?,
                1 => {
                    if entry.first.get() != next || entry.length.get() > self.entries as u64 - next
                    {
                        return wrong("its children are at the wrong position");
                    }
                    if depth >= DEPTH_MAX {
                        return wrong("it is nested too deeply");
                    }
                    next += entry.length.get();
                    self.check_names(entry)?;
                }
                2 => self.check_symlink(at, entry)?,
                _ => return wrong("unknown kind of entry"),
            }
            if entry.kind != 0 && (entry.file.get() != NO_FILE || !entry.hash.is_nil()) {
                return wrong("only files may have bytes");
            }
        }

        if next == self.entries as u64 {
            Ok(())
        } else {
            Err(TreeError::Layout {
                what: "there are extra entries at the end",
            })
        }
    }

    fn check_file(&self, at: usize, entry: &Entry) -> Result<(), TreeError> {
        let wrong = |what| Err(TreeError::Entry { entry: at, what });
        if entry.state() != EntryState::Present {
            return match entry.file.get() {
                NO_FILE => Ok(()),
                _ => wrong("a file that is not stored must not refer to a stored file"),
            };
        }
        if entry.hash.is_nil() {
            return wrong("it has no hash");
        }
        if entry.length.get() == 0 {
            let is_plain = entry.file.get() == NO_FILE && entry.first.get() == 0;
            return if is_plain {
                Ok(())
            } else {
                wrong("an empty file must not refer to a stored file")
            };
        }
        let Some(file) = self.files().get(entry.file.get() as usize) else {
            return wrong("its stored file is not listed");
        };
        let end = entry.first.get().checked_add(entry.length.get());
        if end.is_none_or(|end| end > file.length.get()) {
            return wrong("its bytes exceed the stored file");
        }
        if entry.length == file.length && entry.hash != file.hash {
            return wrong("its hash differs from the hash of the stored file");
        }
        Ok(())
    }

    fn check_names(&self, directory: &Entry) -> Result<(), TreeError> {
        let mut last: &[u8] = b"";
        for child in &self.entries()[self.children(directory)] {
            let name = self.text(child.name_offset.get(), child.name_length.get().into());
            let name = name.ok_or(TreeError::Layout {
                what: "a name lies outside the name table",
            })?;
            let order = if name > last {
                Ok(())
            } else {
                Err("the name is out of order or a duplicate")
            };
            check_name(name)
                .map_err(NameError::reason)
                .and(order)
                .map_err(|why| TreeError::Name {
                    name: bytes_text(name),
                    why,
                })?;
            last = name;
        }
        Ok(())
    }

    fn check_symlink(&self, at: usize, entry: &Entry) -> Result<(), TreeError> {
        let Some(target) = self.text(entry.first.get(), entry.length.get()) else {
            return Err(TreeError::Entry {
                entry: at,
                what: "its target lies outside the name table",
            });
        };
        if target.is_empty() || target.len() >= PATH_SIZE_MAX || target.contains(&0) {
            let why = "the target of a symlink must have 1 to 4095 bytes, and no NUL byte";
            return Err(TreeError::Name {
                name: bytes_text(self.name(entry)),
                why,
            });
        }
        Ok(())
    }
}

/// Builds a tree. Add the children of each directory in the order of the entries, starting with the
/// root.
#[derive(Debug)]
pub struct TreeWriter {
    files: Vec<TreeFile>,
    entries: Vec<Entry>,
    names: Vec<u8>,
    /// The change time of each entry.
    changed: Vec<ChangeTime>,
}

impl TreeWriter {
    /// Creates a tree with an empty root.
    pub fn new(modified: impl Into<EntryTime>) -> Self {
        let mut writer = Self {
            files: Vec::new(),
            entries: Vec::new(),
            names: Vec::new(),
            changed: Vec::new(),
        };
        writer.push(b"", 1, modified, 0o755);
        writer
    }

    /// Returns the number of entries so far.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Always returns false, because every tree has a root.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn entry(&self, entry: usize) -> &Entry {
        &self.entries[entry]
    }

    pub fn name(&self, entry: usize) -> &[u8] {
        let entry = &self.entries[entry];
        &self.names[entry.name_offset.get() as usize..][..entry.name_length.get().into()]
    }

    /// Starts a directory: entries added from now on are its children. They must be sorted by name.
    pub fn open_directory(&mut self, entry: usize) {
        self.entries[entry].first = U64::new(self.entries.len() as u64);
    }

    /// Ends a directory.
    pub fn close_directory(&mut self, entry: usize) {
        let count = self.entries.len() as u64 - self.entries[entry].first.get();
        self.entries[entry].length = U64::new(count);
    }

    /// Adds a directory with the permission bits `mode`, and returns its position.
    pub fn add_directory(
        &mut self,
        name: &[u8],
        modified: impl Into<EntryTime>,
        mode: u32,
    ) -> usize {
        self.push(name, 1, modified, mode)
    }

    /// Adds a symlink and returns its position.
    pub fn add_symlink(
        &mut self,
        name: &[u8],
        modified: impl Into<EntryTime>,
        target: &[u8],
    ) -> usize {
        let at = self.push(name, 2, modified, 0o777);
        self.entries[at].first = U64::new(self.names.len() as u64);
        self.entries[at].length = U64::new(target.len() as u64);
        self.names.extend_from_slice(target);
        at
    }

    /// Adds a file of `length` bytes with these permission bits, and returns its position. Call
    /// `set_content` for it later.
    pub fn add_file(
        &mut self,
        name: &[u8],
        modified: impl Into<EntryTime>,
        mode: u32,
        length: u64,
    ) -> usize {
        let at = self.push(name, 0, modified, mode);
        self.entries[at].length = U64::new(length);
        at
    }

    /// Adds a stored file that holds the content of entries, and returns its position.
    pub fn add_stored(&mut self, hash: Hash, length: u64) -> u32 {
        self.files.push(TreeFile {
            hash,
            length: U64::new(length),
        });
        (self.files.len() - 1) as u32
    }

    /// Sets the hash of a file, and where its bytes are: stored file and offset, or `None` if it is
    /// empty.
    pub fn set_content(&mut self, entry: usize, hash: Hash, place: Option<(u32, u64)>) {
        let entry = &mut self.entries[entry];
        entry.hash = hash;
        let (file, first) = place.unwrap_or((NO_FILE, 0));
        entry.file = U32::new(file);
        entry.first = U64::new(first);
    }

    /// Sets the state and the change time, which only the entries of a layer have.
    pub fn set_state(&mut self, entry: usize, state: EntryState, changed: EntryTime) {
        self.entries[entry].state = state as u8;
        self.changed[entry] = ChangeTime {
            s: I64::new(changed.s),
            ns: U32::new(changed.ns),
        };
    }

    /// Serializes the tree.
    pub fn finish(self) -> Vec<u8> {
        self.encode(MAGIC)
    }

    /// Serializes the tree as a layer.
    pub fn finish_layer(self) -> Vec<u8> {
        let mut bytes = self.encode(LAYER_MAGIC);
        bytes.extend_from_slice(self.changed.as_bytes());
        bytes
    }

    fn encode(&self, magic: &[u8; 8]) -> Vec<u8> {
        let head = Head {
            magic: *magic,
            files: U32::new(self.files.len() as u32),
            entries: U32::new(self.entries.len() as u32),
            names_length: U64::new(self.names.len() as u64),
        };
        let mut to = Writer::new();
        to.plain(&head)
            .raw(self.files.as_bytes())
            .raw(self.entries.as_bytes())
            .raw(&self.names);
        to.bytes
    }

    fn push(&mut self, name: &[u8], kind: u8, modified: impl Into<EntryTime>, mode: u32) -> usize {
        let modified = modified.into();
        self.entries.push(Entry {
            name_offset: U64::new(self.names.len() as u64),
            name_length: U16::new(name.len() as u16),
            kind,
            state: 0,
            file: U32::new(NO_FILE),
            first: U64::new(0),
            length: U64::new(0),
            mtime_s: I64::new(modified.s),
            mtime_ns: U32::new(modified.ns),
            mode: U32::new(mode & 0o777),
            hash: Hash::NIL,
        });
        self.changed.push(ChangeTime::new_zeroed());
        self.names.extend_from_slice(name);
        self.entries.len() - 1
    }
}
