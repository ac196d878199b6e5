//! Collects local files and directories into a set, which becomes one tree.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use ignore::Match;
use ignore::gitignore::gitconfig_excludes_path;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use wire::job::is_of_system;
use wire::tree::{DEPTH_MAX, ENTRIES_MAX, EntryTime};

use crate::ClientError;
use crate::index::FileStamp;

pub const GIT_IGNORE: &str = ".gitignore";
pub const ZG_IGNORE: &str = ".zgignore";
/// Directories count as this many bytes towards `WalkRules::size_max`, and files as at least so
/// many.
const ENTRY_SIZE_MIN: u64 = 256;

/// Local files with the paths that they get in a tree. Only their metadata has been read.
#[derive(Debug, Default)]
pub struct FileSet {
    pub(super) root: SetDirectory,
}

#[derive(Debug)]
pub(super) struct SetDirectory {
    pub(super) modified: EntryTime,
    pub(super) mode: u32,
    pub(super) children: BTreeMap<Vec<u8>, SetEntry>,
}

#[derive(Debug)]
pub(super) enum SetEntry {
    Directory(SetDirectory),
    File(SetFile),
    Link {
        target: Vec<u8>,
        modified: EntryTime,
    },
}

#[derive(Debug)]
pub(super) struct SetFile {
    pub(super) path: PathBuf,
    pub(super) length: u64,
    pub(super) modified: EntryTime,
    pub(super) mode: u32,
    pub(super) stamp: FileStamp,
    /// The time of its last change of any kind.
    pub(super) changed: EntryTime,
}

/// Returns true for an entry to leave out. It gets the absolute path.
type SkipRule<'a> = &'a dyn Fn(&Path, &Metadata) -> bool;

/// What is taken from a directory.
#[derive(Clone, Default)]
pub struct WalkRules<'a> {
    /// Names of the files with patterns to leave out, in the format of `.gitignore`. Later ones
    /// take precedence.
    pub ignore_files: &'a [&'a str],
    /// Further patterns, which take precedence over the files.
    pub exclude: &'a [String],
    pub links: LinkRule<'a>,
    pub skips: Option<SkipRule<'a>>,
    /// Leave out what cannot be stored, instead of failing.
    pub is_lenient: bool,
    /// The walk stops when it has found more bytes.
    pub size_max: Option<u64>,
}

#[derive(Clone, Copy, Default)]
pub enum LinkRule<'a> {
    #[default]
    Keep,
    Follow,
    /// Follow the links that leave the directory, unless they lead to the system or below one of
    /// these paths.
    FollowLeaving(&'a [PathBuf]),
}

/// What a walk did not take as it was. All paths are absolute.
#[derive(Debug, Default)]
pub struct WalkReport {
    /// The entries that an ignore file has excluded.
    pub ignored: Vec<PathBuf>,
    /// Links that leave the directory, and were replaced by their targets.
    pub followed: Vec<PathBuf>,
    /// Sockets, pipes, devices, and what cannot be read.
    pub unfit: Vec<PathBuf>,
    /// Links that leave the directory, and stay links.
    pub leaving: Vec<PathBuf>,
    /// True if nothing was added, because of `WalkRules::size_max`.
    pub is_too_large: bool,
}

impl Default for SetDirectory {
    fn default() -> Self {
        Self {
            modified: EntryTime::default(),
            mode: 0o755,
            children: BTreeMap::new(),
        }
    }
}

impl SetDirectory {
    fn of(metadata: &Metadata) -> Self {
        Self {
            modified: modified(metadata),
            mode: metadata.mode(),
            children: BTreeMap::new(),
        }
    }
}

impl FileSet {
    pub fn is_empty(&self) -> bool {
        self.root.children.is_empty()
    }

    /// Adds a file or directory at the relative path `to`, in place of what is there. `source`
    /// itself is followed if it is a link. With an empty `to`, the directory becomes the whole set.
    pub fn add(
        &mut self,
        to: &Path,
        source: &Path,
        rules: &WalkRules<'_>,
    ) -> Result<WalkReport, ClientError> {
        let metadata = source
            .metadata()
            .map_err(|error| ClientError::local(source.display(), error))?;
        let mut walk = Walk {
            rules,
            report: WalkReport::default(),
            ignores: Vec::new(),
            open: Vec::new(),
            size: 0,
            count: 0,
        };
        let entry = if metadata.is_dir() {
            SetEntry::Directory(walk.top(source, &metadata)?)
        } else {
            file_entry(source, &metadata)?
        };
        if walk.report.is_too_large {
            return Ok(walk.report);
        }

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
        Ok(walk.report)
    }

    /// Returns the directory above `to`. Missing ones get the mode and time of those above `source`
    /// with their names.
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
                SetEntry::Directory(metadata.as_ref().map(SetDirectory::of).unwrap_or_default())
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

    /// Adds a directory without its entries, unless the set has something at or above its path.
    pub fn add_empty(&mut self, path: &Path) {
        if !self.contains(path) && !self.passes_link(path) {
            self.parent_of(&path.join("entry"), &path.join("entry"));
        }
    }

