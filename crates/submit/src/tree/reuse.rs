//! Compares a set with the tree that was last stored for it, so that work follows the change.
//!
//! An unchanged set needs no new tree. If a layer has only edited and new entries, those can form a
//! small layer above the stored one. A set is the result of the upload policy, so an entry that the
//! policy now treats differently counts as removed.
//!
//! ```text
//! tree | the `Version` of each entry | hash of the tree | number of entries
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use client::Staged;
use content::tree::{EntryState, Tree};
use wire::{EntryKind, EntryTime, Hash};

use super::cache::CacheFile;
use super::status::is_settled;
use super::walk::{FileSet, SetDirectory, SetEntry};
use super::{LocalTree, decode, staged_of};

/// The device, inode, time of change and mode of an entry, which a tree does not have exactly.
type Version = [u8; 32];

/// The version of a file that had just changed when it was read. It equals no other.
const UNSETTLED: Version = [0xff; 32];

/// A tree that an earlier command has stored. The cluster may have deleted it since.
pub(crate) struct SavedTree {
    pub tree: Arc<Tree<Vec<u8>>>,
    pub hash: Hash,
    versions: Vec<u8>,
}

/// How a set differs from a saved tree.
pub(crate) struct Difference {
    /// The new and changed entries, as a layer that comes before the saved one.
    pub edits: FileSet,
    /// The number of those entries.
    pub count: usize,
    /// True if the saved tree has an entry that the set lacks, or has with another kind or state.
    pub has_removals: bool,
}

struct Comparison<'a> {
    saved: &'a SavedTree,
    count: usize,
    has_removals: bool,
}

impl LocalTree {
    /// Saves a tree that is stored.
    pub(crate) fn save(&self, file: &CacheFile) {
        let mut bytes = self.tree.bytes().clone();
        bytes.extend(version_of_directory(&self.set.root));

        // The entries of a tree are in breadth-first order.
        let mut open = VecDeque::from([&self.set.root]);
        while let Some(directory) = open.pop_front() {
            for entry in directory.children.values() {
                bytes.extend(match entry {
                    SetEntry::File(file)
                        if file.state == EntryState::Present
                            && !is_settled(&file.stamp, self.read_at) =>
                    {
                        UNSETTLED
                    }
                    _ => version_of(entry),
                });
                if let SetEntry::Directory(inner) = entry {
                    open.push_back(inner);
                }
            }
        }

        bytes.extend(self.hash.0);
        bytes.extend(self.tree.entries().len().to_le_bytes());
        file.write(bytes);
    }
}

impl SavedTree {
    /// Loads the tree that was saved for a set, if there is one.
    pub(crate) fn load(file: &CacheFile, set: &FileSet) -> Option<Self> {
        let mut bytes = file.read()?;
        let (rest, count) = bytes.split_last_chunk()?;
        let (rest, hash) = rest.split_last_chunk()?;
        let hash = Hash(*hash);

        let length = usize::from_le_bytes(*count).checked_mul(size_of::<Version>())?;
        let (tree, versions) = rest.split_at(rest.len().checked_sub(length)?);
        let versions = versions.to_vec();
        bytes.truncate(tree.len());

        let tree = Arc::new(decode(bytes, set).ok()?);
        Some(Self {
            tree,
            hash,
            versions,
        })
    }

    pub(crate) fn staged(&self) -> Staged {
        staged_of(&self.tree, self.hash)
    }

    pub(crate) fn compare(&self, set: &FileSet) -> Difference {
        let mut comparison = Comparison {
            saved: self,
            count: 0,
            has_removals: false,
        };

        let mut edits = FileSet::layer();
        edits.is_edited = set.is_edited;
        if let Some(root) = comparison.directory(&set.root, 0) {
            edits.root = root;
        }

        Difference {
            edits,
            count: comparison.count,
            has_removals: comparison.has_removals,
        }
    }

    fn version(&self, position: usize) -> Option<&Version> {
        self.versions.as_chunks().0.get(position)
    }
}

impl Comparison<'_> {
    /// Returns the edits in and below a directory, if there are any.
    fn directory(&mut self, directory: &SetDirectory, position: usize) -> Option<SetDirectory> {
        let tree = &self.saved.tree;
        let entries = tree.entries();
        let name_at = |position: &usize| tree.name(&entries[*position]);

        let mut children = BTreeMap::new();
        let mut saved = tree.children(&entries[position]).peekable();
        for (name, entry) in &directory.children {
            while saved.next_if(|at| name_at(at) < &name[..]).is_some() {
                self.has_removals = true;
            }
            let found = saved.next_if(|at| name_at(at) == name);
            if let Some(edit) = self.entry(entry, found) {
                children.insert(name.clone(), edit);
            }
        }
        self.has_removals |= saved.next().is_some() || entries[position].state() != directory.state;

        let is_same = entries[position].modified() == directory.modified
            && self.saved.version(position) == Some(&version_of_directory(directory));
        self.count += usize::from(!is_same);

        let state = match directory.state {
            _ if is_same && children.is_empty() => return None,
            _ if is_same => EntryState::Passed,
            // The saved layer has the other names.
            EntryState::Present => EntryState::Pending,
            state => state,
        };
        Some(SetDirectory {
            state,
            children,
            ..*directory
        })
    }

    /// Returns the edits of an entry, which the saved tree may have at a position.
    fn entry(&mut self, entry: &SetEntry, position: Option<usize>) -> Option<SetEntry> {
        let Some(position) = position else {
            return Some(self.add(entry));
        };
        let tree = &self.saved.tree;
        let saved = &tree.entries()[position];

        let is_same = match (entry, saved.kind()) {
            (SetEntry::Directory(directory), EntryKind::Directory) => {
                return self.directory(directory, position).map(SetEntry::Directory);
            }
            (SetEntry::File(file), EntryKind::File) if file.state == saved.state() => {
                (file.length, file.modified) == (saved.length(), saved.modified())
                    && self.saved.version(position) == Some(&version_of(entry))
            }
            (SetEntry::Symlink { target, modified }, EntryKind::Symlink) => {
                (&target[..], *modified) == (tree.target(saved), saved.modified())
            }
            _ => {
                self.has_removals = true;
                false
            }
        };
        (!is_same).then(|| self.add(entry))
    }

    fn add(&mut self, entry: &SetEntry) -> SetEntry {
        self.count += count_of(entry);
        entry.clone()
    }
}

/// The number of entries in and below an entry.
fn count_of(entry: &SetEntry) -> usize {
    match entry {
        SetEntry::Directory(inner) => 1 + inner.children.values().map(count_of).sum::<usize>(),
        SetEntry::File(_) | SetEntry::Symlink { .. } => 1,
    }
}

fn version_of(entry: &SetEntry) -> Version {
    match entry {
        SetEntry::Directory(directory) => version_of_directory(directory),
        SetEntry::File(file) => version(
            file.stamp.device,
            file.stamp.inode,
            file.stamp.changed,
            file.mode,
        ),
        SetEntry::Symlink { .. } => Version::default(),
    }
}

fn version_of_directory(directory: &SetDirectory) -> Version {
    version(0, 0, directory.changed, directory.mode)
}

fn version(device: u64, inode: u64, changed: EntryTime, mode: u32) -> Version {
    let rest = u64::from(changed.ns) << 32 | u64::from(mode);
    let numbers = [device, inode, changed.s as u64, rest].map(u64::to_le_bytes);
    *numbers
        .as_flattened()
        .first_chunk()
        .expect("they have 32 bytes")
}
