//! `sinfo`: lists the workers as the nodes of a partition. Every partition contains all workers.

use std::ffi::OsString;

use clap::Parser;
use client::escape::printable;
use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::print;
use wire::record::{NodeRecord, RunLoad};
use wire::resources::{WHOLE, thousandths_text};
use wire::{NodeState, Role};

use crate::choice::{check_cluster, parsed};
use crate::format::{FormatPiece, columns, field_not_among, line, of_letters, of_long_names};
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
    #[arg(short = 'O', long = "Format", value_name = "FIELDS")]
    fields: Option<String>,
    /// List only the nodes that accept no jobs, with the reasons
    #[arg(short = 'R', long)]
    list_reasons: bool,
    /// Print one row for each node
    #[arg(short = 'N', long = "Node")]
    node: bool,
    /// Spell out the states
    #[arg(short, long)]
    long: bool,
    /// Print one row for the partition
    #[arg(short, long)]
    summarize: bool,
    /// Has no effect, because no partition is hidden
    #[arg(short = 'a', long = "all")]
    _all: bool,
    /// Has no effect, because rows are always exact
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
const SUMS: [&str; 5] = ["nodeai", "cpusstate", "nodes", "nodeaiot", "nodelist"];

const INFO_LETTERS: &[(char, &str, &str)] = &[
    ('A', "nodeai", "NODES(A/I)"),
    ('C', "cpusstate", "CPUS(A/I/O/T)"),
    ('D', "nodes", "NODES"),
    ('E', "reason", "REASON"),
    ('F', "nodeaiot", "NODES(A/I/O/T)"),
    ('G', "gres", "GRES"),
    ('H', "timestamp", "TIMESTAMP"),
    ('L', "defaulttime", "DEFAULTTIME"),
    ('N', "nodelist", "NODELIST"),
    ('O', "cpusload", "CPU_LOAD"),
    ('P', "partition", "PARTITION"),
    ('R', "partitionname", "PARTITION"),
    ('T', "statelong", "STATE"),
    ('a', "available", "AVAIL"),
    ('b', "features_act", "ACTIVE_FEATURES"),
    ('c', "cpus", "CPUS"),
    ('e', "freemem", "FREE_MEM"),
    ('f', "features", "AVAIL_FEATURES"),
    ('l', "time", "TIMELIMIT"),
    ('m', "memory", "MEMORY"),
    ('n', "nodehost", "HOSTNAMES"),
    ('t', "statecompact", "STATE"),
    ('u', "user", "USER"),
];
/// The fields that only `--Format` has, with their headers.
const WITHOUT_LETTER: [(&str, &str); 2] = [("allocmem", "ALLOCMEM"), ("gresused", "GRES_USED")];

impl SinfoCommand {
    fn pieces(&self, nodes: &[NodeRecord]) -> Result<Vec<FormatPiece>, Failure> {
        if let Some(fields) = &self.fields {
            return named_pieces(fields);
        }
        if let Some(format) = &self.format {
            return of_letters(format, INFO_LETTERS);
        }

        let widths = nodes.iter().map(|node| node.full_name().len() + 1);
        let name_width = widths.fold(9, usize::max);
        let default = match (self.node, self.summarize, self.long) {
            (true, _, false) => &format!("%{name_width}N %.6D %.9P %6t"),
            (true, _, true) => &format!("%{name_width}N %.6D %.9P %.11T %4c %.6m %f"),
            (false, true, _) => "%9P %.5a %.10l %.16F %N",
            (false, false, true) if self.list_reasons => "%20E %12u %19H %6t %N",
            (false, false, false) if self.list_reasons => "%20E %9u %19H %N",
            (false, false, true) => "%9P %.5a %.10l %.6D %.11T %N",
            (false, false, false) => "%9P %.5a %.10l %.6D %.6t %N",
        };
        of_letters(default, INFO_LETTERS)
    }
}

