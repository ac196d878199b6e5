//! Finds the local files that change after a view of them was taken, and decides what may be sent.
//!
//! Only the directories that a layer describes are watched. Any other is listed when a worker asks
//! for it, and so is current then. The process that answers passes those layers on (`UploadLog`).
//! Environments and bytecode are never watched.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::{Cluster, Connection, JobDraft};
use content::tree::{Entry, EntryState, Tree};
use content::workspace::ENVIRONMENT_MARKS;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use wire::path::as_path;
use wire::workspace::{JobWorkspace, SOFTWARE_LAYER_PATH};
use wire::{EntryKind, EntryTime, ErrorCode, WallTime};

use super::git;
use super::policy::UploadPolicy;
use super::records::{UploadLog, WorkspaceRecord};
use super::rules::{Rule, UserRules};
use super::scan::Scan;
use super::software::is_environment;

/// A new directory with more entries is not watched. It needs a new view.
const NEW_ENTRIES_MAX: usize = 20_000;

/// Events after which an entry has certainly changed.
const CHANGES: ReadFlags = ReadFlags::CREATE
    .union(ReadFlags::DELETE)
    .union(ReadFlags::MOVED_FROM)
    .union(ReadFlags::MOVED_TO)
    .union(ReadFlags::MODIFY);
/// Events after which it may have.
const HINTS: ReadFlags = ReadFlags::ATTRIB.union(ReadFlags::CLOSE_WRITE);

/// The layers of a view, apart from its environments.
pub struct WorkspaceListing {
    workspace: JobWorkspace,
    is_copy: bool,
    layers: Vec<Tree<Vec<u8>>>,
}

pub struct WorkspaceWatcher {
    inotify: OwnedFd,
    directories: HashMap<i32, PathBuf>,
    /// The last known state of the files and links in the watched directories.
    signatures: BTreeMap<PathBuf, FileSignature>,
    /// The directories in the watched ones.
    subdirectories: BTreeSet<PathBuf>,
    /// The watched directories whose names chunks know completely.
    listed: HashSet<PathBuf>,
    /// The paths in other directories that chunks have not found, or that were deleted.
    absent: HashSet<PathBuf>,
    /// The files that a layer has listed, but none has stored.
    unsent: HashSet<PathBuf>,
    stored: HashSet<PathBuf>,
    /// The views that workers may ask about, by the time of their listing.
    uploads: BTreeMap<WallTime, UploadLog>,
    record: WorkspaceRecord,
    is_copy: bool,
    rules: UserRules,
    found: FoundChanges,
}

/// What has happened since the last call of `WorkspaceWatcher::changes`.
#[derive(Default)]
pub struct FoundChanges {
    /// Real paths of the entries that were created, changed or removed.
    pub paths: BTreeSet<PathBuf>,
    /// True if further entries may have changed.
    pub is_incomplete: bool,
    /// True if a process has opened a file, and may have mapped it into its memory.
    pub has_opened: bool,
}

/// Whether the content of a changed entry may be sent to a running chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sending {
    Allowed,
    /// It needs the user's consent, and a chunk that reads it will ask.
    AskedLater,
    /// It needs consent, and only a new view can ask for that.
    NeedsWorkspace,
    Hidden,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct FileSignature {
    length: u64,
    modified: (i64, i64),
    mode: u32,
}

impl FileSignature {
    fn of(metadata: &Metadata) -> Self {
        Self {
            length: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            mode: metadata.mode(),
        }
    }

    /// Of the mode, only the permission to execute counts here.
    fn belongs_to(self, entry: &Entry) -> bool {
        let time = entry.modified();
        self.length == entry.length()
            && self.modified == (time.s, time.ns.into())
            && self.mode & 0o100 == entry.mode() & 0o100
    }
}

impl WorkspaceListing {
    /// `None` if the job has no view.
    pub fn read(connection: &mut Connection, draft: &JobDraft) -> Result<Option<Self>, Failure> {
        let Some(workspace) = draft.spec.project.workspace.clone() else {
            return Ok(None);
        };

        let mut layers = Vec::new();
        for (file, input) in draft.inputs.iter().zip(&draft.spec.inputs.files) {
            if input.is_layer() && !input.path.starts_with(SOFTWARE_LAYER_PATH) {
                layers.push(connection.layer(*file)?);
            }
        }
        Ok(Some(Self {
            workspace,
            is_copy: draft.spec.project.is_copy,
            layers,
        }))
    }
}

