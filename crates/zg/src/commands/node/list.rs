//! `zg node list`.

use clap::Args;
use client::escape::printable;
use client::quantity::{cpus_text, size_text};
use client::shape;
use terminal::context::{CommandResult, Context};
use wire::record::NodeRecord;

use crate::ui::ids;
use crate::ui::nodes::{served, state_word};

/// List all nodes
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let nodes = context.connect()?.nodes()?;
        let output = &context.output;
        output.value("nodes", nodes.iter().map(shape::node).collect(), || {
            if output.is_quiet() {
                return ids::lines(nodes.iter().map(|node| node.node));
            }

            let rows: Vec<Vec<String>> = nodes.iter().map(row).collect();
            let headers = [
                "NAME", "ROLE", "STATE", "DUTY", ">PID", ">CPUS", ">MEMORY", ">GPUS", "SERVES",
                "VERSION", "ENDPOINT", "ID",
            ];
            output.table(&headers, &rows)
        });
        Ok(0)
    }
}

fn row(node: &NodeRecord) -> Vec<String> {
    let duty = match (node.is_leader, node.is_primary, node.is_learner) {
        (true, ..) => "leader",
        (_, true, _) => "primary",
        (.., true) => "learner",
        (false, false, false) => "",
    };
    vec![
        printable(node.full_name().as_bytes()),
        node.role.word().to_owned(),
        state_word(node).to_owned(),
        duty.to_owned(),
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
        node.node.to_string(),
    ]
}
