//! `sinfo`: the workers as the nodes of a partition. Every partition has all of them.

use std::ffi::OsString;

use clap::Parser;
use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::print;
use wire::record::NodeRecord;
use wire::resources::WHOLE;
use wire::{NodeState, Role};

use crate::choice::{check_cluster, parsed};
use crate::format::{columns, line, of_letters};
use crate::place::{gres, hosts};
use crate::{Context, PARTITION};

/// Show the nodes
#[derive(Parser)]
#[command(
    name = "sinfo",
    no_binary_name = true,
    disable_help_flag = true,
    infer_long_args = true
)]
pub struct SinfoCommand {
    #[arg(short = 'h', long)]
    noheader: bool,
    #[arg(short = 'o', long, value_name = "FORMAT")]
    format: Option<String>,
    /// One row for each node
    #[arg(short = 'N', long = "Node")]
    node: bool,
    /// Spell out the states
    #[arg(short, long)]
    long: bool,
    /// One row for the partition
    #[arg(short, long)]
    summarize: bool,
    /// No partition is hidden anyway
    #[arg(short = 'a', long = "all")]
    _all: bool,
    /// Rows are exact anyway
    #[arg(short = 'e', long = "exact")]
    _exact: bool,
    #[arg(short, long, value_name = "LIST", default_value = PARTITION)]
    partition: String,
    #[arg(short = 'M', long, value_name = "LIST")]
    clusters: Option<String>,
    #[arg(short = 't', long, value_name = "LIST")]
    states: Option<String>,
    #[arg(short, long, value_name = "LIST")]
    nodes: Option<String>,
}

/// The short and the long name of each state.
const STATES: [(&str, &str); 5] = [
    ("idle", "idle"),
    ("mix", "mixed"),
    ("alloc", "allocated"),
    ("drain", "drained"),
    ("down", "down"),
];
/// The fields that summarize the nodes of a row.
const SUMS: [&str; 5] = ["nodes_ai", "cpus_aiot", "nodes", "nodes_aiot", "nodelist"];

const INFO_LETTERS: &[(char, &str, &str)] = &[
    ('A', "nodes_ai", "NODES(A/I)"),
    ('C', "cpus_aiot", "CPUS(A/I/O/T)"),
    ('D', "nodes", "NODES"),
    ('F', "nodes_aiot", "NODES(A/I/O/T)"),
    ('G', "gres", "GRES"),
    ('N', "nodelist", "NODELIST"),
    ('P', "partition", "PARTITION"),
    ('R', "partition_name", "PARTITION"),
    ('T', "long_state", "STATE"),
    ('a', "up", "AVAIL"),
    ('c', "cpus", "CPUS"),
    ('f', "features", "AVAIL_FEATURES"),
    ('l', "infinite", "TIMELIMIT"),
    ('m', "memory", "MEMORY"),
    ('n', "hostname", "HOSTNAMES"),
    ('t', "state", "STATE"),
];

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<SinfoCommand>(words)?;
    check_cluster(command.clusters.as_deref())?;
    let names = command.nodes.as_deref().map(hosts).transpose()?;
    let states = command.states.as_deref().map(parse_states).transpose()?;

    let mut connection = context.connect()?;
    let user = connection.own_account()?;
    let mut nodes = connection.nodes()?;
    nodes.retain(|node| {
        let has_name = names.as_ref().is_none_or(|names| {
            names
                .iter()
                .any(|name| node.node_name().matches(name, user))
        });
        node.role == Role::Worker
            && has_name
            && states
                .as_ref()
                .is_none_or(|states| states.contains(&state_of(node)))
    });

    let name_width = nodes
        .iter()
        .map(|node| node.full_name().len() + 1)
        .max()
        .unwrap_or(0)
        .max(9);
    let default = match (command.node, command.summarize, command.long) {
        (true, _, false) => format!("%{name_width}N %.6D %.9P %6t"),
        (true, _, true) => format!("%{name_width}N %.6D %.9P %.11T %4c %.6m %f"),
        (false, true, _) => "%9P %.5a %.10l %.16F %N".into(),
        (false, false, true) => "%9P %.5a %.10l %.6D %.11T %N".into(),
        (false, false, false) => "%9P %.5a %.10l %.6D %.6t %N".into(),
    };
    let pieces = of_letters(&command.format.unwrap_or(default), INFO_LETTERS)?;
    if !command.noheader {
        print(&line(&pieces, |column| column.header.clone()));
    }

    // Nodes share a row if it shows nothing in which they differ.
    let mut groups: Vec<(Vec<String>, Vec<&NodeRecord>)> = Vec::new();
    for node in &nodes {
        let own = columns(&pieces).filter(|column| !SUMS.contains(&&*column.field));
        let key: Vec<String> = own
            .map(|column| field(&[node], PARTITION, &column.field))
            .collect();
        match groups
            .iter_mut()
            .find(|(other, _)| !command.node && *other == key)
        {
            Some((_, group)) => group.push(node),
            None => groups.push((key, vec![node])),
        }
    }

    for partition in command.partition.split(',') {
        for (_, group) in &groups {
            print(&line(&pieces, |column| {
                field(group, partition, &column.field)
            }));
        }
    }
    Ok(0)
}

