//! Threads for work that may block for long, and so must never wait for other work.

use std::time::Duration;
use std::{io, thread};

use node::channel::{self, Receiver, Sender};

/// A thread ends after this time without work.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);

type Work = Box<dyn FnOnce() + Send>;

/// A pool that starts a thread whenever none is idle. Its users limit the amount of work.
pub(crate) struct ThreadPool {
    name: &'static str,
    /// It has no capacity, so it accepts work only while a thread waits for some.
    work: Sender<Work>,
    idle: Receiver<Work>,
}

impl ThreadPool {
    pub(crate) fn new(name: &'static str) -> Self {
        let (work, idle) = channel::bounded(0);
        Self { name, work, idle }
    }

    /// Fails if no thread is idle, and none can be started.
    pub(crate) fn run(&self, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let Err(refused) = self.work.try_send(Box::new(work)) else {
            return Ok(());
        };

        let idle = self.idle.clone();
        thread::Builder::new()
            .name(self.name.into())
            .spawn(move || {
                refused.into_inner()();
                while let Ok(work) = idle.recv_timeout(IDLE_TIME_MAX) {
                    work();
                }
            })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn blocked_work_delays_no_other_work_and_idle_threads_are_reused() {
        let pool = ThreadPool::new("test");
        let (done, ids) = channel::unbounded();
        let barrier = Arc::new(Barrier::new(3));
        for _ in 0..3 {
            let done = done.clone();
            let barrier = barrier.clone();
            let work = move || {
                barrier.wait();
                done.send(thread::current().id()).unwrap();
            };
            pool.run(work).unwrap();
        }
        let first = Vec::from_iter(ids.iter().take(3));

        // This send waits until a thread is idle.
        let work = move || done.send(thread::current().id()).unwrap();
        pool.work.send(Box::new(work)).unwrap();
        assert!(first.contains(&ids.recv().unwrap()));
    }
}
