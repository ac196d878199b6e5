//! `zg status` and `zg version`.

use client::ClientError;
use client::quantity::age_text;
use client::shape;
use wire::health::DiskState;
use wire::record::NodeRecord;
use wire::{ErrorCode, NodeId, NodeState};

use super::context::{CommandResult, Context};
use super::doctor;
use super::output::{fields, printable};
use super::upgrade::{self, NextBuild};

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
    let name_of = |id: NodeId| match nodes.iter().find(|node| node.node == id) {
        Some(node) => printable(node.name.as_bytes()),
        None => shape::node_id(id).unwrap_or_else(|| "none".into()),
    };
    context
        .output
        .value("status", shape::status(&status, &nodes).into(), || {
            let mut files = status.files.to_string();
            if status.files_short > 0 {
                files += &format!(", {} of them with missing copies", status.files_short);
            }
            if status.files_lost > 0 {
                files += &format!(", {} of them lost. See: zg file fsck", status.files_lost);
            }
            if status.is_deletion_paused {
                files +=
                    "; none is deleted since the restore. See: zg cluster resume-deletion --help";
            }
            let clock = |(node, seconds): &(NodeId, i32)| {
                let side = if *seconds > 0 { "ahead" } else { "behind" };
                format!(
                    "{} is {} {side}",
                    name_of(*node),
                    age_text(u64::from(seconds.unsigned_abs()) * 1_000)
                )
            };
            let clocks: Vec<String> = status.clocks_wrong.iter().map(clock).collect();
            let is_lost = |node: &&NodeRecord| node.state == NodeState::Lost;
            let lost = nodes.iter().filter(is_lost);
            let draining = nodes
                .iter()
                .filter(|node| node.state == NodeState::Draining);
            let full = nodes.iter().filter(|node| status.full.contains(&node.node));
            let behind = nodes
                .iter()
                .filter(|node| !is_lost(node) && node.health.entries_behind > 0);
            let mut build = status
                .build
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default();
            if let Some(next) = NextBuild::of(&nodes, status.build.as_ref()) {
                build += &format!("; {}: {}", next.text(), next.next_step());
            }
            build.extend(
                upgrade::troubles(&nodes)
                    .take(1)
                    .map(|trouble| format!("; {trouble}")),
            );
            fields(&[
                ("cluster", connection.cluster().dir.display().to_string()),
                ("build", build),
                (
                    "leader",
                    format!(
                        "{} (term {}, log index {})",
                        name_of(status.leader),
                        status.term,
                        status.commit_index
                    ),
                ),
                (
                    "primary",
                    format!(
                        "{} (epoch {}, log index {})",
                        name_of(status.primary.unwrap_or(NodeId::NIL)),
                        status.epoch,
                        status.primary_index
                    ),
                ),
                (
                    "jobs",
                    format!("{} live of {}", status.jobs_live, status.jobs_total),
                ),
                (
                    "chunks",
                    format!(
                        "{} running, {} waiting",
                        status.chunks_running, status.chunks_waiting
                    ),
                ),
                ("files", files),
                (
                    "lost",
                    names(lost, |node| {
                        format!(" for {}", age_text(node.health.silent_ms))
                    }),
                ),
                ("draining", names(draining, |_| String::new())),
                (
                    "suspect",
                    names(nodes.iter().filter(|node| node.health.is_suspect), |_| {
                        String::new()
                    }),
                ),
                ("full disks", names(full, |_| String::new())),
                (
                    "stalled disks",
                    names(
                        nodes
                            .iter()
                            .filter(|node| node.health.disk == DiskState::Stalled),
                        |_| String::new(),
                    ),
                ),
                (
                    "behind",
                    names(behind, |node| {
                        format!(" by {} entries", node.health.entries_behind)
                    }),
                ),
                (
                    "wrong clocks",
                    if clocks.is_empty() {
                        "none".into()
                    } else {
                        clocks.join(", ")
                    },
                ),
                (
                    "log",
                    format!(
                        "from index {}, snapshot at {}",
                        status.log_first_index, status.snapshot_index
                    ),
                ),
            ])
        });
    Ok(0)
}

/// The names of nodes, each followed by a detail.
fn names<'a>(
    nodes: impl Iterator<Item = &'a NodeRecord>,
    detail: impl Fn(&NodeRecord) -> String,
) -> String {
    let names: Vec<String> = nodes
        .map(|node| printable(node.name.as_bytes()) + &detail(node))
        .collect();
    if names.is_empty() {
        "none".into()
    } else {
        names.join(", ")
    }
}

pub fn version(context: &Context) -> CommandResult {
    let version = env!("CARGO_PKG_VERSION");
    context
        .output
        .value("version", version.into(), || format!("zg {version}"));
    Ok(0)
}
