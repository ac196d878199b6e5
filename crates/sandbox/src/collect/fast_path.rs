//! A fast path for short programs that only add a few small files to their slot.
//!
//! Starting a packer process and mounting a new overlay take longer than such a program. If the
//! program has changed nothing else, the slot process therefore packs these files itself and
//! deletes them through the overlay, which the next chunk reuses. This is safe because all
//! processes of the run have exited, and the slot contains no links or special files that could
//! redirect or block the slot process.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, futimens,
    openat2, statat, unlinkat,
};
use rustix::io::Errno;

use crate::linux::directory_state::other_attributes;
use crate::linux::path::open_path;
use crate::protocol::paths::{SLOT, SLOT_DIRECTORIES};

/// Maximum number of files and directories in a slot, including the ones that every slot has.
const ENTRIES_MAX: usize = 64;
/// Maximum total size of the files, in bytes.
const SIZE_MAX: u64 = 64 * 1024;
/// Maximum size of a directory, in bytes. A directory does not shrink when its entries are deleted.
const DIRECTORY_SIZE_MAX: u64 = 16 * 1024;

/// The differences between a slot and a clean slot. All paths are relative to `/zg`.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    /// Each directory comes before its entries.
    added: Vec<(PathBuf, FileType)>,
    /// The input directories that were written to, with their original timestamps.
    touched: Vec<(PathBuf, Timestamps)>,
}

impl Additions {
    /// Returns `None` unless the run has only added a few small files and directories. `slot` is
    /// the overlay's writable layer, and `inputs` its lower layer.
    pub(crate) fn find(slot: &OwnedFd, inputs: Option<&OwnedFd>) -> Option<Self> {
        let mut search = Search {
            slot,
            inputs,
            additions: Self::default(),
            entries_left: ENTRIES_MAX,
            bytes_left: SIZE_MAX,
        };
        search.visit_entries(Path::new(""), false)?;
        Some(search.additions)
    }

    /// True if something was added below `directory`, but not below `except`.
    pub(crate) fn has_below(&self, directory: &Path, except: Option<&Path>) -> bool {
        let mut paths = self.added.iter().map(|(path, _)| path);
        paths.any(|path| {
            path.starts_with(directory) && !except.is_some_and(|it| path.starts_with(it))
        })
    }

    /// Deletes the additions through the overlay mount, so that the overlay stays consistent.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let seen = open_path(Path::new(SLOT))?;

        for (path, kind) in self.added.iter().rev() {
            let parent = open_directory(&seen, path.parent().expect("it is not empty"))?;
            let name = path.file_name().expect("it is not empty");
            let flags = if kind.is_dir() {
                AtFlags::REMOVEDIR
            } else {
                AtFlags::empty()
            };
            unlinkat(parent, name, flags)?;
        }

        for (path, times) in &self.touched {
            futimens(open_directory(&seen, path)?, times)?;
        }
        Ok(())
    }
}

/// A scan of a slot for additions. Its methods return `None` as soon as they find anything but a
/// small addition.
struct Search<'a> {
    slot: &'a OwnedFd,
    inputs: Option<&'a OwnedFd>,
    additions: Additions,
    entries_left: usize,
    bytes_left: u64,
}

impl Search<'_> {
    /// `is_new` is true if the run created this directory.
    fn visit_entries(&mut self, path: &Path, is_new: bool) -> Option<()> {
        let directory = open_directory(self.slot, path).ok()?;
        // An extended attribute also marks a directory that was deleted and recreated.
        if !is_new && !other_attributes(&directory).ok()?.is_empty() {
            return None;
        }

        let mut entries = Dir::new(directory).ok()?;
        while let Some(entry) = entries.read() {
            let entry = entry.ok()?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }

            let found = statat(entries.fd().ok()?, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            self.visit(path.join(name), &found, is_new)?;
        }
        Some(())
    }

    fn visit(&mut self, path: PathBuf, found: &Stat, is_in_new: bool) -> Option<()> {
        self.entries_left = self.entries_left.checked_sub(1)?;

        // Unreadable files are left to the packer, which changes their modes to read them.
        let kind = FileType::from_raw_mode(found.st_mode);
        let has_mode = |bits| found.st_mode & bits == bits;
        let size = found.st_size.unsigned_abs();
        if kind.is_file() && has_mode(0o400) {
            self.bytes_left = self.bytes_left.checked_sub(size)?;
        } else if !kind.is_dir() || !has_mode(0o700) || size > DIRECTORY_SIZE_MAX {
            return None;
        }

        // The worker checks the owner and mode of these directories.
        if SLOT_DIRECTORIES.iter().any(|name| path == Path::new(name)) {
            return self.visit_entries(&path, false);
        }

        let input = match self.inputs.filter(|_| !is_in_new) {
            Some(inputs) => statat(inputs, &path, AtFlags::SYMLINK_NOFOLLOW),
            None => Err(Errno::NOENT),
        };
        match input {
            Ok(input) => self.visit_input(path, found, &input),
            Err(Errno::NOENT) => {
                self.additions.added.push((path.clone(), kind));
                if kind.is_dir() {
                    self.visit_entries(&path, true)?;
                }
                Some(())
            }
            Err(_) => None,
        }
    }

    /// The overlay copies a directory of the inputs when something is written below it.
    fn visit_input(&mut self, path: PathBuf, found: &Stat, input: &Stat) -> Option<()> {
        let describe = |it: &Stat| (it.st_mode, it.st_uid, it.st_gid);
        let is_directory = FileType::from_raw_mode(found.st_mode).is_dir();
        if !is_directory || describe(found) != describe(input) {
            return None;
        }

        let count_before = self.additions.added.len();
        self.visit_entries(&path, false)?;

        let mut below = self.additions.added[count_before..].iter();
        let has_additions = below.any(|(added, _)| added.parent() == Some(&path));
        let times = times_of(input);
        if has_additions || times_of(found).last_modification != times.last_modification {
            self.additions.touched.push((path, times));
        }
        Some(())
    }
}

fn times_of(status: &Stat) -> Timestamps {
    let time = |tv_sec, nanoseconds: u64| Timespec {
        tv_sec,
        tv_nsec: nanoseconds.cast_signed(),
    };
    Timestamps {
        last_access: time(status.st_atime, status.st_atime_nsec),
        last_modification: time(status.st_mtime, status.st_mtime_nsec),
    }
}

fn open_directory(base: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    openat2(
        base,
        Path::new(".").join(path),
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV,
    )
}
