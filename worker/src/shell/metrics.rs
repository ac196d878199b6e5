//! The metrics of a worker.

use node::Metrics;
use node::metrics::labels;

use super::Shell;
use crate::core::EndedCounts;

impl Shell {
    pub(super) fn report_metrics(&self, to: &mut Metrics) {
        let core = &self.core;
        to.gauge(
            "worker_slots",
            "CPUs available to programs.",
            core.slot_count(),
        );
        let chunks = [
            ("queued", core.queued_count()),
            ("running", core.running_count() as u64),
            ("unconfirmed", core.unconfirmed_count() as u64),
        ];
        let chunks = chunks.map(|(state, count)| (labels(&[("state", &state)]), count));
        to.gauges(
            "worker_chunks",
            "Chunks on this worker; unconfirmed: ended, but not yet confirmed by the masters.",
            chunks,
        );

        let EndedCounts {
            finished,
            failed,
            canceled,
        } = core.ended();
        let ended = [
            ("finished", finished),
            ("failed", failed),
            ("canceled", canceled),
        ];
        let ended = ended.map(|(outcome, count)| (labels(&[("outcome", &outcome)]), count));
        to.counters(
            "worker_chunks_ended",
            "Attempts that have ended on this worker.",
            ended,
        );

        to.gauge(
            "worker_cache_bytes",
            "Disk space used by cached inputs and results.",
            self.inputs.cache.used(),
        );
        let counts = self.inputs.counts();
        to.counter(
            "worker_input_fetched_bytes",
            "Bytes of inputs fetched from storage.",
            counts.bytes_fetched,
        );
        to.counter(
            "worker_input_read_bytes",
            "Bytes of inputs that the worker served to programs.",
            counts.bytes_served,
        );

        let opens = [
            ("past it", counts.opens_passthrough),
            ("through it", counts.opens_cached),
        ];
        let opens = opens.map(|(read, count)| (labels(&[("read", &read)]), count));
        to.counters(
            "worker_input_opens",
            "Inputs opened by programs, with kernel passthrough or through the worker. Only root sees opens.",
            opens,
        );
        to.counter(
            "worker_input_failures",
            "Failed opens and reads of inputs.",
            counts.reads_failed,
        );

        to.gauge(
            "worker_outbox_bytes",
            "Memory used by outputs that are not yet stored and confirmed.",
            self.outputs.outbox_memory,
        );
    }
}
