//! A thread that checks whether the cache can be written, and creates it again if it was deleted.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use node::channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use super::Cache;

const INTERVAL: Duration = Duration::from_secs(3);

/// The main loop's handle to the thread, which exits when this is dropped.
pub(crate) struct CacheProbe {
    /// The error of each check.
    pub(crate) failures: Receiver<Option<String>>,
    _running: Sender<()>,
}

pub(crate) fn start(cache: Arc<Cache>) -> io::Result<CacheProbe> {
    let (failures_tx, failures) = unbounded();
    let (running, stop) = unbounded();
    let run = move || {
        // A worker that has stopped may be deleting its cache.
        while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // A full disk is reported as such.
            let error = cache.probe().err();
            let error = error.filter(|error| error.kind() != io::ErrorKind::StorageFull);
            let directory = cache.store.dir().display();
            let failure = error.map(|error| format!("cannot write the cache {directory}: {error}"));
            let _ = failures_tx.send(failure);
        }
    };

    thread::Builder::new()
        .name("cache-probe".into())
        .spawn(run)?;
    Ok(CacheProbe {
        failures,
        _running: running,
    })
}

impl Cache {
    pub(super) fn probe(&self) -> io::Result<()> {
        match self.store.try_write() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create_again(),
            written => written,
        }
    }

    fn create_again(&self) -> io::Result<()> {
        // Other users must not read the inputs of jobs.
        let created = DirBuilder::new().mode(0o700).create(self.store.dir());
        if !self.store.dir().is_dir() {
            return created;
        }

        tracing::warn!("the cache was deleted: creating it again");
        for file in self.files() {
            self.remove(file);
        }
        self.store.create_directories()
    }
}