    /// True if the set has this path, without following a link.
    pub fn contains(&self, path: &Path) -> bool {
        let mut at = Some(&self.root);
        path.iter().all(|name| {
            let entry = at.and_then(|directory| directory.children.get(name.as_bytes()));
            at = if let Some(SetEntry::Directory(directory)) = entry {
                Some(directory)
            } else {
                None
            };
            entry.is_some()
        })
    }

    /// True if the path is a link of the set, or lies below one.
    pub fn passes_link(&self, path: &Path) -> bool {
        let mut at = &self.root;
        for name in path {
            match at.children.get(name.as_bytes()) {
                Some(SetEntry::Directory(directory)) => at = directory,
                entry => return matches!(entry, Some(SetEntry::Link { .. })),
            }
        }
        false
    }

    /// Lets the file at this path be run, if there is one.
    pub fn make_executable(&mut self, path: &Path) {
        let mut at = &mut self.root;
        for name in path {
            match at.children.get_mut(name.as_bytes()) {
                Some(SetEntry::Directory(directory)) => at = directory,
                Some(SetEntry::File(file)) => return file.mode |= 0o100,
                Some(SetEntry::Link { .. }) | None => return,
            }
        }
    }
}

struct Walk<'a> {
    rules: &'a WalkRules<'a>,
    report: WalkReport,
    /// The patterns that apply to the current directory, in rising precedence.
    ignores: Vec<Gitignore>,
    /// The real paths of the directories that are being listed.
    open: Vec<PathBuf>,
    size: u64,
    count: usize,
}

/// A directory that is being listed.
#[derive(Clone, Copy)]
struct Listed<'a> {
    /// Its absolute path, through the links that were followed.
    path: &'a Path,
    real: &'a Path,
    /// The real path of the directory that links may not leave.
    boundary: &'a Path,
}

