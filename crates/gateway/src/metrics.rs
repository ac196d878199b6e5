//! Metrics of the cluster, in the OpenMetrics text format.

use client::Connection;
use node::Metrics;
use node::metrics::{CONTENT_TYPE, labels};
use wire::record::{NodeRecord, StatusRecord};
use wire::{NodeState, Role};

use crate::call::Call;
use crate::reply::{self, ApiResult};

pub const PLAIN: &str = "text/plain; charset=utf-8";

pub fn show(connection: &mut Connection, call: &Call) -> ApiResult {
    let status = connection.status()?;
    let nodes = connection.nodes()?;

    let mut metrics = Metrics::default();
    add_status(&mut metrics, &status);
    add_nodes(&mut metrics, &nodes);

    // Prometheus requests the OpenMetrics content type. Generated clients reject it, so they get
    // plain text.
    let is_wanted = call
        .header("accept")
        .is_some_and(|types| types.contains("openmetrics-text"));
    Ok(reply::bytes(
        if is_wanted { CONTENT_TYPE } else { PLAIN },
        metrics.finish(),
    ))
}

fn add_status(metrics: &mut Metrics, status: &StatusRecord) {
    metrics.gauge("jobs_live", "Jobs that have not ended.", status.jobs_live);
    metrics.gauge(
        "jobs",
        "Jobs, including those that have ended.",
        status.jobs_total,
    );
    metrics.gauge("chunks_running", "Running chunks.", status.chunks_running);
    metrics.gauge("chunks_waiting", "Waiting chunks.", status.chunks_waiting);

    metrics.gauge("files", "Stored files.", status.files);
    metrics.gauge(
        "under_replicated_files",
        "Stored files with fewer replicas than required.",
        status.files_short,
    );

    metrics.gauge(
        "log_index",
        "Index of the last committed log entry.",
        status.commit_index,
    );
    metrics.gauge(
        "leader_term",
        "Raft term of the leader; grows with each election.",
        status.term,
    );
    metrics.gauge(
        "primary_epoch",
        "Epoch of the primary load balancer; grows with each failover.",
        status.epoch,
    );
    metrics.totals(&status.totals);
}

fn add_nodes(metrics: &mut Metrics, nodes: &[NodeRecord]) {
    let mut per_node = |name: &str, help: &str, value: &dyn Fn(&NodeRecord) -> f64| {
        metrics.gauges(
            name,
            help,
            nodes.iter().map(|node| (labels_of(node), value(node))),
        );
    };

    per_node(
        "node_up",
        "1 if the node is connected, 0 if it is lost.",
        &|node| f64::from(u8::from(node.state != NodeState::Lost)),
    );
    per_node(
        "node_silent_seconds",
        "Time since the node's last heartbeat.",
        &|node| node.health.silent_ms as f64 / 1000.0,
    );
    per_node(
        "node_entries_behind",
        "Log entries that the node has not received yet.",
        &|node| node.health.entries_behind as f64,
    );
    per_node(
        "node_chunks_running",
        "Chunks running on the node.",
        &|node| node.health.chunks_running as f64,
    );

    let workers = nodes.iter().filter(|node| node.role == Role::Worker);
    let cpus = workers.map(|node| (labels_of(node), f64::from(node.cpus_milli) / 1000.0));
    metrics.gauges("worker_cpus", "CPUs that the worker offers.", cpus);
}

/// The ID keeps the series of two nodes apart if one machine runs both in the same role.
fn labels_of(node: &NodeRecord) -> String {
    labels(&[
        ("node", &node.full_name()),
        ("role", &node.role),
        ("id", &node.node),
    ])
}
