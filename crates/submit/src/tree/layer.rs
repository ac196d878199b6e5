//! Builds a file set as a workspace layer (`wire::workspace`), whose entries have absolute paths
//! and states.
//!
//! A layer guarantees that each file has the size and modification time of its entry. A file that
//! changes while it is read is therefore copied, and the layer describes the copy.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use content::Stamp;
use content::tree::EntryState;
use rustix::fs::{Access, Mode, OFlags, access};
use tempfile::NamedTempFile;
use wire::EntryTime;

use super::hash_index::FileStamp;
use super::walk::{FileSet, SetDirectory, SetEntry, SetFile};

impl FileSet {
    /// An empty layer.
    pub fn layer() -> Self {
        let root = SetDirectory {
            state: EntryState::Passed,
            ..SetDirectory::default()
        };
        Self {
            root,
            is_layer: true,
            is_edited: false,
        }
    }

    /// Adds a local entry at its own real path. `metadata` describes the entry itself, not the
    /// target of a symlink.
    pub fn put(&mut self, path: &Path, metadata: &Metadata, state: EntryState) {
        if state == EntryState::Hidden {
            return self.put_unknown(path, false, state);
        }

        if metadata.is_dir() {
            let directory = self.pass(path);
            let children = std::mem::take(&mut directory.children);
            *directory = SetDirectory {
                children,
                state,
                ..SetDirectory::of(metadata)
            };
            directory.mode = usable_mode(path, directory.mode, 0o555);
        } else if !metadata.is_symlink() {
            let mut file = SetFile::of(path, metadata);
            file.mode = usable_mode(path, file.mode, 0o444);
            file.state = state;
            self.insert(path, SetEntry::File(file));
        } else if let Ok(target) = path.read_link() {
            let target = target.into_os_string().into_vec();
            let modified = Stamp::of(metadata).modified;
            self.insert(path, SetEntry::Symlink { target, modified });
        }
    }

    /// Adds an entry that has only a name and a state.
    pub fn put_unknown(&mut self, path: &Path, is_directory: bool, state: EntryState) {
        if is_directory {
            self.pass(path).state = state;
            return;
        }

        let file = SetFile {
            path: path.to_owned(),
            length: 0,
            modified: EntryTime::default(),
            mode: 0,
            stamp: FileStamp::of_bytes(b""),
            changed: EntryTime::default(),
            state,
            copy: None,
        };
        self.insert(path, SetEntry::File(file));
    }

    /// Replaces the content of an added file with different bytes of the same length.
    pub fn replace_content(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let directory = self.pass(path.parent().unwrap_or(path));
        let name = path.file_name().unwrap_or_default().as_bytes();
        if let Some(SetEntry::File(file)) = directory.children.get_mut(name) {
            file.copy_from(bytes)?;
            // The stamp of the copy would differ each time, so the layer could never be reused.
            file.stamp = FileStamp::of_bytes(&[b"replaced", bytes].concat());
        }
        Ok(())
    }

    /// Adds this directory and its ancestors as entries that another layer describes.
    pub fn add_passed(&mut self, directory: &Path) {
        self.pass(directory);
    }

    fn pass(&mut self, directory: &Path) -> &mut SetDirectory {
        let mut at = &mut self.root;
        for name in directory.iter().skip(1).map(|name| name.as_bytes()) {
            if !matches!(at.children.get(name), Some(SetEntry::Directory(_))) {
                let passed = SetEntry::Directory(Self::layer().root);
                at.children.insert(name.to_vec(), passed);
            }
            let Some(SetEntry::Directory(inner)) = at.children.get_mut(name) else {
                unreachable!("it was made above")
            };
            at = inner;
        }
        at
    }

    fn insert(&mut self, path: &Path, entry: SetEntry) {
        if let Some((parent, name)) = path.parent().zip(path.file_name()) {
            let name = name.as_bytes().to_vec();
            self.pass(parent).children.insert(name, entry);
        }
    }

    /// Copies the files that have changed since they were added. Returns false if there are none.
    pub(super) fn copy_changed(&mut self) -> bool {
        let mut has_changed = false;
        self.root.for_each_stored(&mut |file| {
            let is_same = file.copy.is_some()
                || open(&file.path).is_ok_and(|(_, now)| FileStamp::of_file(&now) == file.stamp);
            if !is_same && file.copy_again().is_err() {
                file.state = EntryState::Changed;
            }
            has_changed |= !is_same;
        });
        has_changed
    }
}

impl SetDirectory {
    fn for_each_file(&mut self, visit: &mut dyn FnMut(&mut SetFile)) {
        for entry in self.children.values_mut() {
            match entry {
                SetEntry::Directory(directory) => directory.for_each_file(visit),
                SetEntry::File(file) if file.length > 0 => visit(file),
                SetEntry::File(_) | SetEntry::Symlink { .. } => {}
            }
        }
    }

    fn for_each_stored(&mut self, visit: &mut dyn FnMut(&mut SetFile)) {
        self.for_each_file(&mut |file| {
            if file.state == EntryState::Present {
                visit(file);
            }
        });
    }
}

impl SetFile {
    fn copy_again(&mut self) -> io::Result<()> {
        let (file, before) = open(&self.path)?;
        self.copy_from((&file).take(before.len()))?;

        // If the copy mixes two versions of the file, it must not be mistaken for the first
        // version.
        self.modified = Stamp::of(&file.metadata()?).modified;
        Ok(())
    }

    fn copy_from(&mut self, mut content: impl Read) -> io::Result<()> {
        let mut copy = NamedTempFile::new()?;
        self.length = io::copy(&mut content, &mut copy)?;
        self.stamp = FileStamp::of_file(&copy.as_file().metadata()?);
        self.path = copy.path().to_owned();
        self.copy = Some(copy.into_temp_path());
        Ok(())
    }
}

/// Opens a regular file. Fails if the path has been replaced with anything else.
fn open(path: &Path) -> io::Result<(File, Metadata)> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if metadata.is_file() {
        Ok((file, metadata))
    } else {
        Err(io::ErrorKind::InvalidInput.into())
    }
}

/// The job's user owns all workspace entries, so the mode has to reflect what the submitting user
/// may read.
fn usable_mode(path: &Path, mode: u32, needed: u32) -> u32 {
    if mode & needed == needed {
        mode
    } else if access(path, Access::READ_OK).is_ok() {
        mode | 0o400
    } else {
        mode & !0o444
    }
}
