//! One file in a cache, complete or partial.
//!
//! A block that an earlier process left on disk is *unverified*: it must be checked against the
//! outline before it is read. A verified block is *held*. So crashes, torn writes and bit rot are
//! handled alike, and nothing in a cache has to be durable. If the metadata shows that another
//! process changed the file, all held blocks become unverified.
//!
//! Large files of a storage node on the same machine are borrowed: read in place after the same
//! verification, and never written. If a block there is wrong, the cache starts a file of its own.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use node::exhaustion::is_exhausted;
use parking_lot::{Mutex, RwLock};
use rustix::fs::FallocateFlags;
use wire::limit::BLOCK_SIZE;
use wire::{FileId, Hash};

use super::block_map::{BlockMap, BlockState};
use super::disk::{Disk, extents};
use super::error::StoreError;
use super::layout::StoreLayout;
use super::observation::Observation;
use super::upload::CommittedFile;
use crate::Stamp;
use crate::{Expected, Outline, OutlineError, blocks, hash_bytes, outline_file};

const BLOCK: u64 = BLOCK_SIZE as u64;
/// Files below this size are copied instead of borrowed, because a copy survives when the lender
/// deletes its file.
const BORROWED_SIZE_MIN: u64 = 2 * BLOCK;
/// Maximum number of files that a cache keeps open for later reads. A job may have 10,000 inputs,
/// more than a process may open.
const OPEN_FILES_MAX: usize = 256;

/// One file of a cache. Every method may be called from any thread.
#[derive(Debug)]
pub struct Cached {
    pub file: FileId,
    /// Length of the whole file.
    pub length: u64,
    expected: Expected,
    /// Path of the sealed file.
    named: PathBuf,
    /// Path of the file in the lending store. Never cleared, so that the file is borrowed at most
    /// once.
    borrowed: OnceLock<PathBuf>,
    /// The verified hash.
    hash: OnceLock<Hash>,
    outline: OnceLock<Outline>,
    /// The state of each block. Changed only with `state` locked.
    blocks: BlockMap,
    state: Mutex<CachedState>,
    /// Number of times that another process changed the content.
    modifications: AtomicU64,
    /// True once the store has deleted the file. Code that still holds this value must get a new
    /// one from the store.
    is_evicted: AtomicBool,
    /// True if a block was written since `take_filled` was last called.
    is_filled: AtomicBool,
    /// Locked for writing while a block is dropped, so that no read returns the zeros of its hole.
    reading: RwLock<()>,
    /// The open file. Not part of `state`, so that readers never wait for a write.
    open: Mutex<Weak<File>>,
    shared: Arc<CacheShared>,
}

/// State shared by all files of a cache.
#[derive(Debug)]
pub(super) struct CacheShared {
    pub(super) disk: Arc<Disk>,
    pub(super) layout: StoreLayout,
    /// Stores on this machine that lend files.
    pub(super) lenders: OnceLock<Vec<StoreLayout>>,
    /// Files above this size are allocated block by block, because they may never be fetched
    /// completely.
    pub(super) preallocated_size_max: AtomicU64,
    /// The files that are kept open, with the most recently opened one last.
    pub(super) open: Mutex<VecDeque<(FileId, Arc<File>)>>,
}

impl CacheShared {
    /// Returns the path at which a store on this machine has this file.
    pub(super) fn lent(&self, file: FileId, length: u64) -> Option<PathBuf> {
        let lenders = self.lenders.get()?;
        let has_file = |path: &PathBuf| {
            fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && it.len() == length)
        };
        lenders
            .iter()
            .map(|lender| lender.of(file).1)
            .find(has_file)
    }
}

