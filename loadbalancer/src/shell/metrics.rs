//! The metrics of a load balancer.

use node::Metrics;
use node::metrics::labels;

use crate::core::{LoadBalancer, StateSize};

pub(super) fn report(core: &LoadBalancer, to: &mut Metrics) {
    let StateSize {
        workers,
        jobs,
        waiting,
        held,
    } = core.totals();

    to.gauge(
        "loadbalancer_is_primary",
        "1 if this load balancer is primary.",
        u8::from(core.epoch().is_some()),
    );
    to.gauge(
        "loadbalancer_epoch",
        "The epoch, if this load balancer is primary; otherwise 0.",
        core.epoch().unwrap_or(0),
    );
    to.gauge(
        "loadbalancer_log_index",
        "Index of the last log entry received from the masters.",
        core.index(),
    );

    to.gauge("loadbalancer_workers", "Known workers.", workers);
    to.gauge("loadbalancer_jobs", "Jobs that have not ended.", jobs);
    let chunks = [("waiting", waiting), ("assigned", held)]
        .map(|(state, count)| (labels(&[("state", &state)]), count));
    to.gauges(
        "loadbalancer_chunks",
        "Chunks that have not ended, by state.",
        chunks,
    );
}
