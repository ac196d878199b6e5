//! The cache of input files, and of the results that this worker has uploaded.
//!
//! Only files that are open or about to be used are pinned. When the cache exceeds its quota, or
//! its disk gets short of space, the other files are evicted, and are fetched again if a program
//! opens them. If that is not enough, the oldest blocks of the files that are being read are
//! dropped. So a job can read far more than the disk holds.

pub(crate) mod deleted;
pub(crate) mod probe;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use content::{Cached, Outline, Quota, Source, Store, StoreError};
use node::disk::free_bytes;
use parking_lot::{Mutex, MutexGuard};
use wire::limit::{BLOCK_SIZE, MIB};
use wire::{FileId, Hash, JobId};

use crate::host::disk::mebibytes;
use crate::mount::AWAITED_SIZE_MAX;
use crate::mount::fetcher::{CachePin, FileCache};

/// Bytes to evict at once when the disk is full.
const EVICT_SIZE_MIN: u64 = 64 * MIB as u64;
/// Maximum number of attempts to open a file that keeps changing.
const OPEN_TRIES_MAX: u32 = 4;

/// Number of recently fetched blocks that are never dropped. It covers the readahead of a few
/// readers.
const BLOCKS_KEPT_MIN: usize = 48;

/// How much space the cache may use.
#[derive(Clone, Debug)]
pub(crate) struct CacheLimits {
    /// The quota, in bytes.
    pub(crate) size_max: u64,
    /// A directory on the cache's disk.
    pub(crate) disk: PathBuf,
    /// The cache shrinks if fewer bytes are free on that disk.
    pub(crate) free_bytes_min: u64,
}

/// A content store whose files other processes may change.
pub(crate) struct Cache {
    pub(crate) store: Store,
    limits: CacheLimits,
    state: Mutex<CacheState>,
}

struct CacheState {
    quota: Quota,
    /// The files that each job may read. Their fetches are not canceled.
    needed: BTreeMap<JobId, BTreeSet<FileId>>,
    /// The files that are pinned for a job because they cannot be fetched again.
    kept: BTreeMap<JobId, BTreeSet<FileId>>,
    /// Files that a thread needs completely, once for each such thread. Their blocks are not
    /// dropped.
    awaited: Vec<FileId>,
    /// The blocks of large files that were fetched, the oldest first.
    filled: VecDeque<(Weak<Cached>, u64)>,
    evictions: u64,
}

impl Cache {
    /// Opens the cache that an earlier process left, and evicts files until it fits into its
    /// limits.
    pub(crate) fn new(store: Store, limits: CacheLimits) -> Result<Self, StoreError> {
        store.empty_trash(std::time::Duration::ZERO)?;
        store.limit_preallocation(limits.size_max / 4);
        let mut quota = Quota::new(limits.size_max, limits.size_max / 10 * 9);
        for (file, bytes) in store.usage()? {
            quota.set(file, bytes);
        }
        let (needed, kept, awaited, filled) = Default::default();
        let state = Mutex::new(CacheState {
            quota,
            needed,
            kept,
            awaited,
            filled,
            evictions: 0,
        });
        let cache = Self {
            store,
            limits,
            state,
        };
        cache.evict(&mut cache.state());
        Ok(cache)
    }

    /// The quota, in bytes.
    pub(crate) fn size_max(&self) -> u64 {
        self.limits.size_max
    }

    /// Returns true if the cache has the complete file. A file that may have been changed is hashed
    /// again, and removed if it is wrong.
    pub(crate) fn holds(&self, file: FileId, hash: Option<Hash>) -> bool {
        if let Some(borrowed) = self.store.borrowed(file) {
            return hash.is_none() || borrowed.hash() == hash;
        }
        let Ok(stat) = self.store.stat(file) else {
            return false;
        };
        if hash.is_some_and(|hash| hash != stat.hash) {
            return false;
        }

        match self
            .store
            .cached(file, Some(stat.hash), stat.length)
            .and_then(|cached| cached.check())
        {
            Ok(true) => true,
            Ok(false) => {
                tracing::warn!(%file, "the content of a cached file does not match its id: removing it");
                self.remove(file);
                false
            }
            Err(error) => {
                tracing::warn!(%file, %error, "cannot read a cached file");
                false
            }
        }
    }

