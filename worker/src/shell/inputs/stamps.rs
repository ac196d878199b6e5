//! Fingerprints the paths of the worker's machine, so that cached runs can detect changes.
//!
//! These files do not pass through the mount, so their sizes and times stand in for their contents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use wire::job::{as_path, is_of_system};
use wire::{Hash, WallTime};

use super::keys::KeyHasher;
use crate::lock;

/// Maximum number of entries in a directory that is compared. Runs that name a larger directory are
/// not reused.
const ENTRIES_MAX: usize = 100_000;
/// A file up to this size, in bytes, is searched even if the run may never have read it.
pub(super) const SMALL_FILE_SIZE_MAX: u64 = 64 << 10;

/// The files in these directories have no lasting content.
pub(super) const VOLATILE: [&str; 5] = ["/proc", "/sys", "/dev", "/run", "/zg"];

/// A final path component that refers to the names in a directory, without their contents.
const LISTING: &str = "*";

/// The entries of a directory.
type Names = Arc<BTreeSet<Vec<u8>>>;

/// A fingerprint of a file, or of all files below a directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    pub(super) hash: Hash,
    /// The latest `ctime` among the fingerprinted files.
    pub(super) changed_at: WallTime,
    /// True for a small file, which may name further paths.
    pub(super) is_searched: bool,
}

/// Stamps each path once per job. The caller must have the permissions of the job's user.
#[derive(Debug, Default)]
pub(super) struct Stamps {
    /// The stamp of each path; `None` = too large to compare.
    stamps: Mutex<BTreeMap<PathBuf, Option<Stamp>>>,
    listings: Mutex<BTreeMap<PathBuf, Names>>,
}

impl Stamps {
    /// The stamp that `take` returned earlier. This needs no permissions.
    pub(super) fn known(&self, path: &Path) -> Option<Stamp> {
        *lock(&self.stamps).get(path)?
    }

    /// Stamps a path. Returns `None` if the path has too many files to compare.
    pub(super) fn take(&self, path: &Path) -> Option<Stamp> {
        if let Some(known) = lock(&self.stamps).get(path) {
            return *known;
        }

        let stamp = match path.parent().filter(|_| is_listing(path)) {
            Some(directory) => Some(self.stamp_of_listing(directory)),
            None if is_of_system(path) => stamp_of(path, &BTreeSet::new()),
            None => stamp_of(path, &self.companions_of(path)),
        };
        lock(&self.stamps).insert(path.to_owned(), stamp);
        stamp
    }

    /// The files that have the same name as a path or its target, but another extension. Programs
    /// find an index such as `genome.fa.fai`, `genome.dict` or `genome.1.bt2` in that way.
    pub(super) fn companions_of(&self, path: &Path) -> BTreeSet<PathBuf> {
        let target = path.is_symlink().then(|| path.canonicalize().ok());
        let target = target.flatten().filter(|it| !is_of_system(it));

        let mut companions = self.with_same_stem(path);
        companions.extend(target.iter().flat_map(|it| self.with_same_stem(it)));
        companions.retain(|it| it != path && Some(it) != target.as_ref());
        companions
    }

    fn with_same_stem(&self, path: &Path) -> BTreeSet<PathBuf> {
        let Some(directory) = path.parent() else {
            return BTreeSet::new();
        };

        // A directory such as `tool-1.2` has no extension.
        let stem = if path.is_file() {
            path.file_stem()
        } else {
            path.file_name()
        };
        let Some(stem) = stem else {
            return BTreeSet::new();
        };

        let prefix = [stem.as_bytes(), b"."].concat();
        self.names_in(directory)
            .range(prefix.clone()..)
            .take_while(|name| name.starts_with(&prefix))
            .map(|name| directory.join(as_path(name)))
            .collect()
    }

    /// The names are listed before the job's first run starts, so they cannot include later
    /// changes.
    fn stamp_of_listing(&self, directory: &Path) -> Stamp {
        let mut key = KeyHasher::default();
        for name in self.names_in(directory).iter() {
            key.add("name", &[name]);
        }

        Stamp {
            hash: key.finish(),
            changed_at: WallTime(0),
            is_searched: false,
        }
    }

    pub(super) fn names_in(&self, directory: &Path) -> Names {
        if let Some(known) = lock(&self.listings).get(directory) {
            return known.clone();
        }

        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let names = Names::new(entries.map(|it| it.file_name().into_vec()).collect());
        lock(&self.listings).insert(directory.to_owned(), names.clone());
        names
    }
}

pub(super) fn listing_of(directory: &Path) -> PathBuf {
    directory.join(LISTING)
}

pub(super) fn is_listing(path: &Path) -> bool {
    path.ends_with(LISTING)
}

pub(super) fn is_executable(file: &fs::Metadata) -> bool {
    file.mode() & 0o111 != 0
}

/// Hashes the real path, size, time and executable bit of a file, or of all files below a
/// directory. Only the names of its `companions` are hashed, so that a new companion counts as a
/// change.
fn stamp_of(top: &Path, companions: &BTreeSet<PathBuf>) -> Option<Stamp> {
    let mut key = KeyHasher::default();
    for companion in companions {
        key.add("companion", &[companion.as_os_str().as_bytes()]);
    }

    let mut changed_at = WallTime(0);
    let is_small = top
        .metadata()
        .is_ok_and(|it| it.is_file() && it.len() <= SMALL_FILE_SIZE_MAX);
    let mut visited = BTreeSet::new();
    let mut open = vec![top.to_owned()];

    for _ in 0..ENTRIES_MAX {
        let Some(path) = open.pop() else {
            return Some(Stamp {
                hash: key.finish(),
                changed_at,
                is_searched: is_small && !is_of_system(top),
            });
        };
        key.add("path", &[path.as_os_str().as_bytes()]);

        let real = path.canonicalize().unwrap_or_default();
        let is_volatile = VOLATILE.iter().any(|it| real.starts_with(it));
        let Some(Ok(found)) = Some(&real).filter(|_| !is_volatile).map(fs::metadata) else {
            continue;
        };

        let ctime_us = found.ctime().saturating_mul(1_000_000) + found.ctime_nsec() / 1_000;
        changed_at = changed_at.max(WallTime(ctime_us.max(0) as u64));

        if found.is_file() {
            let stamp = format!("{} {}.{}", found.len(), found.mtime(), found.mtime_nsec());
            key.add("file", &[real.as_os_str().as_bytes(), stamp.as_bytes()]);
            key.add("executable", &[&[is_executable(&found).into()]]);
        } else if found.is_dir() && visited.insert((found.dev(), found.ino())) {
            // An empty directory differs from a missing one.
            key.add("directory", &[]);
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            open.extend(entries.map(|it| it.path()).collect::<BTreeSet<_>>());
        }
    }
    None
}
