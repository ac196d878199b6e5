//! Keeps files in the cache between their reads, where the kernel sends no opens.
//!
//! A full cache would otherwise evict a large file together with the blocks that were fetched
//! ahead, and a sparse result would be rebuilt for each read.

use std::collections::BTreeMap;
use std::sync::Arc;

use node::Clock;
use parking_lot::Mutex;
use wire::{Duration, FileId, Instant};

use super::Pin;
use crate::mount::fetcher::{CachePin, FileCache};

/// The pinned files, each with the time of its last read.
#[derive(Default)]
pub(super) struct ReadPins(Mutex<BTreeMap<FileId, (Pin, Instant)>>);

impl ReadPins {
    /// Pins a file that is being read.
    pub(super) fn renew(&self, cache: &Arc<dyn FileCache>, file: FileId) {
        let now = Clock::new().now();
        let mut pins = self.0.lock();
        let new = || (CachePin::new(cache.clone(), file), now);
        pins.entry(file).or_insert_with(new).1 = now;
    }

    pub(super) fn release(&self, file: FileId) {
        self.0.lock().remove(&file);
    }

    /// Unpins the files whose last read was at least this long ago.
    pub(super) fn release_unread_for(&self, time: Duration) {
        let now = Clock::new().now();
        self.0
            .lock()
            .retain(|_, (_, read_at)| now < *read_at + time);
    }
}