#[derive(Debug)]
struct CachedState {
    location: Location,
    /// The file's metadata after our last change of it; `None` if it does not exist.
    stamp: Option<Stamp>,
    /// Number of times that the file's metadata differed from `stamp`, including the first
    /// check.
    resets: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Location {
    /// A sparse file in `partial/`, or no file yet.
    Partial,
    /// In `files/`.
    Sealed,
    /// In `files/`, while wrong blocks are replaced.
    Repairing,
    /// In another store, read-only.
    Borrowed,
}

impl Cached {
    /// Opens a cached file and marks the blocks found on disk as unverified.
    pub(super) fn open(
        file: FileId,
        length: u64,
        expected: Expected,
        is_named: bool,
        shared: &Arc<CacheShared>,
    ) -> Result<Self, StoreError> {
        let location = if is_named {
            Location::Sealed
        } else {
            Location::Partial
        };
        let cached = Self {
            file,
            length,
            expected,
            named: shared.layout.of(file).1,
            borrowed: OnceLock::new(),
            hash: OnceLock::new(),
            outline: OnceLock::new(),
            blocks: BlockMap::new(blocks(length)),
            state: Mutex::new(CachedState {
                location,
                stamp: None,
                resets: 0,
            }),
            modifications: AtomicU64::new(0),
            is_evicted: AtomicBool::new(false),
            is_filled: AtomicBool::new(false),
            reading: RwLock::default(),
            open: Mutex::default(),
            shared: shared.clone(),
        };

        let path = cached.path(location);
        match fs::metadata(&path) {
            Ok(_) if is_named => cached.blocks.set_all(BlockState::Unverified),
            Ok(metadata) => {
                // A crash between sealing and renaming leaves a partial file read-only.
                if metadata.permissions().readonly() {
                    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
                }
                extents(&File::open(&path)?, |extent| cached.mark_unverified(extent))?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }

        // A wrong outline is ignored.
        let kept = if length <= BLOCK {
            Vec::new()
        } else {
            fs::read(path.with_extension("out")).unwrap_or_default()
        };
        let _ = cached.set_outline(&kept);
        Ok(cached)
    }

    pub fn state(&self, block: u64) -> BlockState {
        self.blocks.get(block)
    }

    /// Returns whether all blocks of the range are held. The range may extend beyond the end of the
    /// file.
    pub fn holds(&self, offset: u64, length: u64) -> bool {
        let end = offset.saturating_add(length).min(self.length);
        (offset / BLOCK..end.div_ceil(BLOCK)).all(|block| self.state(block) == BlockState::Held)
    }

    /// Returns whether every block is held. Takes no lock, because it is called for each read.
    pub fn is_whole(&self) -> bool {
        self.blocks.held() == self.blocks.count()
    }

    /// Returns whether the file is sealed and unchanged since it was verified, so that programs may
    /// read it without further checks. If it has changed, all its blocks are unverified from now
    /// on.
    pub fn is_sealed(&self) -> bool {
        self.observe().was_sealed()
    }

    /// Like `is_sealed`, but the result can later be passed to `was_changed_since`.
    pub fn observe(&self) -> Observation {
        // Do not wait for the lock of an incomplete file: a write may hold it for a long time, and
        // such a file is not sealed anyway.
        let state = if self.holds(0, u64::MAX) {
            Some(self.state.lock())
        } else {
            self.state.try_lock()
        };
        if let Some(mut state) = state
            && self.detect_changes(&mut state).is_ok()
        {
            return self.observation(&state);
        }
        Observation {
            modifications: self.modifications.load(Ordering::Acquire),
            sealed: None,
            is_borrowed: false,
        }
    }

    fn observation(&self, state: &CachedState) -> Observation {
        Observation {
            modifications: self.modifications.load(Ordering::Acquire),
            sealed: state.stamp.filter(|_| self.is_sealed_in(state)),
            is_borrowed: state.location == Location::Borrowed,
        }
    }

    /// Borrows the file from another store on this machine and marks all blocks as unverified,
    /// unless this cache already has part of it. Returns whether the file is borrowed.
    pub fn borrow(&self) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        self.detect_changes(&mut state)?;
        if state.location != Location::Partial || state.stamp.is_some() {
            return Ok(state.location == Location::Borrowed);
        }
        let is_large = self.length >= BORROWED_SIZE_MIN;
        let Some(path) = is_large
            .then(|| self.shared.lent(self.file, self.length))
            .flatten()
        else {
            return Ok(false);
        };
        let outline = fs::read(path.with_extension("out")).unwrap_or_default();
        if self.borrowed.set(path).is_err() {
            return Ok(false);
        }
        state.location = Location::Borrowed;
        self.detect_changes(&mut state)?;
        self.blocks.set_all(BlockState::Unverified);
        drop(state);
        let _ = self.set_outline(&outline);
        Ok(true)
    }

