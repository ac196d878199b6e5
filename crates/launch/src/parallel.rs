//! Runs a network request for each of a few items at the same time.

use std::thread;

/// Calls `work` for all items at the same time. Returns each item with its result, in order.
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<(T, R)> {
    let work = &work;
    thread::scope(|scope| {
        let start = |item| scope.spawn(move || (work(&item), item));
        let threads: Vec<_> = items.into_iter().map(start).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no thread panics"))
            .map(|(found, item)| (item, found))
            .collect()
    })
}
