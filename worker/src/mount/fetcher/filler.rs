//! Threads that verify fetched blocks and write them to the cache.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use content::{Cached, FetcherTask, FetcherTaskId, Outcome, Store, StoreError, Wanted};
use node::Frame;
use node::channel::{Outbox, Receiver};
use wire::FileId;

use super::recent::{Block, Recent};

/// The cache that fetched files are stored in.
pub trait FileCache: Send + Sync + 'static {
    fn store(&self) -> &Store;
    /// Called when a file uses more disk space than before.
    fn update_size(&self, file: FileId);
    /// Called when a block was written. Returns the blocks that were dropped to free space, with
    /// their files.
    fn on_filled(&self, cached: &Arc<Cached>, block: u64) -> Vec<(FileId, u64)>;
    /// Number of files that were evicted so far.
    fn evictions(&self) -> u64;
    /// Returns the number of bytes that may be prefetched. Prefetched data must not evict other
    /// prefetched data, nor fill the disk.
    fn space_ahead(&self) -> u64;
    /// Explains the failure of a read if the files that are in use exceed the space of the cache.
    fn overflow(&self) -> Option<String>;
    /// Protects a file from eviction while it is in use. Each call must be matched by a call to
    /// `unpin`.
    fn pin(&self, file: FileId);
    fn unpin(&self, file: FileId);
    /// Evicts unneeded files other than `file`, because the disk is full. Concurrent callers wait.
    fn make_space(&self, file: FileId);
    /// Calls `cancel` if nothing needs the file. A job that starts to need the file meanwhile waits
    /// until `cancel` returns, so that its own request is not canceled.
    fn if_unneeded(&self, file: FileId, cancel: &dyn Fn());
}

/// Keeps a file in the cache until dropped.
pub struct CachePin<C: Deref<Target: FileCache>> {
    cache: C,
    pub file: FileId,
}

impl<C: Deref<Target: FileCache>> CachePin<C> {
    pub fn new(cache: C, file: FileId) -> Self {
        cache.pin(file);
        Self { cache, file }
    }
}

impl<C: Deref<Target: FileCache>> Drop for CachePin<C> {
    fn drop(&mut self) {
        self.cache.unpin(self.file);
    }
}

/// A task for a filler.
pub(super) struct FillerOrder {
    pub(super) work: FetcherTaskId,
    pub(super) task: FetcherTask,
    /// The cache file; `None` for the task that opens the file.
    pub(super) cached: Option<Arc<Cached>>,
    /// The received block or outline.
    pub(super) bytes: Frame,
}

/// The result of a task.
pub(super) struct FinishedTask {
    pub(super) work: FetcherTaskId,
    pub(super) file: FileId,
    pub(super) outcome: Outcome,
    /// The file, if the task opened it.
    pub(super) opened: Option<Arc<Cached>>,
    /// The verified block, if the task stored one.
    pub(super) block: Option<Arc<Block>>,
    /// The blocks that were dropped to free space for the stored block.
    pub(super) dropped: Vec<(FileId, u64)>,
}

/// A thread that verifies and writes blocks.
pub(super) struct Filler {
    pub(super) cache: Arc<dyn FileCache>,
    pub(super) waiting: Receiver<FillerOrder>,
    pub(super) done: Outbox<FinishedTask>,
    pub(super) bytes_fetched: Arc<AtomicU64>,
    pub(super) recent: Arc<Recent>,
}

impl Filler {
    pub(super) fn run(self) {
        while let Ok(order) = self.waiting.recv() {
            if self.done.send(self.perform(order)).is_err() {
                return;
            }
        }
    }

    fn perform(&self, order: FillerOrder) -> FinishedTask {
        let FillerOrder {
            work,
            task,
            cached,
            bytes,
        } = order;
        let mut stored = None;
        let mut dropped = Vec::new();
        let cached = match (task, cached) {
            (FetcherTask::Open(wanted), _) => return self.open(work, wanted),
            (_, cached) => cached.expect("a file is opened before it is used"),
        };

        let result = match task {
            FetcherTask::Open(_) => unreachable!("handled above"),
            FetcherTask::Fill { block, .. } => {
                let written = self.with_space(&cached, || cached.fill(block, &bytes));
                if written.is_ok() {
                    self.bytes_fetched
                        .fetch_add(bytes.len() as u64, Ordering::Relaxed);
                    dropped = self.cache.on_filled(&cached, block);
                    let offset = block * wire::limit::BLOCK_SIZE as u64;
                    let block = Arc::new(Block {
                        file: cached.file,
                        offset,
                        bytes,
                    });
                    self.recent.add(block.clone());
                    stored = Some(block);
                }
                written
            }
            FetcherTask::Check { block } => cached.recheck(block),
            FetcherTask::Outline { .. } => Ok(cached.take_outline(&bytes).is_ok()),
            FetcherTask::Seal => {
                let sealed = self.with_space(&cached, || self.cache.store().seal(&cached));
                self.cache.update_size(cached.file);
                sealed
            }
        };

        let outcome = match result {
            Ok(true) => Outcome::Right,
            Ok(false) | Err(StoreError::Mismatch(_)) => Outcome::Wrong,
            Err(error) => Outcome::Failed(error.to_string()),
        };
        FinishedTask {
            work,
            file: cached.file,
            outcome,
            opened: None,
            block: stored,
            dropped,
        }
    }

    fn open(&self, work: FetcherTaskId, wanted: Wanted) -> FinishedTask {
        let length = wanted.length.expect("a file is opened with a known length");
        let opened = self.cache.store().cached(wanted.file, wanted.hash, length);
        if let Some(error) = opened
            .as_ref()
            .ok()
            .and_then(|cached| cached.borrow().err())
        {
            tracing::debug!(file = %wanted.file, %error, "cannot read the file of a local storage node in place");
        }
        let outcome = match &opened {
            Err(error) => Outcome::Failed(error.to_string()),
            Ok(cached) if cached.is_sealed() => {
                // Another filler may be sealing the file now. This call waits until the store lists
                // the file.
                let _ = self.cache.store().seal(cached);
                Outcome::Sealed
            }
            Ok(cached) => Outcome::Opened {
                blocks: (0..content::blocks(length))
                    .map(|block| cached.state(block))
                    .collect(),
                has_outline: cached.outline().is_some(),
            },
        };
        FinishedTask {
            work,
            file: wanted.file,
            outcome,
            opened: opened.ok(),
            block: None,
            dropped: Vec::new(),
        }
    }

    /// Calls `write`. If the disk is full, evicts unneeded files and retries once. The retry
    /// happens even if this call evicted nothing, because the other filler may have freed space.
    fn with_space<T>(
        &self,
        cached: &Cached,
        write: impl Fn() -> Result<T, StoreError>,
    ) -> Result<bool, StoreError> {
        let mut written = write();
        if let Err(StoreError::DiskFull) = written {
            self.cache.make_space(cached.file);
            written = write();
        }
        written.map(|_| true)
    }
}