    pub(super) fn is_borrowed(&self) -> bool {
        self.state.lock().location == Location::Borrowed
    }

    /// Returns whether another process has changed or replaced the file's content since
    /// `observation`, so that data read without checks may be wrong. Changes to hard links and
    /// permissions do not count. Waits for a write only if the file was not sealed.
    pub fn was_changed_since(&self, observation: &Observation) -> bool {
        let is_unchanged = match &observation.sealed {
            Some(sealed) => self
                .stamp_now(observation)
                .is_some_and(|now| now.has_content_of(sealed)),
            None => self.detect_changes(&mut self.state.lock()).is_ok(),
        };
        // Load the counter last, so that it includes any change that was repaired before the check
        // above.
        !is_unchanged || self.modifications.load(Ordering::Acquire) != observation.modifications
    }

    /// Like `was_changed_since`, but changes to hard links and permissions count too. This also
    /// detects a writer that reset the modification time, but is only useful if no hard links to
    /// the file are handed out.
    pub fn was_touched_since(&self, observation: &Observation) -> bool {
        observation.sealed.is_some() && self.stamp_now(observation) != observation.sealed
            || self.was_changed_since(observation)
    }

    fn stamp_now(&self, observation: &Observation) -> Option<Stamp> {
        let borrowed = self.borrowed.get().filter(|_| observation.is_borrowed);
        fs::symlink_metadata(borrowed.unwrap_or(&self.named))
            .ok()
            .map(|found| Stamp::of(&found))
    }

    /// Returns the hash of the whole file, once it is verified.
    pub fn hash(&self) -> Option<Hash> {
        self.hash.get().copied()
    }

    /// Returns the outline, if known; always known for a file of one block.
    pub fn outline(&self) -> Option<&Outline> {
        self.outline.get()
    }

    /// Verifies an outline and stores it beside the file.
    pub fn take_outline(&self, bytes: &[u8]) -> Result<(), OutlineError> {
        let is_new = self.outline.get().is_none();
        self.set_outline(bytes)?;
        let location = self.state.lock().location;
        if is_new && !bytes.is_empty() && location != Location::Borrowed {
            let CacheShared { disk, layout, .. } = &*self.shared;
            let temporary = layout.staging().join(format!("{}.out", self.file));
            let stored = disk.make_directory(&layout.partial()).and_then(|()| {
                disk.replace(
                    &temporary,
                    &self.path(location).with_extension("out"),
                    bytes,
                )
            });
            if let Err(error) = stored {
                tracing::warn!(%error, file = %self.file, "cannot store the outline");
            }
        }
        Ok(())
    }

    /// Reads the range at `offset`. The caller must have checked that its blocks are held. Fails if
    /// one is absent now.
    pub fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let file = self.file()?;
        let _reading = self.reading.read();
        // Since the caller's check, a borrowed file may have been replaced by an empty one, whose
        // holes read as zeros.
        let end = offset.saturating_add(bytes.len() as u64).min(self.length);
        if (offset / BLOCK..end.div_ceil(BLOCK))
            .any(|block| self.state(block) == BlockState::Absent)
        {
            return Err(io::Error::other("the cached blocks were discarded"));
        }
        file.read_exact_at(bytes, offset)
    }

    /// Returns the open file, for reading only.
    pub fn file(&self) -> io::Result<Arc<File>> {
        if let Some(file) = self.open.lock().upgrade() {
            return Ok(file);
        }
        let state = self.state.lock();
        let is_written = matches!(state.location, Location::Partial | Location::Repairing);
        let file = OpenOptions::new()
            .read(true)
            .write(is_written)
            .open(self.path(state.location))?;

        // An open file would keep its disk space after the lender has deleted it.
        if state.location == Location::Borrowed {
            return Ok(Arc::new(file));
        }
        Ok(self.keep_open(file))
    }

