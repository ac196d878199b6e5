//! The index of a project's last scan: the stamp and the names of each directory, and the verdicts for
//! its files.
//!
//! With it, an unchanged file costs one `stat`. The names are reused while their directory has the same
//! stamp. The verdicts also need the same *context*: the hash of the program, the upload policy and the
//! directory's scope. The verdict for a directory depends on what is in it, and is never reused.

mod fingerprint;

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::thread::{self, JoinHandle};

use content::Stamp;
use node::file_systems::MountTable;
use parking_lot::Mutex;
use wire::path::as_path;
use wire::{Hash, Record, WallTime};

use super::listing::{Listing, Names, NetworkMounts};
use super::parallel;
use super::policy::{UploadPolicy, Verdict};
use super::rules::Rule;
use crate::tree::{CacheFile, FileStamp, is_settled};
pub(crate) use fingerprint::Fingerprint;

/// Minimum number of directories for which a thread is worthwhile.
pub(super) const DIRECTORIES_PER_THREAD_MIN: usize = 4;
/// The code of an entry that is not a file. It has no valid rule.
const NO_VERDICT: u8 = 0xff;

/// The `Default` index knows nothing, and is never saved.
#[derive(Default)]
pub(crate) struct ScanIndex {
    file: CacheFile,
    /// A time before any directory was read.
    pub begun_at: WallTime,
    directories: Vec<IndexedDirectory>,
    /// The position of each path in `directories`.
    positions: HashMap<Vec<u8>, usize>,
    /// The listings that were read ahead, by the same positions.
    listings: Mutex<Vec<Option<Listing>>>,
    next: Mutex<NextIndex>,
}

/// The directories of the current scan.
#[derive(Default)]
struct NextIndex {
    /// Positions in `ScanIndex::directories`.
    unchanged: BTreeSet<usize>,
    changed: Vec<IndexedDirectory>,
}

#[derive(bilrost::Message)]
struct SavedIndex {
    #[bilrost(1)]
    directories: Vec<IndexedDirectory>,
}

#[derive(Clone, PartialEq, bilrost::Message)]
struct IndexedDirectory {
    #[bilrost(tag(1), encoding(plainbytes))]
    path: Vec<u8>,
    #[bilrost(2)]
    stamp: Stamp,
    #[bilrost(3)]
    names: Names,
    #[bilrost(4)]
    context: Hash,
    /// The code of the verdict for each name.
    #[bilrost(tag(5), encoding(plainbytes))]
    verdicts: Vec<u8>,
}

/// An index whose directories a thread reads, while the caller waits for the cluster.
#[derive(Default)]
pub(crate) struct IndexAhead(Cell<Option<JoinHandle<ScanIndex>>>);

impl IndexAhead {
    pub(crate) fn start(project_dir: &Path) -> Self {
        let project_dir = project_dir.to_owned();
        let thread =
            thread::Builder::new().spawn(move || ScanIndex::load(&project_dir).read_ahead());
        Self(Cell::new(thread.ok()))
    }

    /// Returns the index of a project, which has listings only the first time.
    pub(crate) fn take(&self, project_dir: &Path) -> ScanIndex {
        let ahead = self.0.take().and_then(|thread| thread.join().ok());
        ahead.unwrap_or_else(|| ScanIndex::load(project_dir))
    }
}

impl ScanIndex {
    fn load(project_dir: &Path) -> Self {
        let file = CacheFile::new("scan", project_dir.as_os_str().as_bytes());
        Self::open(file, node::Clock::new().wall())
    }

    pub(super) fn open(file: CacheFile, now: WallTime) -> Self {
        let saved = file
            .read()
            .and_then(|bytes| SavedIndex::from_record(&bytes).ok());
        let directories = saved.map_or_default(|saved| saved.directories);

        let paths = directories.iter().map(|directory| directory.path.clone());
        Self {
            file,
            begun_at: now,
            positions: paths.zip(0..).collect(),
            directories,
            ..Self::default()
        }
    }

    pub(super) fn read_ahead(self) -> Self {
        let mounts = NetworkMounts::of(&MountTable::read());
        *self.listings.lock() =
            parallel::map(&self.directories, DIRECTORIES_PER_THREAD_MIN, |known| {
                let path = as_path(&known.path);
                let names = |stamp: &Stamp| (known.stamp == *stamp).then_some(&known.names);
                (!mounts.covers(path)).then(|| Listing::read(path, &mounts, names))?
            });
        self
    }

