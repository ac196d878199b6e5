//! Collects local files and directories into a set, which becomes one tree.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use client::ClientError;
use content::Stamp;
use content::tree::{DEPTH_MAX, ENTRIES_MAX, EntryState};
use job::is_of_system;
use tempfile::TempPath;
use wire::EntryTime;

use super::ignore_files::IgnoreFiles;
use super::status::FileStatus;

/// Local files with the paths that they get in a tree. Only their metadata has been read.
#[derive(Clone, Debug, Default)]
pub struct FileSet {
    pub(super) root: SetDirectory,
    /// True for a workspace layer: see `FileSet::layer`.
    pub(super) is_layer: bool,
    /// See `FileSet::expect_edits`.
    pub(super) is_edited: bool,
}

#[derive(Clone, Debug)]
pub(super) struct SetDirectory {
    pub(super) modified: EntryTime,
    pub(super) changed: EntryTime,
    pub(super) mode: u32,
    pub(super) state: EntryState,
    pub(super) children: BTreeMap<Vec<u8>, SetEntry>,
}

#[derive(Clone, Debug)]
pub(super) enum SetEntry {
    Directory(SetDirectory),
    File(SetFile),
    Symlink {
        target: Vec<u8>,
        modified: EntryTime,
    },
}

#[derive(Clone, Debug)]
pub(super) struct SetFile {
    /// The local file from which the content is read.
    pub(super) path: PathBuf,
    /// Set if the content is a range of that file (`content::ranges`), which begins here.
    pub(super) offset: Option<u64>,
    pub(super) length: u64,
    pub(super) modified: EntryTime,
    pub(super) mode: u32,
    /// The stamp of the local file when it was added, even if there is a copy.
    pub(super) stamp: Stamp,
    pub(super) state: EntryState,
    /// Set if `path` is a temporary copy.
    pub(super) copy: Option<Arc<TempPath>>,
}

/// Returns true for an entry to leave out. It is called with the real path.
type SkipRule<'a> = &'a dyn Fn(&Path) -> bool;

/// Rules for which entries of a directory to include, in addition to its `.zgignore` files.
#[derive(Clone, Default)]
pub struct WalkRules<'a> {
    /// Additional patterns, which take precedence over the ignore files.
    pub exclude: &'a [String],
    pub symlinks: SymlinkRule,
    pub skips: Option<SkipRule<'a>>,
}

#[derive(Clone, Copy, Default)]
pub enum SymlinkRule {
    #[default]
    Keep,
    Follow,
    /// Follow symlinks that point outside the directory, unless they point to system directories.
    FollowLeaving,
}

impl Default for SetDirectory {
    fn default() -> Self {
        Self {
            modified: EntryTime::default(),
            changed: EntryTime::default(),
            mode: 0o755,
            state: EntryState::Present,
            children: BTreeMap::new(),
        }
    }
}

impl SetDirectory {
    pub(super) fn of(status: FileStatus) -> Self {
        Self {
            modified: status.stamp.modified,
            changed: status.stamp.changed,
            mode: status.mode,
            ..Self::default()
        }
    }
}

impl SetFile {
    pub(super) fn of(path: &Path, status: FileStatus) -> Self {
        Self {
            path: path.to_owned(),
            offset: None,
            length: status.len(),
            modified: status.stamp.modified,
            mode: status.mode,
            stamp: status.stamp,
            state: EntryState::Present,
            copy: None,
        }
    }
}

impl FileSet {
    pub fn is_empty(&self) -> bool {
        self.root.children.is_empty()
    }

    /// Packs the files so that little has to be stored again after one of them has been edited.
    pub fn expect_edits(&mut self) {
        self.is_edited = true;
    }

