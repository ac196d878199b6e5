//! The threads that read local directories.

use std::sync::LazyLock;
use std::thread;

use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuilder};

/// A login node has many CPUs, but also many users.
const THREADS_MAX: usize = 8;
/// Fewer items are freed in less time than it takes to wake a thread.
const FREED_ITEMS_MIN: usize = 5_000;

/// `None` if the user may not start more threads. The global pool of `rayon` would panic then.
static POOL: LazyLock<Option<ThreadPool>> = LazyLock::new(|| {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let builder = ThreadPoolBuilder::new().num_threads(cpus.min(THREADS_MAX));
    builder.build().ok()
});

/// Frees many items on another thread, since that takes milliseconds.
pub(super) fn free<T: Send + 'static>(items: Vec<T>) {
    if items.len() >= FREED_ITEMS_MIN
        && let Some(pool) = &*POOL
    {
        pool.spawn(|| drop(items));
    }
}

/// Maps items, and keeps their order. Each thread gets at least `per_thread_min` items, so a short
/// list starts no thread.
pub(super) fn map<T: Sync, R: Send>(
    items: &[T],
    per_thread_min: usize,
    map: impl Fn(&T) -> R + Send + Sync,
) -> Vec<R> {
    if items.len() >= 2 * per_thread_min
        && let Some(pool) = &*POOL
    {
        let items = items.par_iter().with_min_len(per_thread_min);
        return pool.install(|| items.map(map).collect());
    }
    items.iter().map(map).collect()
}