    /// The part of the context that all directories share. `None` if this index is never saved.
    pub(super) fn context_of(&self, policy: &UploadPolicy) -> Option<Hash> {
        self.file.0.as_ref()?;
        let program = FileStamp::of_file(&Path::new("/proc/self/exe").metadata().ok()?);
        Some(hash_of(&(program, policy)))
    }

    fn position(&self, path: &OsStr) -> Option<usize> {
        self.positions.get(path.as_bytes()).copied()
    }

    /// The position of a directory, if it has had this stamp.
    fn unchanged(&self, path: &Path, stamp: &Stamp) -> Option<usize> {
        self.position(path.as_os_str())
            .filter(|at| self.directories[*at].stamp == *stamp)
    }

    /// The names in a directory that has this stamp, if they are known.
    pub(super) fn names(&self, path: &Path, stamp: &Stamp) -> Option<&Names> {
        Some(&self.directories[self.unchanged(path, stamp)?].names)
    }

    /// Lists a directory, whose stamp its parent's listing has shown.
    pub(super) fn list(
        &self,
        path: &Path,
        stamp: &Stamp,
        mounts: &NetworkMounts,
    ) -> Option<Listing> {
        let position = self.position(path.as_os_str());
        let ahead = position.and_then(|at| self.listings.lock().get_mut(at)?.take());

        let ahead = ahead.filter(|listing| listing.stamp == *stamp);
        ahead.or_else(|| Listing::read(path, mounts, |stamp| self.names(path, stamp)))
    }

    /// The codes of the verdicts for the names of a listing, if they still hold.
    pub(super) fn verdicts(&self, path: &Path, listing: &Listing, context: Hash) -> Option<&[u8]> {
        let position = self.unchanged(path, &listing.stamp);
        let position = position.filter(|at| self.directories[*at].context == context)?;

        self.next.lock().unchanged.insert(position);

        Some(&self.directories[position].verdicts)
    }

    /// Adds a directory that had no `verdicts`. Entries that are not files have no verdict.
    pub(super) fn insert(
        &self,
        path: &Path,
        listing: Listing,
        context: Hash,
        verdicts: impl Iterator<Item = Option<Verdict>>,
    ) {
        if listing.is_exact && is_settled(&listing.stamp, self.begun_at) {
            self.next.lock().changed.push(IndexedDirectory {
                path: path.as_os_str().as_bytes().to_vec(),
                stamp: listing.stamp,
                names: listing.names,
                context,
                verdicts: verdicts
                    .map(|verdict| verdict.map_or(NO_VERDICT, encode))
                    .collect(),
            });
        }
    }

    /// Replaces the saved index by that of the current scan.
    pub(crate) fn save(&self) {
        let NextIndex { unchanged, changed } = std::mem::take(&mut *self.next.lock());
        if changed.is_empty() && unchanged.len() == self.directories.len() {
            return;
        }

        let unchanged = unchanged.into_iter().map(|at| self.directories[at].clone());
        let mut directories = Vec::from_iter(changed.into_iter().chain(unchanged));
        directories.sort_by(|first, second| first.path.cmp(&second.path));
        directories.dedup_by(|later, first| later.path == first.path);
        self.file.write(SavedIndex { directories }.to_record());
    }
}

fn encode(verdict: Verdict) -> u8 {
    let Verdict {
        rule,
        is_chosen,
        is_ours,
        is_software,
        is_in_environment,
        is_ignored,
    } = verdict;
    let flags = [
        is_chosen,
        is_ours,
        is_software,
        is_in_environment,
        is_ignored,
    ];
    flags
        .into_iter()
        .fold(rule as u8, |code, flag| code << 1 | u8::from(flag))
}

pub(super) fn decode(code: u8) -> Option<Verdict> {
    Some(Verdict {
        rule: Rule::ALL
            .into_iter()
            .find(|rule| *rule as u8 == code >> 5)?,
        is_chosen: code & 16 != 0,
        is_ours: code & 8 != 0,
        is_software: code & 4 != 0,
        is_in_environment: code & 2 != 0,
        is_ignored: code & 1 != 0,
    })
}

/// The BLAKE3 hash of everything that `std::hash::Hash` visits.
pub(super) fn hash_of(value: &impl std::hash::Hash) -> Hash {
    struct Collector(Vec<u8>);

    impl std::hash::Hasher for Collector {
        fn write(&mut self, bytes: &[u8]) {
            self.0.extend_from_slice(bytes);
        }

        fn finish(&self) -> u64 {
            unreachable!("only the bytes are used")
        }
    }

    let mut collector = Collector(Vec::new());
    value.hash(&mut collector);
    content::hash_bytes(&collector.0)
}

#[cfg(test)]
mod tests;
