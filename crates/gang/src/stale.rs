//! Notices that a member opens its old copy of a file which another member has changed.
//!
//! Members share no files, so `make && mpirun` would run the old program on all but one, and succeed.
//! The agents tell each other which files of the project have changed, and watch their own copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use wire::Instant;
use wire::job::as_path;

/// The time that a program has to change a file after opening it. Then the copy is its own.
const CHANGE_WAIT: Duration = Duration::from_secs(5);
/// Directories whose readers notice by themselves that a file is old.
const CACHES: [&str; 2] = [".git", "__pycache__"];

/// Paths in the project's folder, each with the rank of a member that has changed the file.
pub(crate) type ChangedFiles = BTreeMap<Vec<u8>, u32>;

/// The paths at which an agent finds the project's folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FolderPaths {
    /// As programs see it.
    pub current: Vec<u8>,
    /// As it was submitted.
    pub original: Vec<u8>,
    /// With at least the files that programs have written. It can be walked without fetching any.
    pub written: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StaleError {
    #[error(
        "has opened the old '{}', which member {writer} has changed. Members share written files \
         only with --cwd. Without it, change the file before the job, or on every member",
        path.display()
    )]
    Opened { path: PathBuf, writer: u32 },
    #[error("cannot watch the files that other members have changed: {0}")]
    Watch(#[from] io::Error),
}

pub(crate) struct StaleFiles {
    folder: FolderPaths,
    rank: u32,
    /// The `ctime` of a file from the start of the member.
    started_at: (i64, i64),
    clock: node::Clock,

    known: ChangedFiles,
    /// Created with the first watch, because a user may have only few.
    inotify: Option<OwnedFd>,
    watches: BTreeMap<i32, Vec<u8>>,
    opened: BTreeMap<Vec<u8>, Instant>,
}

impl StaleFiles {
    /// `new_file` was written just now.
    pub fn new(folder: FolderPaths, rank: usize, new_file: &Metadata) -> Self {
        Self {
            folder,
            rank: rank as u32,
            started_at: changed_at(new_file),
            clock: node::Clock::new(),
            known: ChangedFiles::new(),
            inotify: None,
            watches: BTreeMap::new(),
            opened: BTreeMap::new(),
        }
    }

    /// All changes that this member has made, or has been told of.
    pub fn changes(&mut self) -> ChangedFiles {
        for name in self.own_changes() {
            self.known.entry(name).or_insert(self.rank);
        }
        self.known.clone()
    }

    /// Watches the files that others have changed.
    pub fn learn(&mut self, files: ChangedFiles) -> io::Result<()> {
        for (name, writer) in files {
            if !self.known.contains_key(&name) {
                self.watch(&name)?;
                self.known.insert(name, writer);
            }
        }
        Ok(())
    }

    /// Fails if a watched file was opened. With `is_last`, no program gets time to change it.
    pub fn check(&mut self, is_last: bool) -> Result<(), StaleError> {
        self.read_events()?;

        let now = self.clock.now();
        for (name, opened_at) in std::mem::take(&mut self.opened) {
            let path = as_path(&name).to_owned();
            let current = as_path(&self.folder.current).join(&path).symlink_metadata();
            if current.is_ok_and(|file| self.is_changed(&path, &file)) {
                continue;
            }

            if is_last || opened_at + CHANGE_WAIT <= now {
                let writer = self.known[&name];
                return Err(StaleError::Opened { path, writer });
            }
            self.opened.insert(name, opened_at);
        }
        Ok(())
    }

    /// Programs may remove any file during the walk, so errors are skipped.
    fn own_changes(&self) -> BTreeSet<Vec<u8>> {
        let mut changes = BTreeSet::new();
        let mut directories = vec![PathBuf::new()];

        while let Some(directory) = directories.pop() {
            let entries = fs::read_dir(as_path(&self.folder.written).join(&directory));
            for entry in entries.into_iter().flatten().flatten() {
                let path = directory.join(entry.file_name());
                let Ok(file) = entry.metadata() else { continue };

                if file.is_dir() {
                    let is_cache = CACHES.iter().any(|name| path.ends_with(name));
                    if !is_cache && self.original(&path).is_some_and(|it| it.is_dir()) {
                        directories.push(path);
                    }
                } else if self.is_changed(&path, &file) {
                    changes.insert(path.into_os_string().into_vec());
                }
            }
        }
        changes
    }

    /// True if `file` has replaced a file of the project. An overlay marks a deleted one so too.
    fn is_changed(&self, path: &Path, file: &Metadata) -> bool {
        let version = |file: &Metadata| (file.len(), file.mtime(), file.mtime_nsec());
        self.started_at <= changed_at(file)
            && self
                .original(path)
                .is_some_and(|old| old.is_file() && version(&old) != version(file))
    }

    fn original(&self, path: &Path) -> Option<Metadata> {
        fs::symlink_metadata(as_path(&self.folder.original).join(path)).ok()
    }

    fn watch(&mut self, name: &[u8]) -> io::Result<()> {
        let inotify = match &mut self.inotify {
            Some(inotify) => inotify,
            none => none.insert(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?),
        };

        let path = as_path(&self.folder.current).join(as_path(name));
        let flags = WatchFlags::OPEN | WatchFlags::ONESHOT | WatchFlags::DONT_FOLLOW;
        match inotify::add_watch(inotify, path, flags) {
            Ok(watch) => _ = self.watches.insert(watch, name.to_vec()),
            // No program can open it either.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn read_events(&mut self) -> io::Result<()> {
        let Some(inotify) = &self.inotify else {
            return Ok(());
        };

        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        loop {
            let event = match reader.next() {
                Err(Errno::AGAIN) => return Ok(()),
                event => event?,
            };
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                return Err(io::Error::other("too many of them were opened"));
            }

            let name = self.watches.remove(&event.wd());
            if let Some(name) = name.filter(|_| event.events().contains(ReadFlags::OPEN)) {
                self.opened.insert(name, self.clock.now());
            }
        }
    }
}

fn changed_at(file: &Metadata) -> (i64, i64) {
    (file.ctime(), file.ctime_nsec())
}
