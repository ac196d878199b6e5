//! `zg node list`.

use clap::Args;
use client::admin::machine::{ServerNodes, state_word};
use client::escape::printable;
use client::json;
use client::quantity::{cpus_text, size_text};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::NodeRecord;

use crate::ui::ids;
use crate::ui::nodes::served;

const HEADERS: [&str; 11] = [
    "NAME", "ROLE", "STATE", "DUTY", ">PID", ">CPUS", ">MEMORY", ">GPUS", "SERVES", "VERSION",
    "ENDPOINT",
];

/// List all servers and nodes
///
/// Each server is shown as one line. To see its processes, run: zg node info SERVER. With --json or
/// --quiet, each process is listed separately.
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

            let servers = ServerNodes::among(&nodes);
            let mut rows: Vec<Vec<String>> = servers.iter().map(server_row).collect();
            let in_servers: Vec<&NodeRecord> =
                servers.iter().flat_map(ServerNodes::nodes).collect();
            rows.extend(
                nodes
                    .iter()
                    .filter(|node| !in_servers.contains(node))
                    .map(row),
            );

            let mut lines = vec![table(output, &rows).trim_end().to_owned()];
            lines.extend(nodes.iter().filter_map(health_line));
            lines.join("\n")
        });
        Ok(0)
    }
}

/// Formats the rows of nodes or servers.
pub fn table(output: &Output, rows: &[Vec<String>]) -> String {
    let expendable = ["PID", "VERSION", "ENDPOINT", "SERVES", "DUTY"];
    output.table_with_expendable(&HEADERS, rows, &expendable)
}

fn health_line(node: &NodeRecord) -> Option<String> {
    let failure = node.health.failure.as_ref()?;
    let line = format!("health_command of {}: {failure}", node.full_name());
    Some(printable(line.as_bytes()))
}

/// The row of a server's master, with the name, state and duties of the whole server.
fn server_row(server: &ServerNodes<'_>) -> Vec<String> {
    let state = state_word(server.master);
    let state = match server.nodes().all(|node| state_word(node) == state) {
        true => state.to_owned(),
        false => {
            let unwell = server.nodes().filter(|node| state_word(node) != "up");
            let states = unwell.map(|node| format!("{}:{}", node.role, state_word(node)));
            Vec::from_iter(states).join(",")
        }
    };
    let duties = server.nodes().map(duty).filter(|duty| !duty.is_empty());

    let own = [
        printable(server.name().as_bytes()),
        "server".into(),
        state,
        Vec::from_iter(duties).join(","),
        "-".into(),
    ];
    let of_master = row(server.master).split_off(own.len());
    own.into_iter().chain(of_master).collect()
}

fn duty(node: &NodeRecord) -> &'static str {
    match (node.is_leader, node.is_primary, node.is_learner) {
        (true, ..) => "leader",
        (_, true, _) => "primary",
        (.., true) => "learner",
        (false, false, false) => "",
    }
}

pub fn row(node: &NodeRecord) -> Vec<String> {
    vec![
        printable(node.full_name().as_bytes()),
        node.role.word().to_owned(),
        state_word(node).to_owned(),
        duty(node).to_owned(),
        node.pid.to_string(),
        if node.cpus_milli == 0 {
            "-".into()
        } else {
            cpus_text(node.cpus_milli)
        },
        if node.memory == 0 {
            "-".into()
        } else {
            size_text(node.memory)
        },
        if node.offer.gpus == 0 {
            "-".into()
        } else {
            node.offer.gpus.to_string()
        },
        served(node),
        printable(node.version.as_bytes()),
        printable(node.endpoint.as_bytes()),
    ]
}
