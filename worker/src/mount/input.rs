//! The contents that the mount shows: files, pieces of files, and trees.

pub(crate) mod neighbours;

use content::WantedRange;
use content::tree::{Entry, PACKED_SIZE_MAX, TreeError};
use parking_lot::Mutex;
use wire::job::{InputRole, LayerKind};
use wire::limit::BLOCK_SIZE;
use wire::{EntryKind, EntryTime, FileId, Hash};

use crate::plan::workspace::TreeBytes;
use neighbours::Neighbours;

/// The attributes of a visible file or directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attr {
    pub inode: u64,
    pub kind: EntryKind,
    /// Length of a file or of a symbolic link's target, in bytes.
    pub length: u64,
    /// Permission bits.
    pub mode: u32,
    /// Id of the owning user and group.
    pub user: u32,
    pub modified: EntryTime,
    /// Time of the last change of any kind; `None` = `modified`.
    pub changed: Option<EntryTime>,
}

/// The content of a visible file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Content {
    pub file: FileId,
    /// The stored file's hash; `None` if only its id is known.
    pub hash: Option<Hash>,
    /// Length of the stored file, in bytes.
    pub file_length: u64,
    /// Where the visible part begins in the stored file.
    pub offset: u64,
    /// Length of the visible part, in bytes.
    pub length: u64,
}

impl Content {
    pub fn whole(file: FileId, hash: Option<Hash>, length: u64) -> Self {
        Self {
            file,
            hash,
            file_length: length,
            offset: 0,
            length,
        }
    }

    pub fn is_whole(&self) -> bool {
        self.offset == 0 && self.length == self.file_length
    }
}

/// A directory tree that is an input.
#[derive(Debug)]
pub struct InputTree {
    pub(super) file: FileId,
    pub(super) tree: content::tree::Tree<TreeBytes>,
    /// Positions of the entries that are stored as files of their own.
    pub(super) large: Vec<u32>,
    role: LayerRole,
    pub(super) neighbours: Mutex<Neighbours>,
}

/// The purpose of a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LayerRole {
    /// The tree holds one environment, and stays the same from job to job.
    Environment,
    /// The tree holds the files of all rows.
    Rows,
    Other,
}

impl LayerRole {
    pub fn of(role: InputRole<'_>) -> Self {
        match role {
            InputRole::Layer(LayerKind::Software(_)) => Self::Environment,
            InputRole::Layer(LayerKind::Rows) => Self::Rows,
            _ => Self::Other,
        }
    }
}

impl InputTree {
    /// Decodes and checks the stored file `file`.
    pub fn decode(file: FileId, bytes: TreeBytes) -> Result<Self, TreeError> {
        let tree = content::tree::Tree::decode(bytes)?;
        let is_large =
            |entry: &Entry| entry.kind() == EntryKind::File && entry.length() > PACKED_SIZE_MAX;
        let large = tree
            .entries()
            .iter()
            .enumerate()
            .filter(|(_, entry)| is_large(entry));
        Ok(Self {
            file,
            large: large.map(|(at, _)| at as u32).collect(),
            role: LayerRole::Other,
            neighbours: Mutex::new(Neighbours::new(&tree, LayerRole::Other)),
            tree,
        })
    }

    /// Decodes and checks a layer of a workspace. Its large files share no inodes with other trees,
    /// because they have their own change times.
    pub fn decode_layer(
        file: FileId,
        bytes: TreeBytes,
        role: LayerRole,
    ) -> Result<Self, TreeError> {
        let tree = content::tree::Tree::decode_layer(bytes)?;
        Ok(Self {
            file,
            large: Vec::new(),
            role,
            neighbours: Mutex::new(Neighbours::new(&tree, role)),
            tree,
        })
    }

    pub fn file(&self) -> FileId {
        self.file
    }

    pub fn is_environment(&self) -> bool {
        self.role == LayerRole::Environment
    }

    /// A block of the stored file at this position. `None` if there is no such block.
    pub(super) fn block(&self, (position, block): (u32, u32)) -> Option<WantedRange> {
        let file = self.tree.files().get(position as usize)?;
        let offset = u64::from(block) * BLOCK_SIZE as u64;
        let rest = file.length.get().checked_sub(offset)?;

        Some(WantedRange {
            offset,
            length: rest.min(BLOCK_SIZE as u64),
            ..WantedRange::of_file(file.hash, file.length.get())
        })
    }

    pub fn tree(&self) -> &content::tree::Tree<TreeBytes> {
        &self.tree
    }

    /// Returns the id, hash and length of each stored file that holds contents of the tree.
    pub fn files(&self) -> impl Iterator<Item = (FileId, Hash, u64)> {
        self.tree
            .files()
            .iter()
            .map(|file| (file.file(), file.hash, file.length.get()))
    }

    pub(super) fn content(&self, entry: &Entry) -> Content {
        let stored = entry
            .place()
            .and_then(|(at, offset)| Some((self.tree.files().get(at as usize)?, offset)));
        match stored {
            Some((stored, offset)) => Content {
                file: stored.file(),
                hash: Some(stored.hash),
                file_length: stored.length.get(),
                offset,
                length: entry.length(),
            },
            None => Content::whole(FileId::of(entry.hash()), Some(entry.hash()), 0),
        }
    }

    pub(super) fn attr(&self, entry: &Entry, inode: u64) -> Attr {
        let is_directory = entry.kind() == EntryKind::Directory;
        // As with written inputs, the owner may always read a plain input and use its directories.
        let granted = match self.tree.is_layer() {
            true => 0,
            false if is_directory => 0o700,
            false => 0o400,
        };

        Attr {
            inode,
            kind: entry.kind(),
            length: if is_directory { 0 } else { entry.length() },
            mode: entry.mode() | granted,
            changed: Some(self.tree.changed(entry)),
            user: 0,
            modified: entry.modified(),
        }
    }
}
