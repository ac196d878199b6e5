//! Stores local directories as trees.
//!
//! Files are collected first (`walk.rs`), then hashed (`pack.rs`), and read again when they are
//! sent, so large files are never held in memory. The tree itself is stored last, so a stored tree
//! implies that all its files are stored. The tree of an unchanged set is not built again
//! (`reuse.rs`).

mod batch;
mod cache;
mod hash_index;
mod ignore_files;
mod layer;
mod pack;
mod reuse;
mod status;
mod walk;

use std::cell::LazyCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::{ClientError, Connection, Staged, Trust};
use content::tree::{Tree, TreeError, TreeFile};
use content::{Source, hash_bytes};
use wire::{FileId, Hash, WallTime};

pub(crate) use batch::{put_changes, put_for_job, put_trees};
pub(crate) use cache::{CacheFile, cache_directory, replace_cached};
pub use hash_index::HashIndex;
pub(crate) use hash_index::{FileStamp, ResultDirectories};
pub(crate) use ignore_files::{GIT_IGNORE, IgnoreFiles, ZG_IGNORE};
pub(crate) use layer::DirectoryFiles;
use pack::Contents;
pub(crate) use reuse::{Difference, SavedTree};
pub use status::FileStatus;
pub(crate) use status::{changed_at, is_settled};
pub use walk::{FileSet, SymlinkRule, WalkRules};

/// Local files, as they were when they were read.
#[derive(Debug)]
pub struct LocalTree {
    /// The path that identifies the tree in error messages.
    root: PathBuf,
    set: FileSet,
    tree: Arc<Tree<Vec<u8>>>,
    hash: Hash,
    /// The index that may have supplied hashes.
    index: CacheFile,
    /// A time before any of the files was read.
    read_at: WallTime,
}

impl LocalTree {
    /// Hashes the files of a set that are not in `index`. `root` is the directory that they come
    /// from.
    pub fn read(root: &Path, mut set: FileSet, index: &mut HashIndex) -> Result<Self, ClientError> {
        let read_at = node::Clock::new().wall();
        let bytes = loop {
            match pack::pack(&set, index, read_at) {
                // Each file is copied at most once.
                Err(_) if set.is_layer && set.copy_changed() => {}
                packed => break packed?,
            }
        };
        index.save();

        let hash = hash_bytes(&bytes);
        let tree = decode(bytes, &set);
        Ok(Self {
            root: root.to_owned(),
            tree: Arc::new(
                tree.map_err(|error| ClientError::not_storable(root, error.to_string()))?,
            ),
            set,
            hash,
            index: index.file().clone(),
            read_at,
        })
    }

    /// The tree as a file to store.
    pub fn staged(&self) -> Staged {
        staged_of(&self.tree, self.hash)
    }

    pub fn tree(&self) -> &Arc<Tree<Vec<u8>>> {
        &self.tree
    }

    pub(crate) fn into_set(self) -> FileSet {
        self.set
    }

    fn parts(&self) -> Vec<FileId> {
        parts_of(&self.tree)
    }

    fn staged_parts(&self) -> impl Iterator<Item = Staged> {
        let files = self.tree.files().iter();
        files.map(|file| Staged::whole(file.hash, file.length.get()))
    }

    fn contents(&self) -> Contents<'_> {
        Contents::new(&self.set, &self.tree)
    }

    /// Bytes to store if nothing is stored yet, including the tree.
    pub(crate) fn stored_length(&self) -> u64 {
        self.tree.parts_length() + self.staged().length
    }
}

fn decode(bytes: Vec<u8>, set: &FileSet) -> Result<Tree<Vec<u8>>, TreeError> {
    if set.is_layer {
        Tree::decode_layer(bytes)
    } else {
        Tree::decode(bytes)
    }
}

fn staged_of(tree: &Tree<Vec<u8>>, hash: Hash) -> Staged {
    Staged {
        is_tree: true,
        parts_length: Some(tree.parts_length()),
        ..Staged::whole(hash, tree.bytes().len() as u64)
    }
}

/// The stored files that a tree lists.
pub(crate) fn parts_of(tree: &Tree<Vec<u8>>) -> Vec<FileId> {
    tree.files().iter().map(TreeFile::file).collect()
}

/// Stores the files of a directory that are not stored yet. Returns false if the tree was
/// already stored. A layer is rebuilt if its files have changed since they were read.
pub fn put_tree(
    connection: &mut Connection,
    tree: &mut LocalTree,
    trust: Trust,
) -> Result<bool, ClientError> {
    loop {
        match put_tree_once(connection, tree, trust) {
            Err(error) if !error.affects_all() && tree.set.is_layer => {
                if !tree.set.copy_changed() {
                    return Err(error);
                }
            }
            stored => return stored,
        }

        let set = std::mem::take(&mut tree.set);
        *tree = LocalTree::read(&tree.root, set, &mut HashIndex::at(tree.index.clone()))?;
    }
}

fn put_tree_once(
    connection: &mut Connection,
    tree: &LocalTree,
    trust: Trust,
) -> Result<bool, ClientError> {
    let staged = tree.staged();
    let parts = Vec::from_iter(tree.staged_parts());
    let contents = LazyCell::new(|| tree.contents());

    connection.begin_transfer(tree.stored_length());
    let stored = connection.store_each(&parts, &[], trust, |at| Ok(contents.source(at)));
    let stored = stored.and_then(|_| {
        // Store the tree last, so that a stored tree implies that all its files are stored.
        connection.store_each(&[staged], &tree.parts(), trust, |_| {
            Ok(Source::of_bytes(tree.tree.bytes().clone()))
        })
    });
    connection.end_transfer();

    stored.map(|is_new| is_new[0]).map_err(|error| match error {
        ClientError::Refused {
            code: wire::ErrorCode::HashMismatch,
            ..
        } => {
            // A file may have changed without a change to its timestamps.
            tree.index.remove();
            ClientError::changed(&tree.root)
        }
        other => other,
    })
}

#[cfg(test)]
mod tests;
