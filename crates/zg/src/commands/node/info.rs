//! `zg node info`.

use clap::Args;
use client::admin::machine::{role_position, state_word};
use client::escape::{printable, quoted};
use client::json;
use client::quantity::{age_text, size_text};
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::{fields, local_time};
use wire::Role;
use wire::capabilities::Capability;
use wire::capability_report::CapabilityReport;
use wire::record::{InputCounts, NodeHealth, NodeRecord};
use wire::resources::{WHOLE, thousandths_text};

use crate::ui::nodes::{duty, select_nodes, served};

const ROLE_HEADERS: [&str; 7] = ["ROLE", "STATE", "DUTY", "ID", ">PID", "VERSION", "ENDPOINT"];
const ROLE_EXPENDABLE: [&str; 3] = ["PID", "VERSION", "ENDPOINT"];

/// Show the roles and resources of a machine, or the details of one node
#[derive(Args)]
pub struct InfoCommand {
    /// Name of the machine, or the beginning of a node's ID
    node: String,
}

impl InfoCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        let mut nodes = select_nodes(&mut connection, &self.node)?;
        nodes.sort_by_key(role_position);
        let worker = nodes.iter().find(|node| node.role == Role::Worker);
        let node = worker.unwrap_or(&nodes[0]).clone();

        let inputs = connection
            .inputs()?
            .into_iter()
            .find(|inputs| inputs.node == node.node)
            .map(|inputs| inputs.counts);
        let capability_report = connection.capability_report_of(node.node)?;

        let mut value = Value::from(json::node(&node));
        value["inputs"] = inputs.as_ref().map_or(Value::Null, json::inputs);
        value["roles"] = nodes.iter().map(json::node).collect();
        value["machine"] = capability_report
            .as_ref()
            .map_or(Value::Null, capability_report_json);
        context.output.value("node", value, || {
            let mut rows = vec![
                ("name", printable(node.full_name().as_bytes())),
                ("role", node.role.word().to_owned()),
                (
                    "heartbeat",
                    format!("{} ago", age_text(node.health.silent_ms)),
                ),
            ];

            if let Some(failure) = &node.health.failure {
                rows.push(("health", printable(failure.as_bytes())));
            }
            if node.role == Role::Worker {
                rows.push(("running", format!("{} chunks", node.health.chunks_running)));
                rows.push(("serves", served(&node)));
                rows.push(("sandbox", node.sandbox.word().to_owned()));
                rows.extend(resource_rows(&node));
                rows.extend(not_enforced_rows(&node, capability_report.as_ref()));
                rows.extend(capability_report.iter().flat_map(capability_report_rows));
            }
            if matches!(node.role, Role::Master | Role::LoadBalancer) {
                rows.push((
                    "behind",
                    format!("{} log entries", node.health.entries_behind),
                ));
            }
            if let Some(counts) = inputs {
                rows.extend(input_rows(counts));
            }

            let roles: Vec<Vec<String>> = nodes.iter().map(role_row).collect();
            let output = &context.output;
            let table = output.table_with_expendable(&ROLE_HEADERS, &roles, &ROLE_EXPENDABLE);
            if worker.is_none() && nodes.len() > 1 {
                table
            } else {
                format!("{table}\n{}", fields(&rows))
            }
        });
        Ok(0)
    }
}

fn role_row(node: &NodeRecord) -> Vec<String> {
    vec![
        node.role.word().to_owned(),
        state_word(node).to_owned(),
        duty(node).unwrap_or_default().to_owned(),
        node.node.to_string(),
        node.pid.to_string(),
        node.version.clone(),
        node.endpoint.clone(),
    ]
}

/// The resources that a worker offers, and how much of them its chunks reserve and use.
fn resource_rows(node: &NodeRecord) -> Vec<(&'static str, String)> {
    let offer = &node.offer;
    let NodeHealth { held, load, .. } = &node.health;
    let amounts = |text: fn(u64) -> String, total, held, used: Option<u64>| {
        let used = used.map_or_default(|used| format!(", {} used", text(used)));
        format!("{}, {} held{used}", text(total), text(held))
    };
    let pool = |(name, size): (&String, &u64)| {
        format!(
            "{name}={size} ({} held)",
            held.named.get(name).unwrap_or(&0)
        )
    };

    let labels: Vec<String> = offer
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let cpus = amounts(
        thousandths_text,
        node.cpus_milli.into(),
        held.cpus_milli,
        load.map(|load| load.cpus_milli),
    );
    let gpus = || {
        amounts(
            thousandths_text,
            u64::from(offer.gpus) * WHOLE,
            held.gpus_milli,
            None,
        )
    };

    let mut rows = vec![
        ("cpus", cpus),
        (
            "memory",
            amounts(
                size_text,
                node.memory,
                held.memory,
                load.map(|load| load.memory),
            ),
        ),
        (
            "gpus",
            if offer.gpus > 0 {
                gpus()
            } else {
                String::new()
            },
        ),
        (
            "resources",
            offer.pools.iter().map(pool).collect::<Vec<_>>().join(", "),
        ),
        ("labels", labels.join(", ")),
        ("ends", offer.ends_at.map(local_time).unwrap_or_default()),
    ];

    rows.retain(|(_, text)| !text.is_empty());
    rows
}

