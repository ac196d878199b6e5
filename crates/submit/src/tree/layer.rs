//! Builds a file set as a workspace layer (`wire::workspace`), whose entries have absolute paths
//! and states.
//!
//! A layer guarantees that each file has the size and modification time of its entry. A file that
//! changes while it is read is therefore copied, and the layer describes the copy.

use std::collections::{BTreeMap, HashMap};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::sync::Arc;

use content::tree::EntryState;
use content::{Stamp, ranges};
use rustix::fs::{Access, Mode, OFlags, access};
use tempfile::NamedTempFile;
use wire::WallTime;
use wire::workspace::FileRequest;

use super::status::{FileStatus, changed_at};
use super::walk::{FileSet, SetDirectory, SetEntry, SetFile};

/// Regular files of one directory that are not hidden.
pub(crate) struct DirectoryFiles(BTreeMap<Vec<u8>, SetEntry>);

impl DirectoryFiles {
    /// Each file comes with its name.
    pub(crate) fn new<'a>(
        files: impl Iterator<Item = (&'a [u8], &'a Path, FileStatus, EntryState)>,
    ) -> Self {
        let files = files.map(|(name, path, status, state)| {
            (
                name.to_vec(),
                SetEntry::File(SetFile::in_layer(path, status, state)),
            )
        });
        Self(files.collect())
    }

    /// Replaces the content of a file with different bytes of the same length.
    pub(crate) fn replace_content(&mut self, name: &[u8], bytes: &[u8]) -> io::Result<()> {
        if let Some(SetEntry::File(file)) = self.0.get_mut(name) {
            file.copy_from(bytes)?;
        }
        Ok(())
    }
}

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
    pub fn put(&mut self, path: &Path, metadata: FileStatus, state: EntryState) {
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
            self.insert(
                path,
                SetEntry::File(SetFile::in_layer(path, metadata, state)),
            );
        } else if let Ok(target) = path.read_link() {
            let target = target.into_os_string().into_vec();
            let modified = metadata.stamp.modified;
            self.insert(path, SetEntry::Symlink { target, modified });
        }
    }

    /// Like `put`, for several files of the directory at a real path.
    pub(crate) fn put_files(&mut self, directory: &Path, files: DirectoryFiles) {
        let children = &mut self.pass(directory).children;
        if children.is_empty() {
            *children = files.0;
        } else {
            children.extend(files.0);
        }
    }

    /// Adds these bytes of the file at a real path, as `content::ranges` describes.
    pub(crate) fn put_range(&mut self, path: &Path, status: FileStatus, bytes: Range<u64>) {
        let range = SetFile {
            offset: Some(bytes.start),
            length: bytes.end - bytes.start,
            ..SetFile::of(path, status)
        };

        let place = ranges::directory_of(path).join(bytes.start.to_string());
        self.insert(&place, SetEntry::File(range));
        self.pass(Path::new(ranges::DIRECTORY)).state = EntryState::Hidden;
    }

    /// Only lists the stored files, apart from the files and ranges that `kept` names.
    pub(crate) fn keep_only(&mut self, kept: &[FileRequest<'_>]) {
        let mut requests: HashMap<&Path, Vec<FileRequest<'_>>> = HashMap::new();
        for request in kept {
            requests.entry(request.path()).or_default().push(*request);
        }

        let mut ranges = Vec::new();
        self.root.for_each_stored(&mut |file| {
            let requests = requests.get(&*file.path).map_or(&[][..], Vec::as_slice);
            // The copy of git's settings has no credentials, unlike the file.
            if file.copy.is_some() || requests.contains(&FileRequest::Content(&file.path)) {
                return;
            }

            file.state = EntryState::Pending;
            for request in requests {
                if let FileRequest::Range {
                    path,
                    offset,
                    length,
                } = *request
                    && offset < file.length
                {
                    let status = FileStatus {
                        stamp: file.stamp,
                        mode: file.mode,
                    };
                    ranges.push((
                        path,
                        status,
                        offset..file.length.min(offset + u64::from(length)),
                    ));
                }
            }
        });

        for (path, status, bytes) in ranges {
            self.put_range(path, status, bytes);
        }
    }

    /// Adds the entries that a later scan has found in the listed directories of this layer.
    pub(crate) fn add_new(&mut self, later: Self) {
        self.root.add_new(later.root);
    }

    /// The total length of the stored files, in bytes.
    pub(crate) fn stored_length(&self) -> u64 {
        let lengths = self
            .root
            .files()
            .filter(|file| file.state == EntryState::Present);
        lengths.map(|file| file.length).sum()
    }

    /// True if one of the files has changed after this time.
    pub(crate) fn has_changes_after(&self, time: WallTime) -> bool {
        self.root.has_changes_after(time)
    }

    /// Adds an entry that has only a name and a state.
    pub fn put_unknown(&mut self, path: &Path, is_directory: bool, state: EntryState) {
        if is_directory {
            self.pass(path).state = state;
            return;
        }

        let status = FileStatus {
            stamp: Stamp::default(),
            mode: 0,
        };
        let file = SetFile {
            state,
            ..SetFile::of(path, status)
        };
        self.insert(path, SetEntry::File(file));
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
                || open(&file.path).is_ok_and(|(_, now)| Stamp::of(&now) == file.stamp);
            if !is_same && (file.offset.is_some() || file.copy_again().is_err()) {
                file.state = EntryState::Changed;
            }
            has_changed |= !is_same;
        });
        has_changed
    }
}

impl SetDirectory {
    /// All files below this directory.
    pub(super) fn files(&self) -> Box<dyn Iterator<Item = &SetFile> + '_> {
        Box::new(self.children.values().flat_map(|entry| match entry {
            SetEntry::Directory(inner) => inner.files(),
            SetEntry::File(file) => Box::new(std::iter::once(file)),
            SetEntry::Symlink { .. } => Box::new(std::iter::empty()),
        }))
    }

    fn has_changes_after(&self, time: WallTime) -> bool {
        let is_later = |changed| {
            changed_at(&Stamp {
                changed,
                ..Stamp::default()
            }) > time
        };
        is_later(self.changed)
            || self.children.values().any(|entry| match entry {
                SetEntry::Directory(inner) => inner.has_changes_after(time),
                SetEntry::File(file) => is_later(file.stamp.changed),
                SetEntry::Symlink { .. } => false,
            })
    }

    fn add_new(&mut self, later: Self) {
        let is_listed = (self.state, later.state) == (EntryState::Present, EntryState::Present);
        if is_listed {
            self.modified = later.modified;
            self.changed = later.changed;
        }

        for (name, entry) in later.children {
            match (self.children.get_mut(&name), entry) {
                (Some(SetEntry::Directory(own)), SetEntry::Directory(later)) => own.add_new(later),
                (None, entry) if is_listed => drop(self.children.insert(name, entry)),
                _ => {}
            }
        }
    }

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
    fn in_layer(path: &Path, status: FileStatus, state: EntryState) -> Self {
        Self {
            mode: usable_mode(path, status.mode, 0o444),
            state,
            ..Self::of(path, status)
        }
    }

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

        self.path = copy.path().to_owned();
        self.copy = Some(Arc::new(copy.into_temp_path()));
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
