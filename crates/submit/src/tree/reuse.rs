//! Reuses the tree of a set that has not changed since the last command.
//!
//! A set's fingerprint is the hash of everything from which its tree is built, with each file's
//! stamp in place of its content. The set is the result of the user's rules and ignore files, so a
//! change to them changes the fingerprint if it matters. The saved tree says nothing about any
//! cluster: it is looked up there, and uploaded if necessary, like a tree that was just built.
//!
//! ```text
//! tree | its hash | fingerprint
//! ```

use std::fs;
use std::path::Path;

use client::ClientError;
use content::hash_bytes;
use content::tree::EntryState;
use wire::{EntryTime, Hash, WallTime};

use super::LocalTree;
use super::hash_index::{FileStamp, HashIndex, replace_cached};
use super::walk::{FileSet, SetDirectory, SetEntry, SetFile};

impl LocalTree {
    /// Like `read`, but builds nothing if the last set with this `name` and index was the same.
    pub fn reuse_or_read(
        root: &Path,
        name: &[u8],
        set: FileSet,
        index: &mut HashIndex,
    ) -> Result<Self, ClientError> {
        Self::reuse_or_read_at(root, name, set, index, node::Clock::new().wall())
    }

    pub(super) fn reuse_or_read_at(
        root: &Path,
        name: &[u8],
        set: FileSet,
        index: &mut HashIndex,
        now: WallTime,
    ) -> Result<Self, ClientError> {
        let extension = wire::hex(&FileStamp::of_bytes(name).0);
        let Some(file) = index.file().map(|it| it.with_extension(extension)) else {
            return Self::read(root, set, index);
        };

        let mut local = match load(&file, &set) {
            Some((bytes, hash)) => Self {
                is_reused: true,
                ..Self::new(root, set, bytes, hash, index)?
            },
            None => {
                let local = Self::read(root, set, index)?;
                local.save(&file, now);
                local
            }
        };
        local.saved_in = Some(file);
        Ok(local)
    }

    /// Saves a tree whose files were read after `begun_at`. Errors only make later commands slower.
    fn save(&self, file: &Path, begun_at: WallTime) {
        // Without contents, a tree is built as quickly as it is loaded.
        if self.tree.files().is_empty() {
            return;
        }

        // A file that had just changed may have changed again, and still have the same stamp.
        let description = Description::of(&self.set);
        if description.settled_at < begun_at {
            let fingerprint = hash_bytes(&description.bytes);
            let bytes = [&self.tree.bytes()[..], &self.hash.0, &fingerprint.0].concat();
            let _ = replace_cached(file, &bytes);
        }
    }
}

/// Returns the saved tree and its hash, if it is intact and describes this set.
fn load(file: &Path, set: &FileSet) -> Option<(Vec<u8>, Hash)> {
    let mut bytes = fs::read(file).ok()?;
    let (rest, fingerprint) = bytes.split_last_chunk()?;
    let (tree, hash) = rest.split_last_chunk()?;

    let hash = Hash(*hash);
    if hash_bytes(&Description::of(set).bytes).0 != *fingerprint || hash_bytes(tree) != hash {
        return None;
    }
    bytes.truncate(tree.len());
    Some((bytes, hash))
}

/// An unambiguous encoding of a set, whose hash is the fingerprint.
struct Description {
    bytes: Vec<u8>,
    /// The latest `SetFile::settled_at` of the files whose content is stored.
    settled_at: WallTime,
}

impl Description {
    fn of(set: &FileSet) -> Self {
        let FileSet {
            root,
            is_layer,
            is_edited,
        } = set;

        // Another release may describe or pack a set differently.
        let mut description = Self {
            bytes: env!("CARGO_PKG_VERSION").into(),
            settled_at: WallTime(0),
        };
        description.add_text(&[u8::from(*is_layer), u8::from(*is_edited)]);
        description.add_directory(root);
        description
    }

    fn add_directory(&mut self, directory: &SetDirectory) {
        let SetDirectory {
            modified,
            changed,
            mode,
            state,
            children,
        } = directory;
        self.bytes.extend([b'd', *state as u8]);
        self.bytes.extend(mode.to_le_bytes());
        self.add_time(*modified);
        self.add_time(*changed);

        self.bytes.extend(children.len().to_le_bytes());
        for (name, entry) in children {
            self.add_text(name);
            match entry {
                SetEntry::Directory(inner) => self.add_directory(inner),
                SetEntry::File(file) => self.add_file(file),
                SetEntry::Symlink { target, modified } => {
                    self.bytes.push(b'l');
                    self.add_text(target);
                    self.add_time(*modified);
                }
            }
        }
    }

    fn add_file(&mut self, file: &SetFile) {
        let SetFile {
            path: _,
            copy: _,
            length,
            modified,
            changed,
            mode,
            stamp,
            state,
        } = file;
        self.bytes.extend([b'f', *state as u8]);
        self.bytes.extend(mode.to_le_bytes());
        self.bytes.extend(length.to_le_bytes());
        self.bytes.extend(stamp.0);
        self.add_time(*modified);
        self.add_time(*changed);

        if *state == EntryState::Present {
            self.settled_at = self.settled_at.max(file.settled_at());
        }
    }

    fn add_time(&mut self, time: EntryTime) {
        self.bytes.extend(time.s.to_le_bytes());
        self.bytes.extend(time.ns.to_le_bytes());
    }

    fn add_text(&mut self, text: &[u8]) {
        self.bytes.extend(text.len().to_le_bytes());
        self.bytes.extend_from_slice(text);
    }
}