/// The restrictions that a worker cannot enforce, unless a missing capability already explains
/// them.
fn not_enforced_rows(
    node: &NodeRecord,
    capability_report: Option<&CapabilityReport>,
) -> Vec<(&'static str, String)> {
    let missing_capabilities = capability_report.map_or(&[][..], |capability_report| {
        &capability_report.capabilities.missing_capabilities
    });
    json::gaps(node)
        .into_iter()
        .filter(|(cause, _)| {
            missing_capabilities
                .iter()
                .all(|missing| missing.capability != *cause)
        })
        .map(|(_, text)| ("not enforced", text.to_owned()))
        .collect()
}

/// The rows for a worker's capability report.
fn capability_report_rows(capability_report: &CapabilityReport) -> Vec<(&'static str, String)> {
    let capabilities = &capability_report.capabilities;
    let mut rows = Vec::new();
    for missing in &capabilities.missing_capabilities {
        let capability = missing.capability;
        rows.push((
            "missing",
            format!("{}: {}", capability.name(), job::consequence(capability)),
        ));
        rows.push(("  why", missing.why.clone()));
        rows.push(("  fix", missing.fix.clone()));
    }
    for unreachable in &capability_report.unreachable {
        rows.push((
            "cannot reach",
            format!("{}: {}", unreachable.address, unreachable.why),
        ));
    }

    rows.push(("scratch", capabilities.scratch.clone()));
    if let Some(mount) = &capabilities.mount {
        let jobs = quoted(format!("{mount}/job"));
        rows.push(("mount", format!("on its machine, as its user: ls {jobs}")));
    }

    // These texts come from the worker, so they are untrusted.
    rows.into_iter()
        .filter(|(_, text)| !text.is_empty())
        .map(|(name, text)| (name, printable(text.as_bytes())))
        .collect()
}

fn capability_report_json(capability_report: &CapabilityReport) -> Value {
    let mut missing_capabilities = Vec::new();
    for missing in &capability_report.capabilities.missing_capabilities {
        let capability = match missing.capability {
            Capability::Sandbox => "sandbox",
            Capability::Mount => "mount",
            Capability::Overlay => "overlay",
            Capability::Cgroups => "cgroups",
            Capability::LocalDisk => "local_disk",
        };
        missing_capabilities.push(json!({
            "capability": capability,
            "consequence": job::consequence(missing.capability),
            "why": missing.why,
            "fix": missing.fix,
        }));
    }

    let unreachable: Vec<Value> = capability_report
        .unreachable
        .iter()
        .map(|it| json!({ "node": it.node.to_string(), "address": it.address, "why": it.why }))
        .collect();
    json!({
        "missing_capabilities": missing_capabilities,
        "unreachable": unreachable,
        "scratch": capability_report.capabilities.scratch,
        "mount": capability_report.capabilities.mount,
    })
}

/// How the programs on a worker have read their inputs.
fn input_rows(counts: InputCounts) -> Vec<(&'static str, String)> {
    let InputCounts {
        opens_passthrough,
        opens_cached,
        opens_waited,
        reads_failed,
        ..
    } = counts;
    let opens = format!(
        "{opens_passthrough} passthrough, {opens_cached} by the worker ({opens_waited} had to wait)"
    );

    let mut rows = vec![
        ("errors", format!("{reads_failed} failed reads")),
        ("served", size_text(counts.bytes_served)),
        ("fetched", size_text(counts.bytes_fetched)),
        (
            "cache",
            format!(
                "{} of {}",
                size_text(counts.cache_bytes),
                size_text(counts.cache_bytes_max)
            ),
        ),
    ];

    // A worker without root sees no opens.
    if let Some(rate) = counts.hit_rate() {
        rows.insert(0, ("opens", opens));
        rows.push(("hit rate", format!("{:.0} % of opens", rate * 100.0)));
    }
    rows
}
