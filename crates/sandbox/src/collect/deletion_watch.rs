//! Records which files of earlier attempts a run has had a copy of, and has deleted.
//!
//! The next attempt gets the newest version of each name. A deleted file must not come back from an
//! earlier attempt: SQLite would replay the old journal onto the newer database. The files that a
//! run leaves cannot tell that from a file that it has never copied, so inotify has to.
//!
//! The record is a file beside the slot's `zg`, so that it outlives the worker. It has one path
//! below `zg` for each deletion, each followed by a NUL byte. Where inotify fails, all earlier
//! files count as deleted: losing one costs time, whereas one that comes back may give a wrong
//! result. A file that is created and deleted in a new directory before that has its watch is
//! missed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use wire::path::as_path;

use crate::linux::path::{descriptor_path, open_path};
use crate::protocol::paths::DELETIONS;
use crate::protocol::start::StartProgram;
use crate::rootfs::Sandbox;

/// A program could produce events faster than they are read. The kernel's queue holds half as many.
const EVENTS_PER_TURN_MAX: usize = 32_768;

/// Watches the directories in which one run may have copies of earlier files.
pub(crate) struct DeletionWatch {
    /// `None` if the machine allows no further instance.
    inotify: Option<OwnedFd>,
    /// The slot's `zg`. With an overlay, it has only what the run has written.
    zg: OwnedFd,
    /// The paths at which copies would be, if they have not been recorded yet.
    copies: BTreeSet<PathBuf>,
    /// The directories above them.
    directories: BTreeSet<PathBuf>,
    watched: BTreeMap<i32, PathBuf>,
    /// The cookie of the last rename in a watched directory.
    last_rename: Option<u32>,
    record: File,
}

impl DeletionWatch {
    /// Returns `None` if the run gets no files of earlier attempts.
    pub(crate) fn begin(sandbox: &Sandbox, start: &StartProgram) -> io::Result<Option<Self>> {
        let Some(previous) = &start.previous else {
            return Ok(None);
        };

        let names = names_below(&sandbox.on_host(as_path(previous.to_bytes())))?;
        let work = as_path(start.work_place.to_bytes());
        let mut copies = BTreeSet::new();
        for area in [Path::new("out"), work] {
            copies.extend(names.iter().map(|name| area.join(name)));
        }
        let above = copies.iter().flat_map(|copy| copy.ancestors().skip(1));
        let directories = above.map(Path::to_owned).collect();

        let mut watch = Self {
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok(),
            zg: open_path(&sandbox.slot_path("zg"))?,
            copies,
            directories,
            watched: BTreeMap::new(),
            last_rename: None,
            record: File::create(sandbox.slot_path(DELETIONS))?,
        };
        watch.add_tree(Path::new(""));
        Ok(Some(watch))
    }

    /// Is readable when `take_events` has work.
    pub(crate) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.inotify.as_ref().map(AsFd::as_fd)
    }

    pub(crate) fn take_events(&mut self) {
        let Some(inotify) = &self.inotify else { return };

        let mut events = Vec::new();
        let mut buffer = [MaybeUninit::uninit(); 16_384];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        while let Ok(event) = reader.next() {
            let directory = self.watched.get(&event.wd());
            let path = directory.zip(event.file_name());
            let path = path.map(|(directory, name)| directory.join(as_path(name.to_bytes())));
            events.push((event.events(), event.cookie(), path));

            if EVENTS_PER_TURN_MAX <= events.len() && reader.is_buffer_empty() {
                break;
            }
        }

        for (flags, cookie, path) in events {
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.record_all_below(Path::new(""));
            } else if let Some(path) = path {
                self.on_event(flags, cookie, &path);
            }
        }
    }

    fn on_event(&mut self, flags: ReadFlags, cookie: u32, path: &Path) {
        if flags.contains(ReadFlags::MOVED_FROM) {
            self.last_rename = Some(cookie);
        }

        // An overlay moves the directories that it copies up into place, and likewise the whiteouts
        // with which it deletes inputs.
        let is_copied_up = flags.contains(ReadFlags::MOVED_TO | ReadFlags::ISDIR)
            && self.last_rename != Some(cookie);
        if flags.contains(ReadFlags::CREATE) || is_copied_up {
            self.add_tree(path);
        } else {
            self.record_all_below(path);
        }
    }

    /// Watches a directory and those below it, as far as they lead to copies.
    fn add_tree(&mut self, top: &Path) {
        for directory in below(&self.directories, top) {
            match self.add_watch(&directory) {
                Ok(watch) => drop(self.watched.insert(watch, directory)),
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                Err(_) => self.record_all_below(&directory),
            }
        }
    }

    fn add_watch(&self, directory: &Path) -> Result<i32, Errno> {
        // The program chooses the links in there.
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let path = Path::new(".").join(directory);
        let opened = openat2(&self.zg, path, flags, Mode::empty(), resolve)?;

        let inotify = self.inotify.as_ref().ok_or(Errno::MFILE)?;
        let changes = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        inotify::add_watch(inotify, descriptor_path(&opened), changes)
    }

    fn record_all_below(&mut self, top: &Path) {
        for path in below(&self.copies, top) {
            let entry = [path.as_os_str().as_bytes(), b"\0"].concat();
            if let Err(error) = self.record.write_all(&entry) {
                eprintln!("zg-worker slot: cannot record a deleted file: {error}");
            }
            self.copies.remove(&path);
        }
    }
}

/// The paths in a record.
pub(crate) fn read_deletions(mut record: &File) -> io::Result<Vec<PathBuf>> {
    let mut bytes = Vec::new();
    record.read_to_end(&mut bytes)?;

    let entries = bytes.split_inclusive(|byte| *byte == 0);
    let paths = entries.filter_map(|entry| entry.strip_suffix(b"\0"));
    Ok(paths.map(|path| as_path(path).to_owned()).collect())
}

/// The path `top` and those inside it, parents first.
fn below(paths: &BTreeSet<PathBuf>, top: &Path) -> Vec<PathBuf> {
    let from_top = paths.range(top.to_owned()..);
    let inside = from_top.take_while(|path| path.starts_with(top));
    inside.cloned().collect()
}

/// The relative paths of everything in a directory tree.
fn names_below(top: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(top.join(&directory))? {
            let entry = entry?;
            let name = directory.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                directories.push(name.clone());
            }
            names.push(name);
        }
    }
    Ok(names)
}
