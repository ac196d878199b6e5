//! The content store: immutable files on a local filesystem, each named by the hash of its content.
//!
//! ```text
//! VERSION                          the format version; locked while a process has the store open
//! NODE                             the node that owns the store
//! GROUP                            the group of masters that may delete files
//! SCRUB                            on a storage node: the progress of the search for damaged files
//! staging/<upload>.part            uploads; deleted when the store is opened
//! files/ab/cd/<uuid>.dat           sealed files: verified, durable, read-only
//! files/ab/cd/<uuid>.out           the outline of a file with several blocks
//! partial/<uuid>.part .out         in a cache: a sparse file with some of its blocks, and its outline
//! trash/                           deleted files, until the trash is emptied
//! damaged/                         files that were found damaged, for 30 days
//! ```
//!
//! A file is written to `staging/`, verified, synced, and renamed to its final name; then the
//! directory is synced, and only then is the upload acknowledged. So after a crash a file is absent
//! or complete. Syncing several files at once takes about as long as syncing one, so uploads that
//! end at the same time are synced together. A cache syncs no file, and verifies its files after a
//! restart.
//!
//! The full hash is stored in a user attribute. Hash and outline can be computed again at any time,
//! so neither has to be durable. All sealed files have the same modification time, in 1980: a write
//! changes it, and the file is then verified again before it is used. Damage below the filesystem,
//! such as bit rot, leaves the time unchanged; it is found by readers and by `check`.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use memmap2::{Advice, Mmap};
use node::exhaustion;
use parking_lot::Mutex;
use wire::{FileId, Hash, NodeId};

use crate::compression::compress;
use crate::{Expected, Outline, OutlineHasher, hash_file, outline_file, outline_size};

mod block_map;
mod cache;
mod cached;
#[cfg(test)]
mod cached_tests;
mod commit;
mod compressed;
#[cfg(test)]
mod crash_tests;
mod disk;
mod error;
mod layout;
mod observation;
#[cfg(test)]
mod tests;
mod upload;

use crate::Stamp;
pub use block_map::BlockState;
use cached::CacheShared;
pub use cached::Cached;
pub(crate) use compressed::BlockKey;
use compressed::{CompressedBlock, CompressedBlocks};
use disk::Disk;
pub use disk::SEALED_AT;
pub use error::StoreError;
use layout::StoreLayout;
pub use observation::Observation;
use upload::StoreUpload;
pub use upload::{Commit, CommittedFile};

/// How long a damaged replica is kept, because it may be the only remaining source of some results.
const DAMAGED_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Maximum number of files that stay mapped, so that requests for ranges of a file share a mapping.
const MAPS_MAX: usize = 32;

/// Length and hash of a stored file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    pub length: u64,
    pub hash: Hash,
}

/// A store in one directory. Every method may be called from any thread.
#[derive(Debug)]
pub struct Store {
    layout: StoreLayout,
    disk: Arc<Disk>,
    /// The stored files, with their lengths.
    files: Mutex<BTreeMap<FileId, u64>>,
    /// Computed hashes of unmodified files, for filesystems without user attributes.
    hashes: Mutex<BTreeMap<FileId, Hash>>,
    uploads: Mutex<BTreeMap<u64, Arc<Mutex<StoreUpload>>>>,
    /// The files returned by `cached`.
    cached: Mutex<BTreeMap<FileId, Arc<Cached>>>,
    cache_shared: Arc<CacheShared>,
    /// The files that are currently mapped, with the most recently used one last.
    maps: Mutex<VecDeque<(FileId, Arc<Mmap>)>>,
    compressed: Mutex<CompressedBlocks>,
    /// Held while a file is looked up and then renamed or deleted, to serialize commits of the same
    /// file.
    publishing: Mutex<()>,
    /// Locked while the store is open. `syncfs` on it reports writes that were lost since it was
    /// opened.
    lock: File,
}

impl Store {
    /// Opens the store of `node` in `dir`, or creates it. Unfinished uploads are deleted.
    pub fn open(dir: &Path, node: NodeId) -> Result<Self, StoreError> {
        Self::open_on(Disk::default(), dir, node)
    }

    /// Like `open`, for a worker's cache. It never renames a file from one directory to another, so
    /// a mount that waits for it cannot deadlock with an overlay on the same disk.
    pub fn open_cache(dir: &Path, node: NodeId) -> Result<Self, StoreError> {
        Self::open_on(Disk::of_cache(), dir, node)
    }