    /// Verifies a newly committed file and adds it to the quota, as fetching does.
    #[cfg(test)]
    pub(crate) fn seal(&self, file: FileId) -> Result<(), StoreError> {
        let stat = self.store.stat(file)?;
        assert!(
            self.store
                .cached(file, Some(stat.hash), stat.length)?
                .check()?,
            "a stored file is right"
        );
        let mut state = self.state();
        state.quota.set(file, self.store.size_on_disk(file));
        self.evict(&mut state);
        Ok(())
    }

    /// Disk space used by cached files, in bytes.
    pub(crate) fn used(&self) -> u64 {
        self.state().quota.used()
    }

    /// Like `used`, but returns `None` instead of waiting while files are being evicted.
    pub(crate) fn used_now(&self) -> Option<u64> {
        self.state.try_lock().map(|state| state.quota.used())
    }

    /// The complete, partial and borrowed files.
    pub(crate) fn files(&self) -> Vec<FileId> {
        let mut files = BTreeSet::from_iter(self.store.borrowed_files());
        files.extend(self.state().quota.files());
        files.into_iter().collect()
    }

    /// Removes the given files unless they are pinned. Returns the number removed.
    pub(crate) fn remove_unused(&self, files: &[FileId]) -> usize {
        let mut count = 0;
        for &file in files {
            let mut state = self.state();
            if !state.quota.is_pinned(file) {
                state.quota.remove(file);
                self.remove_all(&mut state, vec![file]);
                count += 1;
            }
        }
        count
    }

    /// Copies a file that this worker has uploaded, unless this machine stores it or there is not
    /// enough disk space. Like a fetched file, it is verified and not synced.
    pub(crate) fn keep_upload(
        &self,
        file: FileId,
        source: &mut Source,
        outline: &Outline,
    ) -> io::Result<()> {
        let length = outline.length();
        if self.store.have(file)
            || self.store.is_on_machine(file, length)
            || !self.make_space_for_upload(length)
        {
            return Ok(());
        }

        let pin = CachePin::new(self, file);
        let copied = self.copy(file, source, outline);
        self.update_size(file);
        drop(pin);
        if copied.is_err() {
            self.remove_unused(&[file]);
        }
        copied
    }

    /// Evicts files so that an upload fits on the disk. Returns false if the upload does not fit,
    /// or would displace too much.
    fn make_space_for_upload(&self, length: u64) -> bool {
        let lacking = || {
            self.limits
                .free_bytes_min
                .saturating_add(length)
                .saturating_sub(free_bytes(&self.limits.disk))
        };
        let mut state = self.state();
        if length > self.limits.size_max / 2 || lacking() > state.quota.used() {
            return false;
        }
        let gone = state.quota.make_space(lacking());
        self.remove_all(&mut state, gone);
        lacking() == 0
    }

