//! The store as a cache: partial, borrowed and evicted files.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use wire::{FileId, Hash};

use super::cached::Cached;
use super::error::StoreError;
use super::layout::StoreLayout;
use super::upload::CommittedFile;
use super::{Expected, Store};

/// The unit of `Metadata::blocks`, in bytes.
const BYTES_PER_DISK_BLOCK: u64 = 512;

impl Store {
    /// Returns the cache's copy of a file of `length` bytes, which may be partial or empty. All
    /// callers share it.
    pub fn cached(
        &self,
        file: FileId,
        hash: Option<Hash>,
        length: u64,
    ) -> Result<Arc<Cached>, StoreError> {
        let mut all = self.cached.lock();
        if let Some(known) = all.get(&file) {
            match (known.hash(), hash) {
                _ if known.may_be(hash, length) => return Ok(known.clone()),
                (Some(here), Some(asked)) if here != asked => {
                    return Err(StoreError::ExistsDifferent { file, here, asked });
                }
                (Some(_), _) => {
                    let why = format!("file {file} has {} bytes, not {length}", known.length);
                    return Err(StoreError::Mismatch(why));
                }
                // No block was ever verified, so the earlier hash or length may be the wrong one.
                (None, _) => {}
            }
        }

        let expected = hash.map_or(Expected::Id(file), Expected::Hash);
        let is_named = self.files.lock().contains_key(&file);
        let new = Arc::new(Cached::open(
            file,
            length,
            expected,
            is_named,
            &self.cache_shared,
        )?);
        all.insert(file, new.clone());
        Ok(new)
    }

    /// Returns the length of a file of which a part has been verified. The length on disk proves
    /// nothing, because a crash may have truncated the file.
    pub fn known_length(&self, file: FileId) -> Option<u64> {
        let cached = self.cached.lock().get(&file).cloned()?;
        cached.hash().map(|_| cached.length)
    }

    /// Moves a complete file of a cache to its final name. It is not synced, because a cache
    /// verifies its files after a restart.
    pub fn seal(&self, cached: &Cached) -> Result<CommittedFile, StoreError> {
        let _publishing = self.publishing.lock();
        let committed = cached.seal()?;
        if !committed.already_there {
            self.files.lock().insert(committed.file, committed.length);
        }
        Ok(committed)
    }

    /// Writes and deletes a small file, to find out whether the cache works.
    pub fn try_write(&self) -> io::Result<()> {
        let path = self.layout.staging().join("probe");
        fs::write(&path, "\n")?;
        fs::remove_file(&path)
    }

    /// Creates the directories of a cache that was deleted while it was open.
    pub fn create_directories(&self) -> io::Result<()> {
        self.layout.create_directories()
    }

    /// Sets the stores on this machine from which large files are borrowed. Later calls have no
    /// effect.
    pub fn borrow_from(&self, dirs: &[PathBuf]) {
        let lenders = dirs
            .iter()
            .map(|dir| StoreLayout { dir: dir.clone() })
            .collect();
        let _ = self.cache_shared.lenders.set(lenders);
    }

    /// Returns true if a store on this machine has the file.
    pub fn is_on_machine(&self, file: FileId, length: u64) -> bool {
        self.cache_shared.lent(file, length).is_some()
    }

    /// Limits the size of the files whose space is allocated before all their blocks have arrived.
    pub fn limit_preallocation(&self, size_max: u64) {
        self.cache_shared
            .preallocated_size_max
            .store(size_max, std::sync::atomic::Ordering::Relaxed);
    }

    /// Returns the file, if it is borrowed and completely verified.
    pub fn borrowed(&self, file: FileId) -> Option<Arc<Cached>> {
        let known = self.cached.lock().get(&file).cloned();
        known.filter(|cached| cached.is_borrowed() && cached.is_sealed())
    }

    /// Lists the borrowed files, whether or not they are verified.
    pub fn borrowed_files(&self) -> Vec<FileId> {
        let known: Vec<Arc<Cached>> = self.cached.lock().values().cloned().collect();
        let borrowed = known.iter().filter(|cached| cached.is_borrowed());
        borrowed.map(|cached| cached.file).collect()
    }

    /// Lists all complete and partial files with their size on disk, least recently read first.
    /// Also deletes the leftovers of a crash in `partial/`, so call it before the cache is used.
    pub fn usage(&self) -> Result<Vec<(FileId, u64)>, StoreError> {
        let partial = self.layout.scan_partial()?;
        let whole: Vec<FileId> = self.files.lock().keys().copied().collect();
        let mut found = Vec::with_capacity(partial.len() + whole.len());
        let paths = whole.into_iter().map(|file| (file, self.layout.of(file).1));
        for (file, path) in paths.chain(
            partial
                .into_iter()
                .map(|file| (file, self.layout.part_of(file))),
        ) {
            // The file may have been deleted in the meantime.
            let Ok(metadata) = fs::symlink_metadata(path) else {
                continue;
            };
            found.push((
                metadata.atime(),
                file,
                metadata.blocks() * BYTES_PER_DISK_BLOCK,
            ));
        }
        found.sort_unstable();
        Ok(found
            .into_iter()
            .map(|(_, file, bytes)| (file, bytes))
            .collect())
    }

    /// Returns the size on disk of a complete or partial file, in bytes.
    pub fn size_on_disk(&self, file: FileId) -> u64 {
        let paths = [self.layout.of(file).1, self.layout.part_of(file)];
        let size = |path| {
            fs::symlink_metadata(path)
                .map_or(0, |metadata| metadata.blocks() * BYTES_PER_DISK_BLOCK)
        };
        paths.into_iter().map(size).sum()
    }

    /// Deletes a complete or partial file and returns the size that it had on disk.
    pub fn evict(&self, file: FileId) -> Result<u64, StoreError> {
        let _publishing = self.publishing.lock();
        let known = self.cached.lock().remove(&file);
        if let Some(known) = known {
            known.mark_evicted();
        }
        self.forget(file);
        self.cache_shared.open.lock().retain(|(id, _)| *id != file);
        let mut freed = 0;
        for path in [self.layout.of(file).1, self.layout.part_of(file)] {
            for path in [path.with_extension("out"), path] {
                match fs::symlink_metadata(&path) {
                    Ok(metadata) => {
                        self.disk.remove(&path)?;
                        freed += metadata.blocks() * BYTES_PER_DISK_BLOCK;
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }

        self.layout.remove_empty_directories(file);
        Ok(freed)
    }
}
