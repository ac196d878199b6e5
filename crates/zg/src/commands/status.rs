//! `zg status`.

use client::escape::printable;
use client::quantity::age_text;
use client::{ClientError, json};
use launch::upgrade::{self, NextBuild};
use terminal::context::{CommandResult, Context};
use terminal::output::fields;
use wire::record::{DiskState, NodeRecord, StatusRecord};
use wire::{ErrorCode, NodeId, NodeState};

use super::doctor;

pub fn execute(context: &Context) -> CommandResult {
    let mut connection = context.connect()?;
    let status = connection.status().map_err(|error| match error {
        ClientError::NoMaster { .. }
        | ClientError::Refused {
            code: ErrorCode::NotLeader | ErrorCode::NotReady,
            ..
        } => doctor::explain(error.into(), connection.cluster()),
        _ => error.into(),
    })?;
    let nodes = connection.nodes()?;

    let value = json::status(&status, &nodes).into();
    context.output.value("status", value, || {
        let mut lines = vec![("cluster", connection.cluster().dir.display().to_string())];
        lines.extend(overview(&status, &nodes));
        lines.extend(troubled_nodes(&status, &nodes));
        let log = format!(
            "from index {}, snapshot at {}",
            status.log_first_index, status.snapshot_index
        );
        lines.push(("log", log));
        fields(&lines)
    });
    Ok(0)
}

fn overview(status: &StatusRecord, nodes: &[NodeRecord]) -> [(&'static str, String); 6] {
    let leader = format!(
        "{} (term {}, log index {})",
        name_of(status.leader, nodes),
        status.term,
        status.commit_index
    );
    let primary = format!(
        "{} (epoch {}, log index {})",
        name_of(status.primary.unwrap_or(NodeId::NIL), nodes),
        status.epoch,
        status.primary_index
    );
    let jobs = format!("{} live of {}", status.jobs_live, status.jobs_total);
    let chunks = format!(
        "{} running, {} waiting",
        status.chunks_running, status.chunks_waiting
    );

    [
        ("build", build_text(status, nodes)),
        ("leader", leader),
        ("primary", primary),
        ("jobs", jobs),
        ("chunks", chunks),
        ("files", files_text(status)),
    ]
}

fn build_text(status: &StatusRecord, nodes: &[NodeRecord]) -> String {
    let mut build = status
        .build
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    if let Some(next) = NextBuild::of(nodes, status.build.as_ref()) {
        build += &format!("; {}: {}", next.text(), next.next_step());
    }
    build.extend(
        upgrade::troubles(nodes)
            .take(1)
            .map(|trouble| format!("; {trouble}")),
    );
    build
}

fn files_text(status: &StatusRecord) -> String {
    let mut files = status.files.to_string();
    if status.files_short > 0 {
        files += &format!(", {} of them with missing replicas", status.files_short);
    }
    if status.files_lost > 0 {
        files += &format!(", {} of them lost. See: zg file fsck", status.files_lost);
    }
    if status.is_deletion_paused {
        files +=
            "; deletion has been paused since the restore. See: zg cluster resume-deletion --help";
    }
    files
}

/// One line for each kind of problem, with the affected nodes.
fn troubled_nodes(status: &StatusRecord, nodes: &[NodeRecord]) -> [(&'static str, String); 9] {
    let lost = nodes
        .iter()
        .filter(|node| node.state == NodeState::Lost)
        .map(|node| format!("{} for {}", name(node), age_text(node.health.silent_ms)));
    let draining = nodes
        .iter()
        .filter(|node| node.state == NodeState::Draining);
    let unready = nodes.iter().filter(|node| node.state == NodeState::Unready);
    let unhealthy = nodes.iter().filter(|node| node.health.failure.is_some());
    let suspect = nodes.iter().filter(|node| node.health.is_suspect);

    let full = nodes.iter().filter(|node| status.full.contains(&node.node));
    let stalled = nodes
        .iter()
        .filter(|node| node.health.disk == DiskState::Stalled);

    let behind = nodes
        .iter()
        .filter(|node| node.state != NodeState::Lost && node.health.entries_behind > 0)
        .map(|node| format!("{} by {} entries", name(node), node.health.entries_behind));
    let clocks = status.clocks_wrong.iter().map(|(node, seconds)| {
        let side = if *seconds > 0 { "ahead" } else { "behind" };
        let difference = age_text(u64::from(seconds.unsigned_abs()) * 1_000);
        format!("{} is {difference} {side}", name_of(*node, nodes))
    });

    [
        ("lost", listed(lost)),
        ("draining", listed(draining.map(name))),
        ("unready", listed(unready.map(name))),
        ("unhealthy", listed(unhealthy.map(name))),
        ("suspect", listed(suspect.map(name))),
        ("full disks", listed(full.map(name))),
        ("stalled disks", listed(stalled.map(name))),
        ("behind", listed(behind)),
        ("wrong clocks", listed(clocks)),
    ]
}

fn name(node: &NodeRecord) -> String {
    printable(node.full_name().as_bytes())
}

fn name_of(id: NodeId, nodes: &[NodeRecord]) -> String {
    match nodes.iter().find(|node| node.node == id) {
        Some(node) => name(node),
        None => json::node_id(id).unwrap_or_else(|| "none".into()),
    }
}

fn listed(names: impl Iterator<Item = String>) -> String {
    let names: Vec<String> = names.collect();
    if names.is_empty() {
        "none".into()
    } else {
        names.join(", ")
    }
}