    fn copy(&self, file: FileId, source: &mut Source, outline: &Outline) -> io::Result<()> {
        let cached = self
            .store
            .cached(file, outline.root(), outline.length())
            .map_err(io::Error::other)?;
        cached
            .take_outline(&outline.encode())
            .map_err(io::Error::other)?;

        for block in 0..content::blocks(cached.length) {
            // Running programs need the disk more.
            if free_bytes(&self.limits.disk) < self.limits.free_bytes_min {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let offset = block * BLOCK_SIZE as u64;
            let length = (cached.length - offset).min(BLOCK_SIZE as u64) as usize;
            let bytes = source.read(offset, length).map_err(io::Error::other)?;
            cached.fill(block, &bytes).map_err(io::Error::other)?;
        }

        // The file was not fetched, so opening it is not a miss.
        cached.take_filled();
        self.store.seal(&cached).map(drop).map_err(io::Error::other)
    }

    /// Records that a job may read a file, so that fetching it is not canceled. It may still be
    /// evicted.
    pub(crate) fn need_for(&self, job: JobId, file: FileId) {
        self.state().needed.entry(job).or_default().insert(file);
    }

    /// Keeps a file that exists only in this cache until the job is released.
    pub(crate) fn keep_for(&self, job: JobId, file: FileId) {
        let mut state = self.state();
        if state.kept.entry(job).or_default().insert(file) {
            state.quota.pin(file);
        }
    }

    /// Calls `use_it`, and meanwhile prevents any cached block of the file from being dropped.
    pub(crate) fn with_all_blocks<T>(&self, file: FileId, use_it: impl FnOnce() -> T) -> T {
        self.pin(file);
        self.state().awaited.push(file);
        let used = use_it();
        let mut state = self.state();
        let position = state
            .awaited
            .iter()
            .position(|other| *other == file)
            .expect("added above");
        state.awaited.swap_remove(position);
        drop(state);
        self.unpin(file);
        used
    }

    /// Releases the files of a job, and evicts files if the cache is too large.
    pub(crate) fn release(&self, job: JobId) {
        let mut state = self.state();
        state.needed.remove(&job);
        for file in state.kept.remove(&job).unwrap_or_default() {
            state.quota.unpin(file);
        }
        self.evict(&mut state);
    }

    /// Calls `place` with the path of the cached file. Returns false if the file is missing or may
    /// have changed. The caller must then discard whatever `place` read.
    fn place(&self, file: FileId, place: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<bool> {
        let known = self
            .store
            .length(file)
            .and_then(|length| self.store.cached(file, None, length));
        let Some(cached) = known.ok().or_else(|| self.store.borrowed(file)) else {
            return Ok(false);
        };
        Ok(cached.place(place)?.is_some())
    }

    /// Opens the file for reading. A file that may have been changed is hashed again first.
    pub(crate) fn open(&self, file: FileId, hash: Option<Hash>) -> io::Result<File> {
        for _ in 0..OPEN_TRIES_MAX {
            let mut opened = None;
            let is_placed = self.place(file, |path| {
                opened = Some(File::open(path)?);
                Ok(())
            })?;
            match opened {
                Some(opened) if is_placed => return Ok(opened),
                Some(_) | None if self.holds(file, hash) => {}
                Some(_) | None => return Err(io::Error::other("the file is not in the cache")),
            }
        }
        Err(io::Error::other("the file keeps changing"))
    }

    /// Frees some space: evicts files that are not in use, or else drops old blocks. Returns false
    /// if that is not possible.
    pub(crate) fn give_way(&self) -> bool {
        let mut state = self.state();
        let gone = state.quota.make_space(EVICT_SIZE_MIN);
        let has_evicted = !gone.is_empty();
        self.remove_all(&mut state, gone);
        has_evicted || !self.drop_blocks(&mut state, EVICT_SIZE_MIN).is_empty()
    }

    /// Bytes by which the cache has to shrink.
    fn excess(&self, state: &CacheState) -> u64 {
        let lacking = self
            .limits
            .free_bytes_min
            .saturating_sub(free_bytes(&self.limits.disk));
        lacking.max(state.quota.used().saturating_sub(self.limits.size_max))
    }

    fn evict(&self, state: &mut CacheState) {
        let gone = state.quota.evict();
        self.remove_all(state, gone);
        let gone = state.quota.make_space(self.excess(state));
        self.remove_all(state, gone);
    }

    /// Drops the oldest blocks of incomplete files until `bytes` are freed, and returns them.
    fn drop_blocks(&self, state: &mut CacheState, bytes: u64) -> Vec<(FileId, u64)> {
        let mut dropped = Vec::new();
        while ((dropped.len() * BLOCK_SIZE) as u64) < bytes && state.filled.len() > BLOCKS_KEPT_MIN
        {
            let (cached, block) = state.filled.pop_front().expect("it is not empty");
            let Some(cached) = cached
                .upgrade()
                .filter(|cached| !state.awaited.contains(&cached.file))
            else {
                continue;
            };
            if cached.drop_block(block).is_ok_and(|is_dropped| is_dropped) {
                state
                    .quota
                    .set(cached.file, self.store.size_on_disk(cached.file));
                dropped.push((cached.file, block));
            }
        }
        dropped
    }

    fn remove_all(&self, state: &mut CacheState, files: Vec<FileId>) {
        for file in files {
            state.evictions += 1;
            match self.store.evict(file) {
                Ok(bytes) => tracing::debug!(%file, bytes, "evicted a cached file"),
                Err(error) => tracing::warn!(%file, %error, "cannot evict a cached file"),
            }
        }
    }

    fn remove(&self, file: FileId) {
        let mut state = self.state();
        match self.store.evict(file) {
            Ok(_) => state.quota.remove(file),
            Err(error) => tracing::warn!(%file, %error, "cannot evict a cached file"),
        }
    }

    fn state(&self) -> MutexGuard<'_, CacheState> {
        self.state.lock()
    }
}

impl FileCache for Cache {
    fn store(&self) -> &Store {
        &self.store
    }