impl Walk<'_> {
    fn top(&mut self, source: &Path, metadata: &Metadata) -> Result<SetDirectory, ClientError> {
        let path = source
            .canonicalize()
            .map_err(|error| ClientError::local(source.display(), error))?;
        if self.rules.ignore_files.contains(&GIT_IGNORE) {
            self.read_outer_ignore_files(&path)?;
        }

        let mut exclude = GitignoreBuilder::new(&path);
        let failed =
            |pattern: &str, error| ClientError::local(format_args!("pattern '{pattern}'"), error);
        for pattern in self.rules.exclude {
            exclude
                .add_line(None, pattern)
                .map_err(|error| failed(pattern, error))?;
        }
        let exclude = exclude.build().map_err(|error| failed("", error))?;

        self.list(
            Listed {
                path: &path,
                real: &path,
                boundary: &path,
            },
            metadata,
            &exclude,
        )
    }

    /// As in git, the ignore files above a directory count up to the top of its repository, and so
    /// do the user's own patterns. Without a repository, the top is that of a Python package.
    fn read_outer_ignore_files(&mut self, path: &Path) -> Result<(), ClientError> {
        let top_with = |name: &str| path.ancestors().find(|above| above.join(name).exists());
        let repository = top_with(".git");
        if let Some(top) = repository {
            let mut own = GitignoreBuilder::new(top);
            for file in gitconfig_excludes_path()
                .into_iter()
                .chain([top.join(".git/info/exclude")])
            {
                // Both files are optional.
                let _ = own.add(file);
            }
            self.ignores.extend(own.build());
        }

        let top = repository
            .or_else(|| top_with("pyproject.toml"))
            .or_else(|| top_with("setup.py"))
            .unwrap_or(path);
        let above: Vec<&Path> = path
            .ancestors()
            .skip(1)
            .take_while(|above| above.starts_with(top))
            .collect();
        for directory in above.into_iter().rev() {
            self.read_ignore_files(directory, |name| directory.join(name).is_file())?;
        }
        Ok(())
    }

    fn read_ignore_files(
        &mut self,
        directory: &Path,
        exists: impl Fn(&str) -> bool,
    ) -> Result<(), ClientError> {
        for name in self.rules.ignore_files.iter().filter(|name| exists(name)) {
            let (patterns, error) = Gitignore::new(directory.join(name));
            // git itself skips the lines that it cannot read.
            if let Some(error) = error.filter(|error| *name != GIT_IGNORE || error.is_io()) {
                return Err(ClientError::local(directory.join(name).display(), error));
            }
            self.ignores.push(patterns);
        }
        Ok(())
    }

    fn list(
        &mut self,
        at: Listed<'_>,
        metadata: &Metadata,
        exclude: &Gitignore,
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
        let outer_ignores = self.ignores.len();
        self.read_ignore_files(at.path, |name| {
            entries.iter().any(|entry| entry.file_name() == name)
        })?;
        self.open.push(at.real.to_owned());

        let mut directory = SetDirectory::of(metadata);
        for entry in entries {
            let name = entry.file_name();
            let metadata = match entry.metadata() {
                // It was deleted meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata.map_err(failed)?,
            };
            if let Some(child) = self.child(at, &name, &metadata, exclude)? {
                directory.children.insert(name.into_vec(), child);
            }
            if self.report.is_too_large {
                break;
            }
        }

        self.open.pop();
        self.ignores.truncate(outer_ignores);
        Ok(directory)
    }

    /// Returns `None` for an entry that is left out.
    fn child(
        &mut self,
        parent: Listed<'_>,
        name: &OsStr,
        own: &Metadata,
        exclude: &Gitignore,
    ) -> Result<Option<SetEntry>, ClientError> {
        let path = parent.path.join(name);
        let mut real = parent.real.join(name);
        let target = own.is_symlink().then(|| real.metadata().ok()).flatten();
        let metadata = target.as_ref().unwrap_or(own);

        let matches = [exclude].into_iter().chain(self.ignores.iter().rev());
        let decided = matches
            .map(|patterns| patterns.matched(&path, metadata.is_dir()))
            .find(|found| !found.is_none());
        if let Some(Match::Ignore(_)) = decided {
            self.report.ignored.push(path);
            return Ok(None);
        }
        if self.rules.skips.is_some_and(|skips| skips(&path, metadata)) {
            return Ok(None);
        }

        if own.is_symlink() {
            if let Some(target) = self.kept_target(parent, &path, &real)? {
                return Ok(Some(SetEntry::Link {
                    target: target.into_os_string().into_vec(),
                    modified: modified(own),
                }));
            }
            real = real
                .canonicalize()
                .map_err(|error| ClientError::local(path.display(), error))?;
        }

        if self.rules.is_lenient && !is_readable(&real, metadata) {
            self.report.unfit.push(path);
            return Ok(None);
        }

        self.count_entry(metadata)?;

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
        };
        Ok(Some(SetEntry::Directory(self.list(at, metadata, exclude)?)))
    }

    /// Counts an entry towards the limits on the number and the size of entries.
    fn count_entry(&mut self, metadata: &Metadata) -> Result<(), ClientError> {
        self.count += 1;
        if self.count > ENTRIES_MAX {
            return Err(ClientError::not_storable(
                &self.open[0],
                format!("more than {ENTRIES_MAX} entries"),
            ));
        }

        self.size += if metadata.is_dir() {
            ENTRY_SIZE_MIN
        } else {
            metadata.len().max(ENTRY_SIZE_MIN)
        };
        self.report.is_too_large = self.rules.size_max.is_some_and(|max| self.size > max);
        Ok(())
    }

    /// The target that a link has in the tree; `None` if the link is followed.
    fn kept_target(
        &mut self,
        parent: Listed<'_>,
        path: &Path,
        link: &Path,
    ) -> Result<Option<PathBuf>, ClientError> {
        let target =
            fs::read_link(link).map_err(|error| ClientError::local(path.display(), error))?;
        let kept = match self.rules.links {
            LinkRule::Keep => return Ok(Some(target)),
            LinkRule::Follow => return Ok(None),
            LinkRule::FollowLeaving(kept) => kept,
        };

        let depth = parent.real.components().count() - parent.boundary.components().count();
        if stays_within(&target, depth)
            || kept.iter().any(|directory| target.starts_with(directory))
        {
            return Ok(Some(target));
        }

        let real = link.canonicalize().ok();
        if let Some(inner) = real
            .as_ref()
            .and_then(|real| real.strip_prefix(parent.boundary).ok())
        {
            let up: PathBuf = std::iter::repeat_n("..", depth).collect();
            return Ok(Some(Path::new(".").join(up).join(inner)));
        }

        let target = match real {
            Some(real) if kept.iter().any(|directory| real.starts_with(directory)) => {
                return Ok(Some(real));
            }
            Some(real) if is_of_system(&real) && !is_of_system(&target) => real,
            Some(real)
                if !is_of_system(&real)
                    && !self.open.iter().any(|open| open.starts_with(&real)) =>
            {
                self.report.followed.push(path.to_owned());
                return Ok(None);
            }
            // It leads to the system, nowhere, or in a circle.
            Some(_) | None => target,
        };
        self.report.leaving.push(path.to_owned());
        Ok(Some(target))
    }
}

/// True if a link this many directories below the top never leads above it.
fn stays_within(target: &Path, depth: usize) -> bool {
    let step = |depth: usize, component| match component {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    };
    target.components().try_fold(depth, step).is_some()
}

fn is_readable(path: &Path, metadata: &Metadata) -> bool {
    use rustix::fs::{Access, access};
    let (bits, needed) = if metadata.is_dir() {
        (0o555, Access::READ_OK | Access::EXEC_OK)
    } else {
        (0o444, Access::READ_OK)
    };
    (metadata.is_dir() || metadata.is_file())
        && (metadata.mode() & bits == bits || access(path, needed).is_ok())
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

    Ok(SetEntry::File(SetFile {
        path: path.to_owned(),
        length: metadata.len(),
        modified: modified(metadata),
        mode: metadata.mode(),
        stamp: FileStamp::of_file(metadata),
        changed: EntryTime {
            s: metadata.ctime(),
            ns: metadata.ctime_nsec() as u32,
        },
    }))
}

fn modified(metadata: &Metadata) -> EntryTime {
    EntryTime {
        s: metadata.mtime(),
        ns: metadata.mtime_nsec() as u32,
    }
}
