//! Deletes leftover files on a helper thread, because a run may leave a million of them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io, thread};

use node::channel::{self, Orders};
use node::remove::{metadata, move_away, remove_tree};

/// Maximum number of trees that are queued for deletion. Further trees are deleted by the caller.
const WAITING_MAX: usize = 1024;

/// Moves trees to the trash directory and deletes them on a thread.
#[derive(Debug)]
pub(crate) struct Sweeper {
    trash: PathBuf,
    number: u64,
    orders: Orders<PathBuf>,
    /// Number of trees that are not yet deleted.
    pending: Arc<AtomicUsize>,
}

impl Sweeper {
    pub(crate) fn start(trash: PathBuf) -> io::Result<Self> {
        let (orders, waiting) = channel::to_helper::<PathBuf>(WAITING_MAX);
        let pending = Arc::new(AtomicUsize::new(0));
        let count = pending.clone();
        thread::Builder::new()
            .name("sweeper".into())
            .spawn(move || {
                while let Ok(path) = waiting.recv() {
                    remove(&path);
                    count.fetch_sub(1, Ordering::Relaxed);
                }
            })?;
        Ok(Self {
            trash,
            number: 0,
            orders,
            pending,
        })
    }

    /// True while deletions are pending that will free disk space.
    pub(crate) fn is_busy(&self) -> bool {
        self.pending.load(Ordering::Relaxed) > 0
    }

    /// Moves a file or tree to the trash, to be deleted soon.
    pub(crate) fn discard(&mut self, path: &Path) -> io::Result<()> {
        self.number += 1;
        let to = self.trash.join(self.number.to_string());
        match move_away(path, &to) {
            // The error is the same if a program has deleted the trash.
            Err(_) if metadata(path)?.is_none() => return Ok(()),
            renamed => renamed?,
        }
        self.pending.fetch_add(1, Ordering::Relaxed);
        if let Err(full) = self.orders.try_send(to) {
            self.pending.fetch_sub(1, Ordering::Relaxed);
            remove(&full.into_inner());
        }
        Ok(())
    }

    /// Deletes the whole trash now: on a full disk, it may hold the space that is needed.
    pub(crate) fn empty_trash(&self) -> io::Result<()> {
        remove_tree(&self.trash)?;
        fs::create_dir_all(&self.trash)
    }
}

fn remove(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(path = %path.display(), %error, "cannot delete: left until the next start");
    }
}