    fn update_size(&self, file: FileId) {
        let mut state = self.state();
        state.quota.set(file, self.store.size_on_disk(file));
        self.evict(&mut state);
    }

    fn on_filled(&self, cached: &Arc<Cached>, block: u64) -> Vec<(FileId, u64)> {
        self.update_size(cached.file);
        let mut state = self.state();

        let is_settled = |cached: &Weak<Cached>| {
            cached
                .upgrade()
                .is_none_or(|it| it.is_whole() || it.is_evicted())
        };
        if state.filled.len() == state.filled.capacity() {
            state.filled.retain(|(cached, _)| !is_settled(cached));
        }
        if cached.length > AWAITED_SIZE_MAX {
            state.filled.push_back((Arc::downgrade(cached), block));
        }

        let excess = self.excess(&state);
        self.drop_blocks(&mut state, excess)
    }

    fn evictions(&self) -> u64 {
        self.state().evictions
    }

    fn space_ahead(&self) -> u64 {
        (self.size_max() / 2).min(free_bytes(&self.limits.disk) / 4)
    }

    fn overflow(&self) -> Option<String> {
        let used = self.used();
        let free = free_bytes(&self.limits.disk);
        let is_cause = free < (self.limits.free_bytes_min / 2).max(2 * BLOCK_SIZE as u64)
            && used > self.limits.size_max;
        let [used, size_max] = [used, self.limits.size_max].map(mebibytes);
        is_cause
            .then(|| format!("the open inputs need more than {used}, but the cache of this worker holds {size_max}"))
    }

    fn pin(&self, file: FileId) {
        self.state().quota.pin(file);
    }

    fn unpin(&self, file: FileId) {
        let mut state = self.state();
        state.quota.unpin(file);
        let gone = state.quota.evict();
        self.remove_all(&mut state, gone);
    }

    fn make_space(&self, file: FileId) {
        self.pin(file);
        self.give_way();
        self.state().quota.unpin(file);
    }