    fn open_on(disk: Disk, dir: &Path, node: NodeId) -> Result<Self, StoreError> {
        let (layout, lock) = StoreLayout::open(dir, node)?;
        let unusable = |error: io::Error| StoreError::Unusable {
            path: dir.to_path_buf(),
            why: error.to_string(),
        };
        layout.sweep_staging().map_err(unusable)?;
        layout.sync_all().map_err(unusable)?;
        let files = Mutex::new(layout.scan().map_err(unusable)?);

        let disk = Arc::new(disk);
        Ok(Self {
            disk: disk.clone(),
            cache_shared: Arc::new(CacheShared {
                disk,
                layout: layout.clone(),
                lenders: OnceLock::new(),
                preallocated_size_max: u64::MAX.into(),
                open: Mutex::default(),
            }),
            layout,
            cached: Mutex::default(),
            files,
            hashes: Mutex::default(),
            uploads: Mutex::default(),
            maps: Mutex::default(),
            compressed: Mutex::default(),
            publishing: Mutex::default(),
            lock,
        })
    }

    /// Returns false once an fsync has failed. From then on, the store cannot be trusted until it
    /// is reopened.
    pub fn is_usable(&self) -> bool {
        !self.disk.is_bad()
    }

    /// Returns whether the store has the file.
    pub fn have(&self, file: FileId) -> bool {
        !self.disk.is_bad() && self.files.lock().contains_key(&file)
    }

    /// Returns the length of a stored file.
    pub fn length(&self, file: FileId) -> Result<u64, StoreError> {
        self.check_disk()?;
        self.files
            .lock()
            .get(&file)
            .copied()
            .ok_or(StoreError::FileUnknown(file))
    }

    /// Returns the length and hash of a stored file. The hash is computed if the filesystem did not
    /// store it.
    pub fn stat(&self, file: FileId) -> Result<Stat, StoreError> {
        let length = self.length(file)?;
        match self.kept_hash(file, length) {
            Some(hash) => Ok(Stat { length, hash }),
            None => self.check(file),
        }
    }

    /// Like `stat`, but never reads the whole file. Fails with `Unchecked` if the file may have
    /// been modified or its hash has to be computed: then `check` it first.
    pub fn sealed(&self, file: FileId) -> Result<Stat, StoreError> {
        let length = self.length(file)?;
        let kept = if self.looks_sealed(file) {
            self.kept_hash(file, length)
        } else {
            None
        };
        kept.map(|hash| Stat { length, hash })
            .ok_or(StoreError::Unchecked(file))
    }

    /// Returns whether the store has the file and its metadata shows no modification.
    pub fn looks_sealed(&self, file: FileId) -> bool {
        let Ok(length) = self.length(file) else {
            return false;
        };
        let path = self.layout.of(file).1;
        let found = exhaustion::retry(|| fs::symlink_metadata(&path));
        let is_unmodified =
            found.is_ok_and(|found| found.len() == length && disk::is_sealed(&found));
        if !is_unmodified {
            self.hashes.lock().remove(&file);
        }
        is_unmodified
    }

    /// Returns the outline of a stored file. It is computed again if it is missing or wrong.
    pub fn outline(&self, file: FileId) -> Result<Outline, StoreError> {
        match self.kept_outline(file) {
            Err(StoreError::OutlineUnknown(_)) => self.read_whole(file).map(|(_, outline)| outline),
            kept => kept,
        }
    }

    /// Returns the stored outline of a file, if it is correct.
    pub fn kept_outline(&self, file: FileId) -> Result<Outline, StoreError> {
        let Stat { length, hash } = self.stat(file)?;
        let kept = if outline_size(length) == 0 {
            Ok(Vec::new())
        } else {
            fs::read(self.layout.outline(file))
        };
        let outline = kept
            .ok()
            .and_then(|kept| Outline::decode(&kept, length, Expected::Hash(hash)).ok());
        outline.ok_or(StoreError::OutlineUnknown(file))
    }

    /// Verifies a file by reading all of it, and restores its metadata and outline. A damaged file
    /// is quarantined: see `damaged`. Waits while the process is out of file descriptors or memory.
    pub fn check(&self, file: FileId) -> Result<Stat, StoreError> {
        self.read_whole(file).map(|(stat, _)| stat)
    }

    /// Returns all stored files with their lengths, ordered by id.
    pub fn list(&self) -> Vec<(FileId, u64)> {
        self.files
            .lock()
            .iter()
            .map(|(file, length)| (*file, *length))
            .collect()
    }

    /// Returns the number of stored files, and their total length in bytes.
    pub fn totals(&self) -> (u64, u64) {
        let files = self.files.lock();
        (files.len() as u64, files.values().sum())
    }