fn parse_states(list: &str) -> Result<Vec<(&'static str, &'static str)>, Failure> {
    let state = |word: &str| {
        let found = STATES
            .into_iter()
            .find(|(short, long)| [short, long].iter().any(|it| it.eq_ignore_ascii_case(word)));
        found.ok_or_else(|| {
            Failure::usage(format!(
                "--states: '{word}' is not idle, mix, alloc, drain or down"
            ))
        })
    };
    list.split(',').map(state).collect()
}

fn state_of(node: &NodeRecord) -> (&'static str, &'static str) {
    let [idle, mixed, allocated, drained, down] = STATES;
    match node.state {
        NodeState::Lost => down,
        NodeState::Draining => drained,
        _ if node.health.failure.is_some() => drained,
        _ if node.health.chunks_running == 0 => idle,
        _ if node.health.held.cpus_milli >= node.cpus_milli.into() => allocated,
        _ => mixed,
    }
}

/// The value of a field for the nodes of a row.
fn field(nodes: &[&NodeRecord], partition: &str, field: &str) -> String {
    // Allocated, idle, and other.
    let mut counts = [0; 3];
    let mut cpus = [0; 3];
    for node in nodes {
        let total = u64::from(node.cpus_milli / 1_000);
        let used = node.health.held.cpus_milli.div_ceil(1_000).min(total);
        let kind = match state_of(node).0 {
            "down" | "drain" => 2,
            "idle" => 1,
            _ => 0,
        };
        counts[kind] += 1;
        cpus[0] += used;
        cpus[kind.max(1)] += total - used;
    }

    let with_total = |[allocated, idle, other]: [u64; 3]| {
        format!("{allocated}/{idle}/{other}/{}", allocated + idle + other)
    };
    let listed = |words: Vec<String>| {
        if words.is_empty() {
            "(null)".into()
        } else {
            words.join(",")
        }
    };

    let first = nodes[0];
    match field {
        "nodes_ai" => format!("{}/{}", counts[0], counts[1]),
        "nodes_aiot" => with_total(counts),
        "cpus_aiot" => with_total(cpus),
        "nodes" => nodes.len().to_string(),
        "nodelist" | "hostname" => nodes
            .iter()
            .map(|node| node.full_name())
            .collect::<Vec<_>>()
            .join(","),
        "partition" if partition == PARTITION => format!("{PARTITION}*"),
        "partition" | "partition_name" => partition.into(),
        "state" => state_of(first).0.into(),
        "long_state" => state_of(first).1.into(),
        "cpus" => (first.cpus_milli / 1_000).to_string(),
        "memory" => (first.memory >> 20).to_string(),
        "gres" => listed(gres(
            u64::from(first.offer.gpus) * WHOLE,
            &first.offer.pools,
        )),
        "features" => listed(
            first
                .offer
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect(),
        ),
        word => word.into(),
    }
}
