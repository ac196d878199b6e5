//! `zg node list`.

use std::collections::BTreeSet;

use clap::Args;
use client::admin::machine::MachineNodes;
use client::escape::printable;
use client::json;
use client::quantity::{cpus_text, size_text};
use terminal::context::{CommandResult, Context};
use wire::record::NodeRecord;

use crate::ui::ids;
use crate::ui::nodes::{duty, served, use_cells};

const HEADERS: [&str; 10] = [
    "NAME", "ROLES", "STATE", "DUTY", ">CPUS", ">MEMORY", ">%CPU", ">%MEM", "SERVES", "VERSION",
];
/// The columns that are added if a machine has GPUs, and their position.
const GPU_HEADERS: [&str; 2] = [">GPUS", ">GPUS BUSY"];
const GPU_POSITION: usize = 8;
const EXPENDABLE: [&str; 3] = ["VERSION", "SERVES", "DUTY"];

/// List the machines of the cluster
///
/// CPUS, MEMORY and GPUS are what a worker offers. %CPU, %MEM and GPUS BUSY are the use of its
/// whole machine, including other people's programs.
///
/// A machine runs one node for each of its roles. To see them, run: zg node info NAME. With --json
/// or --quiet, each node is listed separately.
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let nodes = context.connect()?.nodes()?;
        let output = &context.output;
        output.value("nodes", nodes.iter().map(json::node).collect(), || {
            if output.is_quiet() {
                return ids::lines(nodes.iter().map(|node| node.node));
            }

            let mut headers = HEADERS.to_vec();
            let shows_gpus = nodes.iter().any(has_gpus);
            if shows_gpus {
                headers.splice(GPU_POSITION..GPU_POSITION, GPU_HEADERS);
            }
            let machines = MachineNodes::among(&nodes);
            let rows = Vec::from_iter(machines.iter().map(|machine| row(machine, shows_gpus)));
            let table = output.table_with_expendable(&headers, &rows, &EXPENDABLE);

            let mut lines = vec![table.trim_end().to_owned()];
            lines.extend(nodes.iter().filter_map(health_line));
            lines.join("\n")
        });
        Ok(0)
    }
}

fn health_line(node: &NodeRecord) -> Option<String> {
    let failure = node.health.failure.as_ref()?;
    let line = format!("{} is unhealthy: {failure}", node.full_name());
    Some(printable(line.as_bytes()))
}

fn has_gpus(node: &NodeRecord) -> bool {
    node.offer.gpus > 0 || node.health.machine_use.is_some_and(|it| it.gpus > 0)
}

fn row(machine: &MachineNodes<'_>, shows_gpus: bool) -> Vec<String> {
    let nodes = || machine.nodes.iter();
    let duties = Vec::from_iter(nodes().filter_map(|node| duty(node)));
    let versions = BTreeSet::from_iter(nodes().map(|node| node.version.as_str()));

    let worker = machine.worker();
    let cpus = worker.map(|worker| cpus_text(worker.cpus_milli));
    let memory = worker.map(|worker| size_text(worker.memory));
    let gpus = worker
        .filter(|worker| worker.offer.gpus > 0)
        .map(|worker| worker.offer.gpus.to_string());
    let [cpu_use, memory_use, gpu_use] = use_cells(worker.and_then(|it| it.health.machine_use));

    let mut row = vec![
        machine.name(),
        machine.roles_text(),
        machine.state_text(),
        duties.join(","),
        cpus.unwrap_or_else(|| "-".into()),
        memory.unwrap_or_else(|| "-".into()),
        cpu_use,
        memory_use,
        worker.map(served).unwrap_or_default(),
        Vec::from_iter(versions).join(","),
    ];
    if shows_gpus {
        let cells = [gpus.unwrap_or_else(|| "-".into()), gpu_use];
        row.splice(GPU_POSITION..GPU_POSITION, cells);
    }
    row
}