    /// Adds a file or directory at the relative path `to`, replacing any existing entry. If
    /// `source` itself is a symlink, it is followed. With an empty `to`, the directory becomes the
    /// whole set.
    pub fn add(
        &mut self,
        to: &Path,
        source: &Path,
        rules: &WalkRules<'_>,
    ) -> Result<(), ClientError> {
        let metadata = source
            .metadata()
            .map_err(|error| ClientError::local(source.display(), error))?;
        let mut walk = Walk {
            rules,
            open: Vec::new(),
            count: 0,
        };
        let entry = if metadata.is_dir() {
            SetEntry::Directory(walk.top(source, &metadata)?)
        } else {
            file_entry(source, &metadata)?
        };

        match (entry, to.file_name()) {
            (entry, Some(name)) => {
                let parent = self.parent_of(to, source);
                parent.children.insert(name.as_bytes().to_vec(), entry);
            }
            (SetEntry::Directory(root), None) => self.root = root,
            (_, None) => {
                return Err(ClientError::not_storable(
                    source,
                    "a file needs a name".into(),
                ));
            }
        }
        Ok(())
    }

    /// Returns the parent directory of `to`. Missing ancestors are created with the mode and time
    /// of the ancestors of `source` that have the same names.
    fn parent_of(&mut self, to: &Path, source: &Path) -> &mut SetDirectory {
        let names: Vec<&OsStr> = to.iter().collect();
        let mut at = &mut self.root;
        for (position, name) in names[..names.len() - 1].iter().enumerate() {
            let new = || {
                let original = source
                    .ancestors()
                    .nth(names.len() - 1 - position)
                    .filter(|it| it.ends_with(name));
                let metadata = original.and_then(|path| path.metadata().ok());
                SetEntry::Directory(
                    metadata.map_or_default(|found| SetDirectory::of(FileStatus::of(&found))),
                )
            };

            let entry = at
                .children
                .entry(name.as_bytes().to_vec())
                .or_insert_with(new);
            if !matches!(entry, SetEntry::Directory(_)) {
                *entry = new();
            }
            let SetEntry::Directory(directory) = entry else {
                unreachable!("it was made above")
            };
            at = directory;
        }
        at
    }

    /// Makes the file at this path executable, if it exists.
    pub fn make_executable(&mut self, path: &Path) {
        let mut at = &mut self.root;
        for name in path {
            match at.children.get_mut(name.as_bytes()) {
                Some(SetEntry::Directory(directory)) => at = directory,
                Some(SetEntry::File(file)) => return file.mode |= 0o100,
                Some(SetEntry::Symlink { .. }) | None => return,
            }
        }
    }
}

struct Walk<'a> {
    rules: &'a WalkRules<'a>,
    /// The real paths of the directories that are being listed.
    open: Vec<PathBuf>,
    count: usize,
}

/// A directory that is being listed.
#[derive(Clone, Copy)]
struct Listed<'a> {
    /// The directory's absolute path, including the symlinks that were followed.
    path: &'a Path,
    real: &'a Path,
    /// The real path of the directory that symlinks must stay within.
    boundary: &'a Path,
    /// The ignore patterns of the directory's ancestors.
    ignored: &'a IgnoreFiles,
}