    /// Verifies a block and writes it. A wrong block is an error and is not written.
    pub fn fill(&self, block: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let outline = self
            .outline
            .get()
            .ok_or(StoreError::OutlineUnknown(self.file))?;
        if !outline.holds(block, bytes) {
            return Err(StoreError::Mismatch(format!(
                "block {block} of {} does not match the file",
                self.file
            )));
        }

        let mut state = self.state.lock();
        self.detect_changes(&mut state)?;
        if self.state(block) != BlockState::Held {
            let file = self.writable(&mut state)?;
            let written = self.shared.disk.write(&file, bytes, block * BLOCK);
            // Update the stamp even after an error, because part of the block may have been
            // written.
            state.stamp = Some(Stamp::of(&file.metadata()?));
            written?;
            self.blocks.set(block, BlockState::Held);
            self.is_filled.store(true, Ordering::Relaxed);
            self.set_hash(outline, bytes);

            let is_half_held =
                self.blocks.held() == self.blocks.count().div_ceil(2) && self.blocks.count() > 2;
            if is_half_held
                && self.length <= self.shared.preallocated_size_max.load(Ordering::Relaxed)
            {
                // A file that is half complete will probably be read to its end. A full disk is
                // reported by later writes.
                let _ = self.shared.disk.preallocate(&file, self.length);
                state.stamp = Some(Stamp::of(&file.metadata()?));
            }
        }
        Ok(())
    }

    /// Frees the space of a held block of an incomplete file. Returns false if there is no such
    /// block.
    pub fn drop_block(&self, block: u64) -> Result<bool, StoreError> {
        // Readers take this lock after releasing the state lock.
        let mut state = self.state.lock();
        self.detect_changes(&mut state)?;
        if state.location != Location::Partial
            || self.state(block) != BlockState::Held
            || self.is_whole()
        {
            return Ok(false);
        }
        let file = self.writable(&mut state)?;
        let _reading = self.reading.write();
        self.blocks.set(block, BlockState::Absent);
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let punched = rustix::fs::fallocate(&*file, hole, block * BLOCK, BLOCK);
        state.stamp = Some(Stamp::of(&file.metadata()?));
        punched.map_err(io::Error::from)?;
        Ok(true)
    }

    /// Returns whether a block was written since the last call.
    pub fn take_filled(&self) -> bool {
        self.is_filled.swap(false, Ordering::Relaxed)
    }

