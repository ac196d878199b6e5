//! Removes cached files that have been deleted from the cluster.
//!
//! Nothing records which worker has cached which file, so each worker queries the masters: at
//! startup, periodically, and soon after files were deleted early, as by `zg job remove`.

use std::sync::Arc;
use std::{io, thread};

use node::Clock;
use wire::{Duration, FileId, Instant};

use super::Cache;
use crate::mount::Mount;
use crate::stage::masters::{MasterQueries, QueryError};

/// Delay between listing the cached files and querying the masters about them. It gives the masters
/// time to record results that were just uploaded.
const RECORD_TIME: Duration = Duration::from_secs(20);

/// Starts the thread that removes deleted files from the cache.
pub(crate) fn sweep(
    cache: Arc<Cache>,
    mount: Option<Arc<Mount>>,
    masters: MasterQueries,
    interval: Duration,
) -> io::Result<()> {
    let mut files = cache.files();
    let mut sweeper = Sweeper {
        cache,
        mount,
        masters,
        interval,
        clock: Clock::new(),
        last_sweep: None,
        removals: None,
    };

    let look = move || {
        loop {
            if let Err(why) = sweeper.sweep_if_due(&files) {
                tracing::warn!(
                    why = why.to_string(),
                    "cannot check which cached files still exist"
                );
                thread::sleep(interval.saturating_sub(RECORD_TIME));
            }
            files = sweeper.cache.files();
            thread::sleep(RECORD_TIME.min(interval));
        }
    };
    thread::Builder::new()
        .name("deleted".into())
        .spawn(look)
        .map(drop)
}

struct Sweeper {
    cache: Arc<Cache>,
    mount: Option<Arc<Mount>>,
    masters: MasterQueries,
    interval: Duration,
    clock: Clock,
    /// The time of the last complete sweep, and the masters' count of removals before it.
    last_sweep: Option<(Instant, u64)>,
    /// The count of removals before the last sweep, complete or not.
    removals: Option<u64>,
}

impl Sweeper {
    fn sweep_if_due(&mut self, files: &[FileId]) -> Result<(), QueryError> {
        if files.is_empty() {
            return Ok(());
        }
        let removals = self.masters.removals()?;
        let now = self.clock.now();
        let is_current =
            |(at, seen): (Instant, u64)| seen == removals && now.since(at) < self.interval;
        if self.last_sweep.is_some_and(is_current) {
            return Ok(());
        }

        let deleted = self.masters.deleted(files)?;
        let count = self.cache.remove_unused(&deleted);
        if count > 0 {
            // An open file keeps its disk space.
            if let Some(mount) = &self.mount {
                mount.close_idle_files();
            }
            tracing::info!(count, "removed deleted files from the cache");
        }

        // Pinned files need another sweep. So do the files that were cached after the listing, if
        // a removal is new.
        let is_new = self.removals.replace(removals) != Some(removals);
        let is_complete = count == deleted.len() && !is_new;
        self.last_sweep = is_complete.then_some((now, removals));
        Ok(())
    }
}