    fn if_unneeded(&self, file: FileId, cancel: &dyn Fn()) {
        let state = self.state();
        if !state.quota.is_pinned(file) && !state.needed.values().any(|files| files.contains(&file))
        {
            cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use content::{Expected, SEALED_AT};
    use std::fs::{self, FileTimes, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::time::UNIX_EPOCH;
    use wire::NodeId;

    fn open(dir: &Path, size_max: u64) -> Cache {
        let store = Store::open_cache(&dir.join("cache"), NodeId([1; 16])).expect("a store");
        Cache::new(
            store,
            CacheLimits {
                size_max,
                disk: dir.to_owned(),
                free_bytes_min: 0,
            },
        )
        .expect("a cache")
    }

    fn a_cache(dir: &Path) -> (Cache, FileId) {
        let cache = open(dir, 1 << 30);
        let file = fetch(&cache);
        cache.seal(file).expect("it is cached");
        (cache, file)
    }

    fn fetch(cache: &Cache) -> FileId {
        cache.store.begin(1, Some(3)).expect("disk space");
        cache.store.write(1, 0, b"abc").expect("disk space");
        cache
            .store
            .commit(1, Expected::Anything, 3)
            .expect("valid content")
            .file
    }

    #[test]
    fn a_deleted_cache_is_created_again_empty_and_private() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache, file) = a_cache(dir.path());
        fs::remove_dir_all(cache.store.dir()).expect("deleted");

        cache.probe().expect("created again");

        let metadata = fs::metadata(cache.store.dir()).expect("it exists");
        assert_eq!((metadata.mode() & 0o777, cache.used()), (0o700, 0));
        assert!(!cache.holds(file, None));
        assert_eq!(fetch(&cache), file);
        assert!(cache.holds(file, None));
    }

    fn link(cache: &Cache, file: FileId, to: &Path) -> bool {
        cache
            .place(file, |path| fs::hard_link(path, to))
            .expect("linked")
    }

    /// Modifies a file through a hard link, and restores its permissions and modification time.
    fn forge(path: &Path, content: &[u8]) {
        // Older kernels update change times only every 10 ms.
        let other = path.with_extension("other");
        let changed = |path: &Path| {
            let metadata = fs::metadata(path).expect("it exists");
            (metadata.ctime(), metadata.ctime_nsec())
        };
        let before = changed(path);
        while {
            fs::write(&other, "").expect("written");
            changed(&other) <= before
        } {}
        fs::remove_file(&other).expect("removed");
        let modified = fs::metadata(path)
            .expect("it exists")
            .modified()
            .expect("a time");
        fs::set_permissions(path, Permissions::from_mode(0o644)).expect("we own it");
        fs::write(path, content).expect("written");
        fs::set_permissions(path, Permissions::from_mode(0o444)).expect("we own it");
        File::open(path)
            .and_then(|file| file.set_times(FileTimes::new().set_modified(modified)))
            .expect("we own it");
    }

    #[test]
    fn a_file_changed_through_its_link_is_not_served() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache, file) = a_cache(dir.path());
        let input = dir.path().join("input");
        assert!(link(&cache, file, &input));
        assert!(cache.holds(file, None));
        forge(&input, b"abd");
        assert!(
            !link(&cache, file, &dir.path().join("next")),
            "a changed file is not linked"
        );
        assert!(!cache.holds(file, None));
        assert!(!cache.store.have(file));
        // The writer keeps its changed file; a newly fetched one is independent of it.
        assert_eq!(fs::read(&input).expect("it exists"), b"abd");
        assert_eq!(fetch(&cache), file);
        cache.seal(file).expect("it is cached");
        forge(&input, b"abe");
        assert!(cache.holds(file, None));
        assert!(link(&cache, file, &dir.path().join("next")));
        assert_eq!(
            fs::read(dir.path().join("next")).expect("it exists"),
            b"abc"
        );
    }