impl WorkspaceWatcher {
    pub fn new() -> Result<Self, Failure> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK);
        Ok(Self {
            inotify: inotify.map_err(|errno| limit_reached(errno, "max_user_instances"))?,
            directories: HashMap::new(),
            signatures: BTreeMap::new(),
            subdirectories: BTreeSet::new(),
            listed: HashSet::new(),
            absent: HashSet::new(),
            unsent: HashSet::new(),
            stored: HashSet::new(),
            uploads: BTreeMap::new(),
            record: WorkspaceRecord::default(),
            is_copy: false,
            rules: UserRules::default(),
            found: FoundChanges::default(),
        })
    }

    /// A descriptor that is readable when `changes` should be called, so that the kernel's queue
    /// does not overflow.
    pub fn alarm(&self) -> io::Result<OwnedFd> {
        self.inotify.try_clone()
    }

    /// Watches a further view. What has changed since its listing counts as a change.
    pub fn add_workspace(
        &mut self,
        cluster: &Cluster,
        listing: &WorkspaceListing,
    ) -> Result<(), Failure> {
        let origin = &listing.workspace.origin;
        self.record = WorkspaceRecord::load(origin.grants).unwrap_or_default();
        self.is_copy = listing.is_copy;
        if self.is_copy {
            // The copy of the home has only the project and the inputs.
            let workspace = &listing.workspace;
            let roots = workspace.roots.iter().map(|root| as_path(&root.real));
            let copied = roots.filter(|root| Some(*root) != workspace.home());
            let project_dir = workspace
                .project_dir()
                .filter(|it| Some(*it) != workspace.home());
            self.record.roots = copied.chain(project_dir).map(Into::into).collect();
        }

        self.rules = UserRules::of_cluster(&cluster.dir)?;
        let uploads = UploadLog::create(origin).map_err(|error| {
            Failure::new(
                ErrorCode::System,
                format!("cannot write the records of the job: {error}"),
            )
        })?;
        self.uploads.insert(origin.listed_at, uploads);

        for layer in &listing.layers {
            self.add_layer(layer, origin.listed_at)?;
        }
        Ok(())
    }

    /// Forgets the views that no chunk has any more, given the times of the others.
    pub fn keep_workspaces(&mut self, is_kept: impl Fn(WallTime) -> bool) {
        self.uploads.retain(|listed_at, _| is_kept(*listed_at));
    }

    /// The files that are known so far.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        self.signatures.keys().map(PathBuf::as_path)
    }

    /// True if chunks can see this real path.
    pub fn is_in_workspace(&self, path: &Path) -> bool {
        let mut roots = self.record.roots.iter();
        roots.any(|root| path.starts_with(root.as_path()))
            || self.is_copy && self.stored.contains(path)
    }

    /// True if the job runs in a copy that does not have this entry.
    pub fn is_left_out(&self, path: &Path, sending: Sending) -> bool {
        self.is_copy && !(sending == Sending::Allowed && self.is_in_workspace(path))
    }

    /// Returns all changes that were made before this call.
    pub fn changes(&mut self) -> Result<FoundChanges, Failure> {
        let mut uploaded = Vec::new();
        for (listed_at, log) in &mut self.uploads {
            while let Some(bytes) = log
                .next()
                .map_err(|error| Failure::io(Path::new("answers"), &error))?
            {
                uploaded.extend(Tree::decode_layer(bytes).map(|layer| (layer, *listed_at)));
            }
        }
        for (layer, listed_at) in uploaded {
            self.add_layer(&layer, listed_at)?;
        }

        for (path, flags) in self.read_events() {
            if self.is_described(&path) && (flags.intersects(CHANGES) || self.differs(&path)) {
                self.note_change(path)?;
            }
        }
        Ok(std::mem::take(&mut self.found))
    }

    /// Decides about entries that have changed.
    pub fn classify<'a>(
        &self,
        paths: impl Iterator<Item = &'a Path>,
    ) -> Result<Vec<Sending>, Failure> {
        let policy = UploadPolicy::new(&self.rules, &self.record.grants);
        let mut scan = Scan::new(&policy)?;
        Ok(paths
            .map(|path| self.classify_one(&mut scan, path))
            .collect())
    }

    fn classify_one(&self, scan: &mut Scan<'_>, path: &Path) -> Sending {
        let nearest = scan.nearest(path);
        let entry = &scan[nearest];
        let is_secret = entry.is_own_secret() || git::is_configuration(path);
        if entry.is_hidden || is_secret || entry.verdict.rule == Rule::Shared {
            return Sending::Hidden;
        }

        // Other programs change their settings all the time.
        let home = self.record.grants.home.as_ref();
        let in_home = home.and_then(|home| path.strip_prefix(home.as_path()).ok());
        let is_setting = in_home.is_some_and(|it| it.as_os_str().as_bytes().starts_with(b"."));
        // The name is part of a listing.
        let is_unlisted = entry.verdict.rule == Rule::Ask
            && (entry.needs_consent_to_list() || scan[entry.parent].needs_consent_to_list());
        if !entry.needs_consent() && !is_unlisted {
            Sending::Allowed
        } else if is_setting || self.unsent.contains(path) {
            Sending::AskedLater
        } else {
            Sending::NeedsWorkspace
        }
    }

    fn add_layer(&mut self, layer: &Tree<Vec<u8>>, listed_at: WallTime) -> Result<(), Failure> {
        let mut open = vec![(PathBuf::from("/"), &layer.entries()[0])];
        while let Some((directory, entry)) = open.pop() {
            let mut children = Vec::from_iter(&layer.entries()[layer.children(entry)]);
            children.retain(|child| !is_unused(layer, child));

            let is_listed =
                entry.state() == EntryState::Present && self.is_in_workspace(&directory);
            let has_files = children.iter().any(|it| it.kind() != EntryKind::Directory);
            if is_listed || has_files {
                self.watch(&directory)?;
            }

            for child in children
                .into_iter()
                .filter(|it| it.state() != EntryState::Hidden)
            {
                let path = directory.join(as_path(layer.name(child)));
                if self.compare(&path, child) {
                    self.note_change(path)?;
                } else if child.kind() == EntryKind::Directory && !is_skipped(&path) {
                    open.push((path, child));
                }
            }

            if !is_listed {
                continue;
            }
            self.listed.insert(directory.clone());
            for found in fs::read_dir(&directory).into_iter().flatten().flatten() {
                let is_new = layer.find(entry, found.file_name().as_bytes()).is_none()
                    && !self.signatures.contains_key(&found.path())
                    && found
                        .metadata()
                        .is_ok_and(|it| changed_at(&it) >= listed_at);
                if is_new {
                    self.note_change(found.path())?;
                }
            }
        }
        Ok(())
    }

    /// True if chunks know whether a path exists. Any other path is current when it is looked up.
    fn is_described(&self, path: &Path) -> bool {
        path.parent().is_some_and(|it| self.listed.contains(it))
            || self.is_known(path)
            || self.absent.contains(path)
    }

    fn is_known(&self, path: &Path) -> bool {
        self.signatures.contains_key(path) || self.subdirectories.contains(path)
    }

    /// Remembers an entry of a layer. Returns true if it has changed without our notice.
    fn compare(&mut self, path: &Path, entry: &Entry) -> bool {
        if entry.state() == EntryState::Absent {
            self.absent.insert(path.to_owned());
            return !self.is_known(path) && path.symlink_metadata().is_ok();
        }
        if entry.kind() == EntryKind::Directory {
            self.subdirectories.insert(path.to_owned());
            return !path.is_dir();
        }

        if entry.state() == EntryState::Present {
            self.unsent.remove(path);
            self.stored.insert(path.to_owned());
        } else if !self.stored.contains(path) {
            self.unsent.insert(path.to_owned());
        }
        if self.signatures.contains_key(path) {
            return false;
        }

        let Ok(metadata) = path.symlink_metadata() else {
            return true;
        };
        let signature = FileSignature::of(&metadata);
        self.signatures.insert(path.to_owned(), signature);
        let is_described = matches!(entry.state(), EntryState::Present | EntryState::Pending);
        is_described && entry.kind() == EntryKind::File && !signature.belongs_to(entry)
    }

    fn watch(&mut self, directory: &Path) -> Result<(), Failure> {
        let events = (CHANGES | HINTS | ReadFlags::OPEN).bits();
        let flags =
            WatchFlags::from_bits_retain(events) | WatchFlags::ONLYDIR | WatchFlags::DONT_FOLLOW;
        match inotify::add_watch(&self.inotify, directory, flags) {
            Ok(number) => drop(self.directories.insert(number, directory.to_owned())),
            Err(errno @ (Errno::NOSPC | Errno::NOMEM)) => {
                return Err(limit_reached(errno, "max_user_watches"));
            }
            // It is gone, or cannot be read.
            Err(_) => {}
        }
        Ok(())
    }

    fn read_events(&mut self) -> BTreeMap<PathBuf, ReadFlags> {
        let mut events = BTreeMap::new();
        let mut buffer = [MaybeUninit::uninit(); 8_192];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);

        while let Ok(event) = reader.next() {
            let flags = event.events();
            self.found.is_incomplete |= flags.contains(ReadFlags::QUEUE_OVERFLOW);
            self.found.has_opened |= flags == ReadFlags::OPEN;
            if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            }

            let place = self.directories.get(&event.wd()).zip(event.file_name());
            if let Some((directory, name)) = place.filter(|_| flags.intersects(CHANGES | HINTS)) {
                let path = directory.join(OsStr::from_bytes(name.to_bytes()));
                *events.entry(path).or_insert(flags) |= flags;
            }
        }
        events
    }

    /// True for a file that is not as it was last seen.
    fn differs(&self, path: &Path) -> bool {
        let metadata = path.symlink_metadata().ok().filter(|it| !it.is_dir());
        metadata.is_some_and(|it| self.signatures.get(path) != Some(&FileSignature::of(&it)))
    }

    /// Notes that an entry has changed, and so all below it.
    fn note_change(&mut self, top: PathBuf) -> Result<(), Failure> {
        if !self.is_in_workspace(&top) {
            return Ok(());
        }

        // A directory may have been replaced.
        let is_below = |path: &&PathBuf| path.starts_with(&top);
        let files = self.signatures.range(top.clone()..).map(|(path, _)| path);
        let directories = self.subdirectories.range(top.clone()..);
        let below = files
            .take_while(is_below)
            .chain(directories.take_while(is_below));
        let mut open: Vec<PathBuf> = below.chain([&top]).cloned().collect();

        let mut seen = BTreeSet::new();
        while let Some(path) = open.pop() {
            if path.ends_with("__pycache__") || !seen.insert(path.clone()) {
                continue;
            }
            self.subdirectories.remove(&path);
            match path.symlink_metadata() {
                Ok(metadata) if metadata.is_dir() && seen.len() > NEW_ENTRIES_MAX => {
                    self.found.is_incomplete = true;
                }
                Ok(metadata) if metadata.is_dir() => {
                    self.watch(&path)?;
                    let children = fs::read_dir(&path).into_iter().flatten().flatten();
                    open.extend(children.map(|child| child.path()));
                    self.listed.insert(path.clone());
                    self.subdirectories.insert(path);
                }
                Ok(metadata) => drop(self.signatures.insert(path, FileSignature::of(&metadata))),
                Err(_) => {
                    self.signatures.remove(&path);
                    self.absent.insert(path);
                }
            }
        }
        self.found.paths.append(&mut seen);
        Ok(())
    }
}

/// True for an entry that is in a layer although no program has asked for it: a root of which only
/// the name is known, and which may be a dead mount, or the absent mark of an environment.
fn is_unused(layer: &Tree<Vec<u8>>, entry: &Entry) -> bool {
    let is_bare_root = entry.kind() == EntryKind::Directory
        && entry.state() == EntryState::Pending
        && entry.length() == 0
        && entry.modified() == EntryTime::default();
    let mut marks = ENVIRONMENT_MARKS.iter().map(|mark| mark.as_bytes());
    is_bare_root || entry.state() == EntryState::Absent && marks.any(|it| it == layer.name(entry))
}

fn is_skipped(directory: &Path) -> bool {
    directory.ends_with("__pycache__") || is_environment(directory)
}

fn changed_at(metadata: &Metadata) -> WallTime {
    WallTime((metadata.ctime() * 1_000_000 + metadata.ctime_nsec() / 1_000).max(0) as u64)
}

fn limit_reached(errno: Errno, setting: &str) -> Failure {
    let message = format!(
        "cannot watch your files for changes: {}",
        io::Error::from(errno)
    );
    Failure::new(ErrorCode::System, message).hint(format!(
        "Close other programs that watch files, or raise fs.inotify.{setting}"
    ))
}