/// Parses the value of `--Format`.
fn named_pieces(fields: &str) -> Result<Vec<FormatPiece>, Failure> {
    let mut pieces = of_long_names(fields, &[]);
    for piece in &mut pieces {
        let FormatPiece::Column(column) = piece else {
            continue;
        };

        let known = INFO_LETTERS
            .iter()
            .map(|(_, field, header)| (*field, *header))
            .chain(WITHOUT_LETTER);
        let (field, header) = known
            .clone()
            .find(|(field, _)| field.eq_ignore_ascii_case(&column.field))
            .ok_or_else(|| field_not_among(&column.field, known.map(|(field, _)| field)))?;
        column.field = field.into();
        column.header = header.into();
    }
    Ok(pieces)
}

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
            && (!command.list_reasons || reason(node).is_some())
            && states
                .as_ref()
                .is_none_or(|states| states.contains(&state_of(node)))
    });

    let pieces = command.pieces(&nodes)?;
    if !command.noheader {
        print(&line(&pieces, |column| column.header.clone()));
    }

    // Nodes share a row if they agree in all displayed fields.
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

/// The short and the long name of a node's state.
pub fn state_of(node: &NodeRecord) -> (&'static str, &'static str) {
    let [idle, mixed, allocated, drained, down] = STATES;
    match node.state {
        NodeState::Lost | NodeState::Unready => down,
        NodeState::Draining => drained,
        _ if node.health.failure.is_some() => drained,
        _ if node.health.chunks_running == 0 => idle,
        _ if node.health.held.cpus_milli >= node.cpus_milli.into() => allocated,
        _ => mixed,
    }
}

/// Returns the reason why a node accepts no jobs, if there is one.
fn reason(node: &NodeRecord) -> Option<String> {
    match node.state {
        NodeState::Lost => Some("Not responding".into()),
        NodeState::Unready => Some("No load balancer".into()),
        NodeState::Draining => Some("drained".into()),
        _ => Some(printable(node.health.failure.as_ref()?.as_bytes())),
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
    let held = &first.health.held;
    // An idle worker reports no load.
    let load = first
        .health
        .load
        .or((state_of(first).0 == "idle").then(RunLoad::default));
    match field {
        "nodeai" => format!("{}/{}", counts[0], counts[1]),
        "nodeaiot" => with_total(counts),
        "cpusstate" => with_total(cpus),
        "nodes" => nodes.len().to_string(),
        "nodelist" | "nodehost" => nodes
            .iter()
            .map(|node| node.full_name())
            .collect::<Vec<_>>()
            .join(","),
        "partition" if partition == PARTITION => format!("{PARTITION}*"),
        "partition" | "partitionname" => partition.into(),
        "statecompact" => state_of(first).0.into(),
        "statelong" => state_of(first).1.into(),
        "cpus" => (first.cpus_milli / 1_000).to_string(),
        "memory" => (first.memory >> 20).to_string(),
        "gres" => listed(gres(
            u64::from(first.offer.gpus) * WHOLE,
            &first.offer.pools,
        )),
        "features" | "features_act" => listed(
            first
                .offer
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect(),
        ),
        "gresused" => listed(gres_used(first)),
        "allocmem" => (held.memory >> 20).to_string(),
        "freemem" => load.map_or("N/A".into(), |load| {
            (first.memory.saturating_sub(load.memory) >> 20).to_string()
        }),
        "cpusload" => load.map_or("N/A".into(), |load| {
            format!("{:.2}", load.cpus_milli as f64 / 1_000.0)
        }),
        "reason" => reason(first).unwrap_or("none".into()),
        "timestamp" | "user" => "Unknown".into(),
        "available" => "up".into(),
        "time" => "infinite".into(),
        "defaulttime" => "n/a".into(),
        _ => unreachable!("the format was checked, but has {field}"),
    }
}

/// The amount of each generic resource of a node that running jobs have reserved.
fn gres_used(node: &NodeRecord) -> Vec<String> {
    let held = &node.health.held;
    let mut used = Vec::new();
    if node.offer.gpus > 0 {
        used.push(format!("gpu:{}", thousandths_text(held.gpus_milli)));
    }
    for name in node.offer.pools.keys() {
        used.push(format!("{name}:{}", held.named.get(name).unwrap_or(&0)));
    }
    used
}
