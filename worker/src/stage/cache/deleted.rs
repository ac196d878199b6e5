//! Removes cached files that have been deleted from the cluster.
//!
//! Nothing records which worker has cached which file, so each worker queries the masters at
//! startup and then periodically.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use super::Cache;
use crate::mount::Mount;
use crate::stage::masters::MasterQueries;

/// Delay between listing the cached files and querying the masters about them. It gives the masters
/// time to record results that were just uploaded.
const RECORD_TIME: Duration = Duration::from_secs(30);

/// Starts the thread that removes deleted files from the cache.
pub(crate) fn sweep(
    cache: Arc<Cache>,
    mount: Option<Arc<Mount>>,
    masters: MasterQueries,
    interval: Duration,
) -> io::Result<()> {
    let record_time = RECORD_TIME.min(interval / 2);
    let mut files = cache.files();
    let look = move || {
        loop {
            match masters
                .deleted(&files)
                .map(|deleted| cache.remove_unused(&deleted))
            {
                Ok(0) => {}
                Ok(count) => {
                    // An open file keeps its disk space.
                    mount.iter().for_each(|mount| mount.close_idle_files());
                    tracing::info!(count, "removed deleted files from the cache");
                }
                Err(why) => tracing::warn!(
                    why = why.to_string(),
                    "cannot check which cached files still exist"
                ),
            }
            thread::sleep(interval - record_time);
            files = cache.files();
            thread::sleep(record_time);
        }
    };
    thread::Builder::new()
        .name("deleted".into())
        .spawn(look)
        .map(drop)
}
