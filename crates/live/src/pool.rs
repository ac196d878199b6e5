//! Handles requests on as many threads as they need.
//!
//! The thread that has received a request also handles it, which saves a context switch. Another
//! thread receives meanwhile, so a slow request delays no other.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, Scope};

use parking_lot::Mutex;

struct Pool<R, H> {
    requests: Mutex<R>,
    handle: H,
    threads_max: usize,
    threads: AtomicUsize,
    idle: AtomicUsize,
}

/// Calls `handle` for each request, and returns when all are handled.
pub(crate) fn serve<T>(
    requests: impl Iterator<Item = T> + Send,
    threads_max: usize,
    handle: impl Fn(T) + Sync,
) {
    let pool = Pool {
        requests: Mutex::new(requests.fuse()),
        handle,
        threads_max,
        threads: AtomicUsize::new(1),
        idle: AtomicUsize::new(0),
    };
    thread::scope(|scope| pool.work(scope));
}

impl<R: Iterator + Send, H: Fn(R::Item) + Sync> Pool<R, H> {
    fn work<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        loop {
            self.idle.fetch_add(1, Ordering::SeqCst);
            let request = self.requests.lock().next();
            let was_last = self.idle.fetch_sub(1, Ordering::SeqCst) == 1;
            let Some(request) = request else { return };

            if was_last && self.threads.load(Ordering::SeqCst) < self.threads_max {
                // If no thread can be started, later requests wait for this one.
                let started = thread::Builder::new().spawn_scoped(scope, || self.work(scope));
                self.threads
                    .fetch_add(started.is_ok().into(), Ordering::SeqCst);
            }
            (self.handle)(request);
        }
    }
}
