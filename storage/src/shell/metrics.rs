//! The metrics of a storage node. The traffic metrics of `put_block` and `file_response` count the
//! bytes of files.

use content::Store;
use node::Metrics;

use crate::core::{Storage, StorageCounts};

pub(super) fn report(core: &Storage, store: &Store, to: &mut Metrics) {
    let (files, bytes) = store.totals();
    let StorageCounts {
        replicas,
        scrubbed_files,
        scrubbed_bytes,
        damaged_files,
    } = core.counts();

    to.gauge("storage_files", "Stored files.", files);
    to.gauge(
        "storage_file_bytes",
        "Total size of the stored files.",
        bytes,
    );
    to.gauge(
        "storage_uploads",
        "Uploads in progress.",
        core.upload_count(),
    );

    to.counter(
        "storage_replicas_created",
        "Files replicated to other storage nodes.",
        replicas,
    );
    to.counter(
        "storage_scrubbed_files",
        "Files read again to detect damage.",
        scrubbed_files,
    );
    to.counter(
        "storage_scrubbed_bytes",
        "Bytes read again to detect damage.",
        scrubbed_bytes,
    );
    to.counter(
        "storage_damaged_files",
        "Missing and damaged files found.",
        damaged_files,
    );
}
