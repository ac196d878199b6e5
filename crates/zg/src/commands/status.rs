//! `zg status`.

use client::admin::machine::MachineNodes;
use client::escape::printable;
use client::quantity::age_text;
use client::{ClientError, json};
use launch::doctor::UpMachines;
use launch::up::record::UpRecord;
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
    let up = UpRecord::machines_for_doctor(&connection.cluster().dir);

    let value = json::status(&status, &nodes).into();
    context.output.value("status", value, || {
        let mut lines = vec![("cluster", connection.cluster().dir.display().to_string())];
        lines.extend(overview(&status, &nodes, up.as_ref()));
        lines.extend(troubled_nodes(&status, &nodes));
        let log = format!(
            "from index {}, snapshot at {}",
            status.log_first_index, status.snapshot_index
        );
        lines.push(("log", log));

        if let Some(up) = &up
            && !(up.stopped(&nodes).is_empty() && up.outdated(&status, &nodes).is_empty())
        {
            let next = format!("to start or upgrade machines: {}", up.up_command);
            lines.push(("next", next));
        }
        fields(&lines)
    });
    Ok(0)
}

fn overview(
    status: &StatusRecord,
    nodes: &[NodeRecord],
    up: Option<&UpMachines>,
) -> [(&'static str, String); 6] {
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
        ("build", build_text(status, nodes, up)),
        ("leader", leader),
        ("primary", primary),
        ("jobs", jobs),
        ("chunks", chunks),
        ("files", files_text(status)),
    ]
}

fn build_text(status: &StatusRecord, nodes: &[NodeRecord], up: Option<&UpMachines>) -> String {
    let mut build = status
        .build
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    if let Some(next) = NextBuild::of(nodes, status.build.as_ref()) {
        build += &format!("; {}", next.text());
        if !up.is_some_and(|up| up.switches_to(&next.build)) {
            build += &format!(": {}", next.next_step());
        }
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

/// One line for each kind of problem, with the affected machines.
fn troubled_nodes(status: &StatusRecord, nodes: &[NodeRecord]) -> [(&'static str, String); 9] {
    let machines = MachineNodes::among(nodes);
    let affected = |is_affected: &dyn Fn(&NodeRecord) -> bool| {
        listed(machines.iter().filter_map(|it| it.part_text(is_affected)))
    };

    let clocks = machines.iter().filter_map(|it| clock_text(it, status));
    [
        ("lost", listed(machines.iter().filter_map(lost_text))),
        (
            "draining",
            affected(&|node| node.state == NodeState::Draining),
        ),
        (
            "unready",
            affected(&|node| node.state == NodeState::Unready),
        ),
        ("unhealthy", affected(&|node| node.health.failure.is_some())),
        ("suspect", affected(&|node| node.health.is_suspect)),
        (
            "full disks",
            affected(&|node| status.full.contains(&node.node)),
        ),
        (
            "stalled disks",
            affected(&|node| node.health.disk == DiskState::Stalled),
        ),
        ("behind", listed(machines.iter().filter_map(behind_text))),
        ("wrong clocks", listed(clocks)),
    ]
}

fn lost_text(machine: &MachineNodes<'_>) -> Option<String> {
    let is_lost = |node: &NodeRecord| node.state == NodeState::Lost;
    let lost = machine.nodes.iter().filter(|node| is_lost(node));
    let silent_ms = lost.map(|node| node.health.silent_ms).min()?;
    Some(format!(
        "{} for {}",
        machine.part_text(is_lost)?,
        age_text(silent_ms)
    ))
}

fn behind_text(machine: &MachineNodes<'_>) -> Option<String> {
    let is_behind =
        |node: &NodeRecord| node.state != NodeState::Lost && node.health.entries_behind > 0;
    let behind = machine.nodes.iter().filter(|node| is_behind(node));
    let entries = behind.map(|node| node.health.entries_behind).max()?;
    Some(format!(
        "{} by {entries} entries",
        machine.part_text(is_behind)?
    ))
}

fn clock_text(machine: &MachineNodes<'_>, status: &StatusRecord) -> Option<String> {
    let mut clocks = status.clocks_wrong.iter();
    let (_, seconds) = clocks.find(|(id, _)| machine.nodes.iter().any(|it| it.node == *id))?;

    let side = if *seconds > 0 { "ahead" } else { "behind" };
    let difference = age_text(u64::from(seconds.unsigned_abs()) * 1_000);
    Some(format!("{} is {difference} {side}", machine.name()))
}

fn name_of(id: NodeId, nodes: &[NodeRecord]) -> String {
    match nodes.iter().find(|node| node.node == id) {
        Some(node) => printable(node.full_name().as_bytes()),
        None => json::node_id(id).unwrap_or_else(|| "none".into()),
    }
}

fn listed(names: impl Iterator<Item = String>) -> String {
    let names: Vec<String> = names.collect();
    if names.is_empty() {
        "none".into()
    } else {
        printable(names.join(", ").as_bytes())
    }
}