impl Walk<'_> {
    fn top(&mut self, source: &Path, metadata: &Metadata) -> Result<SetDirectory, ClientError> {
        let path = source
            .canonicalize()
            .map_err(|error| ClientError::local(source.display(), error))?;
        let exclude = IgnoreFiles::of_patterns(&path, self.rules.exclude)?;

        let top = Listed {
            path: &path,
            real: &path,
            boundary: &path,
            ignored: &IgnoreFiles::default(),
        };
        self.list(top, metadata, &exclude)
    }

    fn list(
        &mut self,
        at: Listed<'_>,
        metadata: &Metadata,
        exclude: &IgnoreFiles,
    ) -> Result<SetDirectory, ClientError> {
        let failed = |error: io::Error| ClientError::local(at.path.display(), error);
        if self.open.len() >= DEPTH_MAX {
            return Err(ClientError::not_storable(
                at.path,
                format!("more than {DEPTH_MAX} nested directories"),
            ));
        }

        let entries: Vec<fs::DirEntry> = fs::read_dir(at.real)
            .and_then(Iterator::collect)
            .map_err(failed)?;
        let ignored = &at.ignored.with_zg_ignore(at.path)?;
        self.open.push(at.real.to_owned());

        let mut directory = SetDirectory::of(FileStatus::of(metadata));
        for entry in entries {
            let name = entry.file_name();
            let metadata = match entry.metadata() {
                // The entry was deleted in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata.map_err(failed)?,
            };
            if let Some(child) = self.child(Listed { ignored, ..at }, &name, &metadata, exclude)? {
                directory.children.insert(name.into_vec(), child);
            }
        }

        self.open.pop();
        Ok(directory)
    }

    /// Builds one entry of a directory. Returns `None` if the entry is excluded.
    fn child(
        &mut self,
        parent: Listed<'_>,
        name: &OsStr,
        own: &Metadata,
        exclude: &IgnoreFiles,
    ) -> Result<Option<SetEntry>, ClientError> {
        let path = parent.path.join(name);
        let mut real = parent.real.join(name);
        let target = own.is_symlink().then(|| real.metadata().ok()).flatten();
        let metadata = target.as_ref().unwrap_or(own);

        let mut decisions = [exclude, parent.ignored].into_iter();
        if decisions.find_map(|it| it.decide(&path, metadata.is_dir())) == Some(true) {
            return Ok(None);
        }

        if own.is_symlink() {
            if let Some(target) = self.kept_target(parent, &path, &real)? {
                return Ok(Some(SetEntry::Symlink {
                    target: target.into_os_string().into_vec(),
                    modified: Stamp::of(own).modified,
                }));
            }
            real = real
                .canonicalize()
                .map_err(|error| ClientError::local(path.display(), error))?;
        }
        if self.rules.skips.is_some_and(|skips| skips(&real)) {
            return Ok(None);
        }

        self.count += 1;
        if self.count > ENTRIES_MAX {
            return Err(ClientError::not_storable(
                &self.open[0],
                format!("more than {ENTRIES_MAX} entries"),
            ));
        }

        if !metadata.is_dir() {
            return file_entry(&real, metadata).map(Some);
        }
        let boundary = if own.is_symlink() {
            &real
        } else {
            parent.boundary
        };
        let at = Listed {
            path: &path,
            real: &real,
            boundary,
            ignored: parent.ignored,
        };
        Ok(Some(SetEntry::Directory(self.list(at, metadata, exclude)?)))
    }

    /// The target of a symlink in the tree, or `None` if the symlink is followed.
    fn kept_target(
        &self,
        parent: Listed<'_>,
        path: &Path,
        symlink: &Path,
    ) -> Result<Option<PathBuf>, ClientError> {
        let target =
            fs::read_link(symlink).map_err(|error| ClientError::local(path.display(), error))?;
        match self.rules.symlinks {
            SymlinkRule::Keep => return Ok(Some(target)),
            SymlinkRule::Follow => return Ok(None),
            SymlinkRule::FollowLeaving => {}
        }

        let depth = parent.real.components().count() - parent.boundary.components().count();
        if stays_within(&target, depth) {
            return Ok(Some(target));
        }

        let real = symlink.canonicalize().ok();
        if let Some(inner) = real
            .as_ref()
            .and_then(|real| real.strip_prefix(parent.boundary).ok())
        {
            let up: PathBuf = std::iter::repeat_n("..", depth).collect();
            return Ok(Some(Path::new(".").join(up).join(inner)));
        }

        Ok(match real {
            Some(real) if is_of_system(&real) && !is_of_system(&target) => Some(real),
            Some(real)
                if !is_of_system(&real)
                    && !self.open.iter().any(|open| open.starts_with(&real)) =>
            {
                None
            }
            // The symlink points to a system directory, is dangling, or forms a loop.
            Some(_) | None => Some(target),
        })
    }
}

/// True if a symlink that is `depth` directories below the root never points outside the root.
fn stays_within(target: &Path, depth: usize) -> bool {
    let step = |depth: usize, component| match component {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    };
    target.components().try_fold(depth, step).is_some()
}

fn file_entry(path: &Path, metadata: &Metadata) -> Result<SetEntry, ClientError> {
    let kind = metadata.file_type();
    if !kind.is_file() {
        let what = if kind.is_socket() {
            "a socket"
        } else if kind.is_fifo() {
            "a pipe"
        } else {
            "a device"
        };
        return Err(ClientError::not_storable(
            path,
            format!("{what}; only files, directories and symlinks can be stored"),
        ));
    }

    Ok(SetEntry::File(SetFile::of(path, FileStatus::of(metadata))))
}
