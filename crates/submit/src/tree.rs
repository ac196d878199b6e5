//! Stores local directories as trees.
//!
//! Files are collected first (`walk.rs`), then hashed (`pack.rs`), and read again when they are
//! sent, so large files are never held in memory. The tree itself is stored last, so a stored tree
//! implies that all its files are stored. The tree of an unchanged set is not built again
//! (`reuse.rs`).

mod hash_index;
mod ignore_files;
mod layer;
mod pack;
mod reuse;
mod walk;

use std::cell::LazyCell;
use std::path::{Path, PathBuf};

use client::{BatchFile, ClientError, Connection, Found, Staged, Trust};
use content::tree::{Tree, TreeFile};
use content::{Source, hash_bytes};
use wire::{FileId, Hash};

pub use hash_index::HashIndex;
pub(crate) use hash_index::{FileStamp, ResultDirectories, cache_directory, replace_cached};
pub(crate) use ignore_files::{IgnoreFiles, ZG_IGNORE};
use pack::Contents;
pub use walk::{FileSet, SymlinkRule, WalkRules};

/// Maximum number of trees in a batch that shares round trips, and the maximum number of stored
/// files and bytes of each such tree.
const TREES_PER_BATCH_MAX: usize = 12;
const SMALL_PARTS_MAX: usize = 128;
const SMALL_SIZE_MAX: u64 = 32 << 20;
/// Like `SMALL_PARTS_MAX`, for a reused tree. It is probably stored, so that claiming each of its
/// files would be wasted.
const REUSED_PARTS_MAX: usize = 4;

/// Local files, as they were when they were read.
#[derive(Debug)]
pub struct LocalTree {
    /// The path that identifies the tree in error messages.
    root: PathBuf,
    set: FileSet,
    tree: Tree<Vec<u8>>,
    hash: Hash,
    /// The index that may have supplied hashes.
    index: Option<PathBuf>,
    /// The file in which the tree is kept for reuse.
    saved_in: Option<PathBuf>,
    /// True if the tree was loaded from that file.
    is_reused: bool,
}

impl LocalTree {
    /// Hashes the files of a set that are not in `index`. `root` is the directory that they come
    /// from.
    pub fn read(root: &Path, mut set: FileSet, index: &mut HashIndex) -> Result<Self, ClientError> {
        let bytes = loop {
            match pack::pack(&set, index, node::Clock::new().wall()) {
                // Each file is copied at most once.
                Err(_) if set.is_layer && set.copy_changed() => {}
                packed => break packed?,
            }
        };
        index.save();

        let hash = hash_bytes(&bytes);
        Self::new(root, set, bytes, hash, index)
    }

    fn new(
        root: &Path,
        set: FileSet,
        bytes: Vec<u8>,
        hash: Hash,
        index: &HashIndex,
    ) -> Result<Self, ClientError> {
        let tree = if set.is_layer {
            Tree::decode_layer(bytes)
        } else {
            Tree::decode(bytes)
        };
        Ok(Self {
            root: root.to_owned(),
            set,
            tree: tree.map_err(|error| ClientError::not_storable(root, error.to_string()))?,
            hash,
            index: index.file().map(Path::to_owned),
            saved_in: None,
            is_reused: false,
        })
    }

    /// The tree as a file to store.
    pub fn staged(&self) -> Staged {
        let parts_length = Some(self.tree.parts_length());
        Staged {
            is_tree: true,
            parts_length,
            ..Staged::whole(self.hash, self.tree.bytes().len() as u64)
        }
    }

    pub fn tree(&self) -> &Tree<Vec<u8>> {
        &self.tree
    }

    fn parts(&self) -> Vec<FileId> {
        self.tree.files().iter().map(TreeFile::file).collect()
    }

    fn staged_parts(&self) -> impl Iterator<Item = Staged> {
        let files = self.tree.files().iter();
        files.map(|file| Staged::whole(file.hash, file.length.get()))
    }

    fn contents(&self) -> Contents<'_> {
        Contents::new(&self.set, &self.tree)
    }

    fn is_small(&self) -> bool {
        let parts_max = if self.is_reused {
            REUSED_PARTS_MAX
        } else {
            SMALL_PARTS_MAX
        };
        self.tree.files().len() <= parts_max && self.stored_length() <= SMALL_SIZE_MAX
    }

    /// Bytes to store if nothing is stored yet, including the tree.
    pub(crate) fn stored_length(&self) -> u64 {
        self.tree.parts_length() + self.staged().length
    }
}

/// Like `put_tree`, for several trees. Small trees share their round trips. A tree that is
/// already stored costs one request to the masters, however large it is.
pub(crate) fn put_trees(
    connection: &mut Connection,
    trees: &mut [&mut LocalTree],
) -> Result<Vec<bool>, ClientError> {
    let mut are_new = Vec::with_capacity(trees.len());
    for trees in trees.chunks_mut(TREES_PER_BATCH_MAX) {
        let outcomes = match put_small_trees(connection, trees) {
            Err(error @ ClientError::NoStorage { .. }) => return Err(error),
            // A file may have changed. `put_tree` deals with that.
            Err(error) if !error.affects_all() => vec![None; trees.len()],
            outcomes => outcomes?,
        };

        for (tree, is_new) in trees.iter_mut().zip(outcomes) {
            are_new.push(is_new.map_or_else(|| put_tree(connection, tree, Trust::Known), Ok)?);
        }
    }
    Ok(are_new)
}

/// Returns for each tree whether it was new, or `None` if it is large and not stored.
fn put_small_trees(
    connection: &mut Connection,
    trees: &[&mut LocalTree],
) -> Result<Vec<Option<bool>>, ClientError> {
    let parts: Vec<Vec<FileId>> = trees.iter().map(|tree| tree.parts()).collect();

    // Each file is paired with the index of its tree and, unless it is the tree itself, with its
    // position in that tree.
    let mut files = Vec::new();
    let mut origins = Vec::new();
    for (number, (tree, parts)) in trees.iter().zip(&parts).enumerate() {
        if tree.is_small() {
            for (position, staged) in tree.staged_parts().enumerate() {
                files.push(BatchFile { staged, parts: &[] });
                origins.push((number, Some(position)));
            }
        }
        let staged = tree.staged();
        files.push(BatchFile { staged, parts });
        origins.push((number, None));
    }

    let mut outcomes = Vec::new();
    let mut missing = Vec::new();
    for (at, found) in connection
        .find_each(&files, Trust::Known)?
        .into_iter()
        .enumerate()
    {
        let (number, position) = origins[at];
        let is_settled = trees[number].is_small() || found == Found::Stored;
        if is_settled && found != Found::Stored {
            missing.push(at);
        }
        if position.is_none() {
            outcomes.push(is_settled.then_some(found == Found::Nowhere));
        }
    }

    let contents = Vec::from_iter(trees.iter().map(|tree| LazyCell::new(|| tree.contents())));
    connection.upload_batch(&files, &missing, Trust::Known, |at| {
        Ok(match origins[at] {
            (number, Some(position)) => contents[number].source(position),
            (number, None) => Source::of_bytes(trees[number].tree.bytes().clone()),
        })
    })?;
    Ok(outcomes)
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
            for file in tree.index.iter().chain(&tree.saved_in) {
                let _ = std::fs::remove_file(file);
            }
            ClientError::changed(&tree.root)
        }
        other => other,
    })
}

#[cfg(test)]
mod tests;
