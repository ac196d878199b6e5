//! The metrics of a master.

use node::Metrics;
use node::metrics::{Histogram, labels};

use crate::core::Core;

pub(super) fn write(core: &Core, now: wire::Instant, log_writes: &Histogram, to: &mut Metrics) {
    let status = core.status(now);
    let state = core.state();
    let is_leader = core.is_ready();
    to.gauge(
        "master_is_leader",
        "1 if this master leads.",
        u8::from(is_leader),
    );
    to.gauge(
        "master_term",
        "Raft term. It increases with each election.",
        status.term,
    );

    to.gauge(
        "master_log_last_index",
        "Index of the last log entry.",
        core.last_index(),
    );
    to.gauge(
        "master_log_committed_index",
        "Index of the last committed entry.",
        status.commit_index,
    );
    to.gauge(
        "master_log_applied_index",
        "Index of the last applied entry.",
        state.index,
    );
    to.gauge(
        "master_snapshot_index",
        "Index of the last snapshot.",
        status.snapshot_index,
    );
    to.histogram(
        "master_log_write_seconds",
        "Duration of log writes, including fsync.",
        log_writes.read(),
    );

    to.gauge(
        "master_members",
        "Masters in the group.",
        state.members.len(),
    );
    to.gauge(
        "master_epoch",
        "The epoch of the primary load balancer.",
        status.epoch,
    );

    let jobs = [
        ("live", status.jobs_live),
        ("ended", status.jobs_total - status.jobs_live),
    ];
    let jobs = jobs.map(|(state, jobs)| (labels(&[("state", &state)]), jobs));
    to.gauges("master_jobs", "Jobs that are not deleted.", jobs);

    if is_leader {
        let chunks = [
            ("waiting", status.chunks_waiting),
            ("running", status.chunks_running),
        ];
        let chunks = chunks.map(|(state, chunks)| (labels(&[("state", &state)]), chunks));
        to.gauges("master_chunks", "Chunks of live jobs.", chunks);
        let help = "Workers on which chunks keep failing while they succeed elsewhere.";
        to.gauge("master_workers_suspect", help, status.workers_suspect);
    }

    to.totals(&status.totals);
    to.gauge(
        "master_record_bytes",
        "Memory used by results that are not archived.",
        state.record_bytes,
    );
    to.gauge("master_files", "Stored files.", status.files);
    to.gauge(
        "master_files_short",
        "Files with fewer replicas than configured.",
        status.files_short,
    );
}