    /// Returns the directory of the store.
    pub fn dir(&self) -> &Path {
        &self.layout.dir
    }

    /// Returns the path of a stored file, for reading only.
    pub fn path(&self, file: FileId) -> Result<PathBuf, StoreError> {
        self.length(file)?;
        Ok(self.layout.of(file).1)
    }

    /// Begins an upload with a number chosen by the caller, and reserves disk space if `length` is
    /// known. Returns the number of bytes received so far, which is not zero if the upload is
    /// resumed.
    pub fn begin(&self, upload: u64, length: Option<u64>) -> Result<u64, StoreError> {
        self.check_disk()?;
        if let Some(known) = self.uploads.lock().get(&upload) {
            return Ok(known.lock().held);
        }

        let path = self.layout.part(upload);
        let file = Arc::new(self.disk.create(&path)?);
        if let Some(length) = length
            && let Err(error) = self.disk.preallocate(&file, length)
        {
            let _ = self.disk.remove(&path);
            return Err(error.into());
        }

        let new = StoreUpload {
            file,
            path,
            length,
            held: 0,
            hasher: OutlineHasher::default(),
            is_ending: false,
        };
        self.uploads
            .lock()
            .insert(upload, Arc::new(Mutex::new(new)));
        Ok(0)
    }

    /// Writes `bytes` at `offset` and returns the number of bytes received so far, which is the
    /// offset to send next. Bytes that were received before are skipped, and after a gap nothing is
    /// written. Pieces of at least 256 KiB avoid fragmentation. The upload is aborted if the disk
    /// is full or the announced length is exceeded.
    pub fn write(&self, upload: u64, offset: u64, bytes: &[u8]) -> Result<u64, StoreError> {
        self.check_disk()?;
        let shared = self
            .uploads
            .lock()
            .get(&upload)
            .cloned()
            .ok_or(StoreError::UploadUnknown(upload))?;
        let mut state = shared.lock();

        let new_part = state.new_part(offset, bytes);
        if new_part.is_empty() || state.is_ending {
            return Ok(state.held);
        }

        let end = state.held + new_part.len() as u64;
        if let Some(length) = state.length.filter(|length| *length < end) {
            drop(state);
            self.abort(upload);
            return Err(StoreError::Mismatch(format!(
                "received {end} bytes, {length} were announced"
            )));
        }
        if let Err(error) = self.disk.write(&state.file, new_part, state.held) {
            drop(state);
            self.abort(upload);
            return Err(error.into());
        }

        state.held = end;
        state.hasher.update(new_part);
        Ok(end)
    }

    /// Aborts an upload, if it exists.
    pub fn abort(&self, upload: u64) {
        let Some(state) = self.uploads.lock().remove(&upload) else {
            return;
        };
        if let Err(error) = self.disk.remove(&state.lock().path) {
            tracing::warn!(%error, upload, "cannot delete an aborted upload; it will be deleted at the next start");
        }
    }

    /// Maps a stored file, to send it without copying.
    pub fn map(&self, file: FileId) -> Result<Arc<Mmap>, StoreError> {
        let path = self.path(file)?;
        let mut maps = self.maps.lock();
        if let Some(at) = maps.iter().position(|(id, _)| *id == file) {
            let found = maps.remove(at).expect("found above");
            maps.push_back(found.clone());
            return Ok(found.1);
        }

        let open = File::open(path)?;
        // SAFETY: sealed files are read-only and only this store writes its directory; it never
        // changes or truncates one.
        let map = Arc::new(unsafe { Mmap::map(&open) }?);
        if maps.len() == MAPS_MAX {
            maps.pop_front();
        }
        maps.push_back((file, map.clone()));
        Ok(map)
    }

    /// Returns a range of a stored file in compressed form, from the cache if possible. The range
    /// must lie within the file.
    pub(crate) fn compressed(&self, key: BlockKey) -> Result<CompressedBlock, StoreError> {
        let entry = self.compressed.lock().entry(key);
        if let Some(block) = entry.get() {
            return Ok(block.clone());
        }

        let map = self.map(key.file)?;
        let offset = key.offset as usize;
        let length = key.length as usize;
        // A truncated file is shorter than its recorded length.
        let Some(plain) = map.get(offset..offset + length) else {
            return Err(StoreError::Unchecked(key.file));
        };
        let block = entry.get_or_init(|| {
            // One call loads the pages faster than a fault for each of them.
            let _ = map.advise_range(Advice::PopulateRead, offset, length);
            let mut bytes = compress(plain)?;
            bytes.shrink_to_fit();
            Some(Arc::new(bytes))
        });

        self.compressed.lock().on_filled(key);
        Ok(block.clone())
    }