    pub fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Acquire)
    }

    /// Prevents further writes, which would create the file again. Waits for a write that is under
    /// way.
    pub(super) fn mark_evicted(&self) {
        let _state = self.state.lock();
        self.is_evicted.store(true, Ordering::Release);
    }

    /// Verifies an unverified block and returns whether it is held. A wrong block becomes absent;
    /// one that another process changed meanwhile stays unverified.
    pub fn recheck(&self, block: u64) -> Result<bool, StoreError> {
        let outline = self
            .outline
            .get()
            .ok_or(StoreError::OutlineUnknown(self.file))?;
        let resets = {
            let mut state = self.state.lock();
            self.detect_changes(&mut state)?;
            if self.state(block) != BlockState::Unverified {
                return Ok(self.state(block) == BlockState::Held);
            }
            state.resets
        };

        let mut bytes = vec![0; (self.length - block * BLOCK).min(BLOCK) as usize];
        let read = self
            .file()
            .and_then(|file| file.read_exact_at(&mut bytes, block * BLOCK));
        let is_right = match read {
            Ok(()) => outline.holds(block, &bytes),
            Err(error) if is_exhausted(&error) => return Err(error.into()),
            // Any other read error, or a file that is too short, counts as a wrong block.
            Err(_) => false,
        };

        let mut state = self.state.lock();
        self.detect_changes(&mut state)?;
        if state.resets != resets || self.state(block) != BlockState::Unverified {
            return Ok(self.state(block) == BlockState::Held);
        }

        if is_right {
            self.blocks.set(block, BlockState::Held);
            self.set_hash(outline, &bytes);
        } else {
            tracing::warn!(file = %self.file, block, "a cached block is wrong and is fetched again");
            // The first reset is either the initial check of a file from an earlier process, or a
            // change that `detect_changes` or the observation of a sealed file has already
            // reported.
            if state.resets > 1 {
                self.modifications.fetch_add(1, Ordering::AcqRel);
            }
            self.blocks.set(block, BlockState::Absent);
        }
        Ok(is_right)
    }

    /// Verifies all unverified blocks and returns whether the file is sealed. Also resets the
    /// modification time to the fixed value for sealed files, because programs see it through hard
    /// links.
    pub fn check(&self) -> Result<bool, StoreError> {
        {
            let mut state = self.state.lock();
            self.detect_changes(&mut state)?;
            if self.is_sealed_in(&state) {
                return Ok(true);
            }
            if state.location == Location::Sealed && state.stamp.is_some() {
                self.seal_file(&mut state, &self.path(Location::Sealed))?;
            }
        }
        if self.outline.get().is_none() && !self.compute_outline()? {
            return Ok(false);
        }
        for block in 0..self.blocks.count() {
            if !self.recheck(block)? {
                return Ok(false);
            }
        }
        Ok(self.is_sealed())
    }

    /// Calls `place` to hard-link or copy the sealed file. Returns `None` if the file is not sealed
    /// or has changed; the caller must then discard the hard link or copy.
    pub fn place(
        &self,
        place: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<Option<Observation>> {
        // Locked during the whole call, because a concurrent hard link would look like a change.
        let mut state = self.state.lock();
        self.detect_changes(&mut state)?;
        let Some(before) = state.stamp.filter(|_| self.is_sealed_in(&state)) else {
            return Ok(None);
        };
        let path = self.path(state.location);
        place(&path)?;
        let after = Stamp::of(&fs::symlink_metadata(&path)?);
        if after.has_content_of(&before) {
            state.stamp = Some(after);
        }
        self.detect_changes(&mut state)?;
        Ok(Some(self.observation(&state)).filter(Observation::was_sealed))
    }

    /// Moves the complete file to `files/`.
    pub(super) fn seal(&self) -> Result<CommittedFile, StoreError> {
        let mut state = self.state.lock();
        self.detect_changes(&mut state)?;
        let (true, Some(hash)) = (self.is_whole(), self.hash()) else {
            let held = self.blocks.held();
            let count = self.blocks.count();
            return Err(StoreError::Mismatch(format!(
                "only {held} of {count} blocks are complete"
            )));
        };

        let committed = CommittedFile {
            file: self.file,
            hash,
            length: self.length,
            already_there: false,
        };
        if matches!(state.location, Location::Sealed | Location::Borrowed) {
            return Ok(CommittedFile {
                already_there: true,
                ..committed
            });
        }

        let CacheShared { disk, layout, .. } = &*self.shared;
        let from = self.path(state.location);
        disk.set_hash(&*self.writable(&mut state)?, hash)?;
        self.seal_file(&mut state, &from)?;

        let (directories, to) = layout.of(self.file);
        if from != to {
            for directory in std::iter::once(&layout.files()).chain(&directories) {
                disk.make_directory(directory)?;
            }
            let outline = from.with_extension("out");
            if disk.move_file(&outline, &to.with_extension("out")).is_err() {
                // A missing outline is computed again when it is needed.
                let _ = disk.remove(&outline);
            }
            disk.move_file(&from, &to)?;
        }

        state.location = Location::Sealed;
        self.close();
        state.stamp = Some(Stamp::of(&fs::symlink_metadata(&to)?));
        Ok(committed)
    }

    /// Returns whether `hash` and `length` are consistent with everything known about this file.
    pub(super) fn may_be(&self, hash: Option<Hash>, length: u64) -> bool {
        self.length == length
            && hash.is_none_or(|asked| {
                self.hash()
                    .map_or(self.expected == Expected::Hash(asked), |is| is == asked)
            })
    }

    fn set_outline(&self, bytes: &[u8]) -> Result<(), OutlineError> {
        let outline = Outline::decode(bytes, self.length, self.expected)?;
        if self.length > BLOCK
            && let Some(root) = outline.root()
        {
            let _ = self.hash.set(root);
        }
        let _ = self.outline.set(outline);
        Ok(())
    }

    /// Sets the hash of a file of one block, once the block is verified.
    fn set_hash(&self, outline: &Outline, block: &[u8]) {
        if self.hash.get().is_none() {
            let _ = self
                .hash
                .set(outline.root().unwrap_or_else(|| hash_bytes(block)));
        }
    }

    /// Computes the outline if all blocks are on disk. Returns false if one is absent or the
    /// content is wrong.
    fn compute_outline(&self) -> Result<bool, StoreError> {
        if (0..self.blocks.count()).any(|block| self.state(block) == BlockState::Absent) {
            return Ok(false);
        }
        let path = self.path(self.state.lock().location);
        let outline = outline_file(File::open(path)?)?;
        if outline.length() == self.length && self.take_outline(&outline.encode()).is_ok() {
            return Ok(true);
        }
        let _state = self.state.lock();
        self.blocks.set_all(BlockState::Absent);
        Ok(false)
    }

    /// Compares the file's metadata with the stamp taken after our last change. If they
    /// differ, marks held blocks as unverified. If the file was deleted, marks all blocks as
    /// absent.
    fn detect_changes(&self, state: &mut CachedState) -> io::Result<()> {
        let found = match fs::symlink_metadata(self.path(state.location)) {
            Ok(metadata) => Some(Stamp::of(&metadata)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if found == state.stamp {
            return Ok(());
        }

        // Adding or removing a hard link changes the metadata but not the content. Only sealed and
        // borrowed files have hard links.
        let may_have_links = matches!(state.location, Location::Sealed | Location::Borrowed);
        let has_content_of =
            |known| found.is_some_and(|found| may_have_links && found.has_content_of(&known));
        if state.stamp.is_some_and(|known| !has_content_of(known)) {
            self.modifications.fetch_add(1, Ordering::AcqRel);
        }

        if state.stamp.map(|known| known.inode) != found.map(|found| found.inode) {
            self.close();
        }
        if found.is_some() {
            self.blocks.unverify_all();
        } else {
            self.blocks.set_all(BlockState::Absent);
            state.location = Location::Partial;
        }

        state.stamp = found;
        state.resets += 1;
        if state.location != Location::Partial
            && found.is_some_and(|found| found.length != self.length)
        {
            // Writing the last block again restores the length.
            self.blocks.set(self.blocks.count() - 1, BlockState::Absent);
        }
        Ok(())
    }

    /// Opens the file for writing and sets its length; creates it if needed.
    fn writable(&self, state: &mut CachedState) -> io::Result<Arc<File>> {
        if self.is_evicted() {
            return Err(io::Error::other("the file was evicted"));
        }
        if state.location == Location::Borrowed {
            self.close();
            state.location = Location::Partial;
            self.blocks.set_all(BlockState::Absent);
            state.stamp = None;
        }
        if state.location == Location::Sealed {
            fs::set_permissions(self.path(Location::Sealed), Permissions::from_mode(0o600))?;
            state.location = Location::Repairing;
            self.close();
        }
        let CacheShared { disk, layout, .. } = &*self.shared;
        let open = self.open.lock().upgrade();
        let file = match open {
            Some(file) => file,
            None => {
                disk.make_directory(&layout.partial())?;
                self.keep_open(disk.open(&self.path(state.location))?)
            }
        };
        if file.metadata()?.len() != self.length {
            disk.truncate(&file, self.length)?;
        }
        Ok(file)
    }

    fn keep_open(&self, file: File) -> Arc<File> {
        let file = Arc::new(file);
        *self.open.lock() = Arc::downgrade(&file);
        let mut open = self.shared.open.lock();
        if open.len() == OPEN_FILES_MAX {
            open.pop_front();
        }
        open.push_back((self.file, file.clone()));
        file
    }

    fn close(&self) {
        *self.open.lock() = Weak::new();
        self.shared
            .open
            .lock()
            .retain(|(file, _)| *file != self.file);
    }

    fn seal_file(&self, state: &mut CachedState, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        self.shared.disk.seal(&file)?;
        state.stamp = Some(Stamp::of(&file.metadata()?));
        Ok(())
    }

    /// Marks the blocks that are completely within the range as unverified.
    fn mark_unverified(&self, range: std::ops::Range<u64>) {
        let end = if range.end >= self.length {
            self.blocks.count()
        } else {
            range.end / BLOCK
        };
        for block in range.start.div_ceil(BLOCK)..end {
            self.blocks.set(block, BlockState::Unverified);
        }
    }

    fn is_sealed_in(&self, state: &CachedState) -> bool {
        matches!(state.location, Location::Sealed | Location::Borrowed) && self.is_whole()
    }

    fn path(&self, location: Location) -> PathBuf {
        match location {
            Location::Partial => self.shared.layout.part_of(self.file),
            Location::Sealed | Location::Repairing => self.named.clone(),
            Location::Borrowed => self
                .borrowed
                .get()
                .expect("set when the file was borrowed")
                .clone(),
        }
    }
}