    #[test]
    fn creating_and_removing_links_does_not_invalidate_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache, file) = a_cache(dir.path());
        let input = dir.path().join("input");
        for _ in 0..3 {
            assert!(cache.holds(file, None));
            assert!(link(&cache, file, &input));
            let modified = fs::metadata(&input)
                .expect("it exists")
                .modified()
                .expect("a time");
            assert_eq!(modified, UNIX_EPOCH + SEALED_AT);
            fs::remove_file(&input).expect("removed");
        }
        assert!(!cache.holds(file, Some(Hash([9; 32]))), "another content");
    }

    #[test]
    fn a_file_changed_while_it_is_copied_is_not_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache, file) = a_cache(dir.path());
        let copy = dir.path().join("copy");
        let placed = cache.place(file, |path| {
            fs::copy(path, &copy)?;
            fs::set_permissions(path, Permissions::from_mode(0o644))?;
            fs::write(path, b"abd")
        });
        assert!(!placed.expect("it copies"));
        assert!(!cache.holds(file, None));
    }

    #[test]
    fn files_of_an_earlier_boot_are_verified_before_use() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache, file) = a_cache(dir.path());
        let path = cache.store.path(file).expect("it is cached");
        drop(cache);
        let reopen = || open(dir.path(), 1 << 30);
        let cache = reopen();
        assert!(cache.holds(file, None));
        assert!(link(&cache, file, &dir.path().join("input")));
        drop(cache);
        forge(&path, b"abd");
        assert!(!reopen().holds(file, None));
    }

    fn fetch_large(cache: &Cache, filling: u8) -> FileId {
        let content = vec![filling; 1 << 20];
        cache.store.begin(2, Some(1 << 20)).expect("disk space");
        cache.store.write(2, 0, &content).expect("disk space");
        let file = cache
            .store
            .commit(2, Expected::Anything, 1 << 20)
            .expect("valid content")
            .file;
        cache.seal(file).expect("it is cached");
        file
    }

    #[test]
    fn unneeded_files_are_evicted_when_the_cache_is_too_large() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = open(dir.path(), 5 << 19);
        let (job, other) = (JobId([1; 16]), JobId([2; 16]));
        let needed = fetch_large(&cache, 1);
        cache.keep_for(job, needed);
        cache.keep_for(other, needed);
        let idle = fetch_large(&cache, 2);
        let new = fetch_large(&cache, 3);
        assert_eq!(
            [needed, idle, new].map(|file| cache.holds(file, None)),
            [true, false, true]
        );
        cache.keep_for(job, new);
        cache.release(other);
        let too_much = fetch_large(&cache, 4);
        assert_eq!(
            [needed, new, too_much].map(|file| cache.holds(file, None)),
            [true, true, false]
        );
        cache.release(job);
        let last = fetch_large(&cache, 5);
        assert_eq!(
            [needed, new, last].map(|file| cache.holds(file, None)),
            [false, true, true]
        );
    }

    #[test]
    fn releasing_a_job_does_not_cancel_a_file_that_another_job_waits_for() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = open(dir.path(), 1 << 30);
        let (ended, waits, file) = (JobId([1; 16]), JobId([2; 16]), FileId([3; 16]));
        let is_abandoned = || {
            let told = std::cell::Cell::new(false);
            cache.if_unneeded(file, &|| told.set(true));
            told.get()
        };
        cache.need_for(ended, file);
        cache.need_for(waits, file);
        cache.release(ended);
        assert!(!is_abandoned());
        cache.release(waits);
        cache.pin(file);
        assert!(!is_abandoned(), "a thread reads it");
        cache.unpin(file);
        assert!(is_abandoned());
    }

    #[test]
    fn partial_files_count_with_their_size_on_disk() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = open(dir.path(), 5 << 19);
        let content = vec![7; 10 << 20];
        let outline = content::outline_file(&content[..]).expect("it is in memory");
        let hash = outline.root().expect("known");
        let whole = fetch_large(&cache, 1);
        let part = cache
            .store
            .cached(FileId::of(hash), Some(hash), 10 << 20)
            .expect("disk space");
        part.take_outline(&outline.encode()).expect("valid content");
        for block in [3, 8] {
            part.fill(block, &content[..1 << 20])
                .expect("valid content");
            cache.update_size(part.file);
        }
        assert_eq!(
            (
                cache.holds(whole, None),
                cache.store.size_on_disk(part.file)
            ),
            (false, 2 << 20)
        );
        fetch_large(&cache, 2);
        assert_eq!(
            cache.store.size_on_disk(part.file),
            0,
            "a partial file is evicted like any other"
        );
    }

    #[test]
    fn a_full_disk_evicts_unneeded_files_but_not_the_one_being_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = open(dir.path(), 1 << 30);
        let files = [
            fetch_large(&cache, 1),
            fetch_large(&cache, 2),
            fetch_large(&cache, 3),
        ];
        cache.keep_for(JobId([1; 16]), files[0]);
        cache.make_space(files[1]);
        assert_eq!(
            files.map(|file| cache.holds(file, None)),
            [true, true, false]
        );
        cache.make_space(files[1]);
        assert!(
            cache.holds(files[1], None) && cache.give_way() && !cache.give_way(),
            "only that one is left"
        );
    }

    #[test]
    fn opening_a_cache_evicts_down_to_its_limit_and_empties_the_trash() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = open(dir.path(), 1 << 30);
        let files = [
            fetch_large(&cache, 1),
            fetch_large(&cache, 2),
            fetch_large(&cache, 3),
        ];
        drop(cache);
        let trash = dir.path().join("cache/trash/old.dat");
        fs::write(&trash, "damaged").expect("written");
        let cache = open(dir.path(), 5 << 19);
        assert_eq!(
            files
                .iter()
                .filter(|file| cache.holds(**file, None))
                .count(),
            2
        );
        assert!(!trash.exists());
    }
}