    /// Deletes files that have been in the trash for at least `age`, and old damaged replicas.
    pub fn empty_trash(&self, age: Duration) -> Result<(), StoreError> {
        self.empty(&self.layout.trash(), age)?;
        self.empty(&self.layout.quarantine(), age.max(DAMAGED_AGE_MAX))
    }

    fn empty(&self, directory: &Path, age: Duration) -> Result<(), StoreError> {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            // The rename to this directory set the change time.
            let changed_at = SystemTime::UNIX_EPOCH
                + Duration::from_secs(path.symlink_metadata()?.ctime().max(0) as u64);
            if changed_at.elapsed().unwrap_or_default() >= age {
                self.disk.remove(&path)?;
            }
        }
        Ok(())
    }

    /// Returns whether the store belongs to this group of masters. A new store is bound to the
    /// first group passed to this method.
    pub fn is_of(&self, group: u64) -> Result<bool, StoreError> {
        match self
            .layout
            .check("GROUP", &format!("{group:016x}\n"), "the group of masters")
        {
            Ok(()) => Ok(true),
            Err(StoreError::Unusable { path, .. }) if path.exists() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the file with the next higher id.
    pub fn next_after(&self, after: FileId) -> Option<FileId> {
        self.files
            .lock()
            .range((Bound::Excluded(after), Bound::Unbounded))
            .next()
            .map(|(file, _)| *file)
    }

    /// Returns the files with ids above `after` and up to `last`.
    pub fn between(&self, after: FileId, last: FileId) -> Vec<FileId> {
        let range = (Bound::Excluded(after), Bound::Included(last));
        if after >= last {
            Vec::new()
        } else {
            self.files
                .lock()
                .range(range)
                .map(|(file, _)| *file)
                .collect()
        }
    }

    /// Returns the number of damaged replicas that are kept aside.
    pub fn damaged_count(&self) -> usize {
        fs::read_dir(self.layout.quarantine()).map_or(0, Iterator::count)
    }

    /// Opens a replica that was found to be damaged, and returns its length. Parts of it may still
    /// be intact.
    pub fn damaged(&self, file: FileId) -> Result<(File, u64), StoreError> {
        match File::open(self.layout.damaged(file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(StoreError::FileUnknown(file))
            }
            open => {
                let open = open?;
                let length = open.metadata()?.len();
                Ok((open, length))
            }
        }
    }

    /// Moves a file to the trash.
    pub fn trash(&self, file: FileId) -> Result<(), StoreError> {
        self.move_out(file, &self.layout.trash().join(format!("{file}.dat")))
    }

    /// Removes a file that cannot be read from the store, and keeps it as a damaged replica.
    pub fn set_aside(&self, file: FileId) -> Result<(), StoreError> {
        self.move_out(file, &self.layout.damaged(file))
    }

    fn move_out(&self, file: FileId, to: &Path) -> Result<(), StoreError> {
        self.check_disk()?;
        let _publishing = self.publishing.lock();
        if let Err(error) = self.disk.move_file(&self.layout.of(file).1, to)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error.into());
        }

        self.cached.lock().remove(&file);
        self.forget(file);
        let _ = self.disk.remove(&self.layout.outline(file));
        self.layout.remove_empty_directories(file);
        Ok(())
    }

    /// Like `trash`, but frees the file's disk space at once.
    pub fn delete(&self, file: FileId) -> Result<(), StoreError> {
        self.trash(file)?;
        // If this fails, the file is deleted with the rest of the trash.
        let _ = self
            .disk
            .remove(&self.layout.trash().join(format!("{file}.dat")));
        Ok(())
    }

    fn forget(&self, file: FileId) {
        self.files.lock().remove(&file);
        self.hashes.lock().remove(&file);
        self.drop_from_memory(file);
    }

    /// Drops the mapping and the compressed blocks of a file, so that it is read from the disk
    /// again.
    fn drop_from_memory(&self, file: FileId) {
        // The mapping goes first, or a reader could fill the cache from it again.
        self.maps.lock().retain(|(id, _)| *id != file);
        self.compressed.lock().remove_file(file);
    }

    fn check_disk(&self) -> Result<(), StoreError> {
        if self.disk.is_bad() {
            Err(StoreError::Bad)
        } else {
            Ok(())
        }
    }

    /// Returns the stored file with this hash, if it is unmodified. Fails if other content has the
    /// same id.
    fn find(&self, hash: Hash) -> Result<Option<CommittedFile>, StoreError> {
        let file = FileId::of(hash);
        match self.sealed(file) {
            Ok(stat) if stat.hash == hash => Ok(Some(CommittedFile {
                file,
                hash,
                length: stat.length,
                already_there: true,
            })),
            Ok(stat) => {
                tracing::error!(%file, here = %stat.hash, asked = %hash, "two files with the same id: possibly an attack");
                Err(StoreError::ExistsDifferent {
                    file,
                    here: stat.hash,
                    asked: hash,
                })
            }
            // The new upload replaces a file that may be damaged.
            Err(StoreError::FileUnknown(_) | StoreError::Unchecked(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the hash of a stored file, if it can be found without reading more than one block.
    fn kept_hash(&self, file: FileId, length: u64) -> Option<Hash> {
        let path = self.layout.of(file).1;
        if let Some(hash) = Disk::hash_of(&path).filter(|hash| file.names(*hash)) {
            return Some(hash);
        }
        if !self.looks_sealed(file) {
            return None;
        }
        if let Some(hash) = self.hashes.lock().get(&file) {
            return Some(*hash);
        }

        let hash = if outline_size(length) > 0 {
            let kept = fs::read(self.layout.outline(file)).ok()?;
            Outline::decode(&kept, length, Expected::Id(file))
                .ok()?
                .root()?
        } else {
            let (hash, _) = File::open(&path).and_then(hash_file).ok()?;
            Some(hash).filter(|hash| file.names(*hash))?
        };

        self.hashes.lock().insert(file, hash);
        Some(hash)
    }

    /// Stores an outline. It need not be durable: a missing or torn one is computed again.
    fn keep_outline(&self, file: FileId, outline: &Outline) {
        let bytes = outline.encode();
        if bytes.is_empty() {
            return;
        }
        let temporary = self.layout.staging().join(format!("{file}.out"));
        if let Err(error) = self
            .disk
            .replace(&temporary, &self.layout.outline(file), &bytes)
        {
            tracing::warn!(%error, %file, "cannot store the outline");
        }
    }

    fn read_whole(&self, file: FileId) -> Result<(Stat, Outline), StoreError> {
        let path = self.path(file)?;
        let stamp = |open: &File| open.metadata().map(|found| Stamp::of(&found));
        let read = exhaustion::retry(|| {
            let open = File::open(&path)?;
            let before = stamp(&open)?;
            let outline = outline_file(&open)?;
            Ok((
                stamp(&open)?.has_content_of(&before),
                before.inode,
                open,
                outline,
            ))
        });

        let (inode, wrong) = match read {
            // Another process is writing to it.
            Ok((false, ..)) => return Err(StoreError::Unchecked(file)),
            Ok((true, inode, open, outline)) => {
                match outline.root().filter(|hash| file.names(*hash)) {
                    Some(hash) => {
                        let stat = Stat {
                            length: outline.length(),
                            hash,
                        };
                        self.on_verified(file, stat, &open, &outline)?;
                        return Ok((stat, outline));
                    }
                    None => (Some(inode), "a stored file is damaged"),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (None, "a stored file is missing")
            }
            Err(error) => return Err(error.into()),
        };

        let _publishing = self.publishing.lock();
        if fs::symlink_metadata(&path).ok().map(|found| found.ino()) != inode {
            // The file has been replaced in the meantime.
            return Err(StoreError::Unchecked(file));
        }

        tracing::error!(%file, "{wrong}");
        self.forget(file);
        if let Err(error) = self.disk.move_file(&path, &self.layout.damaged(file))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::error!(%error, %file, "cannot set the damaged copy aside");
        }
        let _ = self.disk.remove(&self.layout.outline(file));
        Err(StoreError::FileUnknown(file))
    }

    /// Restores the metadata and the outline of a correct file.
    fn on_verified(
        &self,
        file: FileId,
        stat: Stat,
        open: &File,
        outline: &Outline,
    ) -> Result<(), StoreError> {
        if !disk::is_sealed(&open.metadata()?) {
            self.disk.set_hash(open, stat.hash)?;
            self.disk.seal(open)?;
        }

        let _publishing = self.publishing.lock();
        if !self.files.lock().contains_key(&file) {
            return Err(StoreError::FileUnknown(file));
        }
        self.files.lock().insert(file, stat.length);
        self.hashes.lock().insert(file, stat.hash);
        self.drop_from_memory(file);

        let kept = fs::read(self.layout.outline(file)).unwrap_or_default();
        if kept != outline.encode() {
            self.keep_outline(file, outline);
        }
        Ok(())
    }
}
