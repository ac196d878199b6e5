//! `zg node`: list, drain, add and remove the processes of a cluster.

use clap::Subcommand;
use client::quantity::{age_text, cpus_text, size_text};
use client::{Connection, shape};
use serde_json::{Value, json};
use wire::health::DiskState;
use wire::record::{InputCounts, NodeHealth, NodeRecord};
use wire::resources::{WHOLE, thousandths_text};
use wire::{Duration, ErrorCode, NodeState, Role};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::{fields, local_time, printable};

#[derive(Subcommand)]
pub enum NodeCommand {
    /// List all nodes
    List,
    /// Show the details of a node
    Info {
        /// Name of the node, or the beginning of its ID
        node: String,
    },
    /// Drain a node so that it can be stopped safely
    ///
    /// A worker finishes its running chunks and returns the waiting ones, a load balancer hands over to another one,
    /// and the files of a storage node are copied to others. The node stays drained across restarts, until
    /// `zg node undrain`. Masters can be stopped at any time.
    Drain {
        /// Name of the node, or the beginning of its ID
        node: String,
        /// Wait until the node can be stopped
        #[arg(long)]
        wait: bool,
    },
    /// Return a drained node to service
    Undrain {
        /// Name of the node, or the beginning of its ID
        node: String,
    },
    /// Let workers finish their running chunks, and then start the installed program
    ///
    /// They take no new chunks meanwhile. `zg node undrain` cancels the restart.
    Restart {
        /// Name of the worker, or the beginning of its ID
        #[arg(required_unless_present = "all")]
        node: Option<String>,
        /// Restart all workers except guests
        #[arg(long, conflicts_with = "node")]
        all: bool,
        /// Wait until they have restarted
        #[arg(long)]
        wait: bool,
    },
    /// Remove a node that will never come back
    ///
    /// Its key is refused from now on. Files that a storage node had are copied again from other nodes.
    Forget {
        /// Name of the node, or the beginning of its ID
        node: String,
        /// Accept the loss of files that only this node had
        #[arg(long)]
        force: bool,
    },
    /// Remove a master from the group permanently
    ///
    /// The master exits and can never return. To replace it: zg invite master
    RemoveMaster {
        /// Name of the node, or the beginning of its ID
        node: String,
    },
    #[command(flatten)]
    Selling(super::ledger::LedgerSubcommand<super::ledger::BelowNode>),
}

impl NodeCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Selling(command) => command.execute(context),
            Self::List => list(context),
            Self::Info { node } => info(context, &node),
            Self::Drain { node, wait } => drain(context, &node, wait),
            Self::Undrain { node } => undrain(context, &node),
            Self::Restart { node, wait, all: _ } => {
                super::upgrade::restart(context, node.as_deref(), wait)
            }
            Self::Forget { node, force } => forget(context, &node, force),
            Self::RemoveMaster { node } => remove_master(context, &node),
        }
    }
}

fn list(context: &Context) -> CommandResult {
    let nodes = context.connect()?.nodes()?;
    let output = &context.output;
    output.value("nodes", nodes.iter().map(shape::node).collect(), || {
        let row = |node: &NodeRecord| {
            let duty = match (node.is_leader, node.is_primary, node.is_learner) {
                (true, ..) => "leader",
                (_, true, _) => "primary",
                (.., true) => "learner",
                (false, false, false) => "",
            };
            vec![
                printable(node.name.as_bytes()),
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
        };
        let rows: Vec<Vec<String>> = nodes.iter().map(row).collect();
        let headers = [
            "NAME", "ROLE", "STATE", "DUTY", ">PID", ">CPUS", ">MEMORY", ">GPUS", "SERVES",
            "VERSION", "ENDPOINT", "ID",
        ];
        output.table(&headers, &rows)
    });
    Ok(0)
}

pub fn state_word(node: &NodeRecord) -> &'static str {
    match node.state {
        NodeState::Up if node.is_restarting => "restarting",
        NodeState::Up if node.health.disk != DiskState::Ok => node.health.disk.word(),
        NodeState::Up if node.health.is_suspect => "suspect",
        state => state.word(),
    }
}

/// What a worker offers, what its chunks hold and use, and what it cannot enforce.
fn resource_rows(node: &NodeRecord) -> Vec<(&'static str, String)> {
    let (offer, NodeHealth { held, load, .. }) = (&node.offer, &node.health);
    let amounts = |text: fn(u64) -> String, total, held, used: Option<u64>| {
        let used = used.map_or(String::new(), |used| format!(", {} used", text(used)));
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
    rows.extend(
        shape::not_enforced(node)
            .into_iter()
            .map(|text| ("not enforced", text.to_owned())),
    );
    rows
}

/// The accounts whose jobs a worker runs.
fn served(node: &NodeRecord) -> String {
    shape::served_account(node)
        .unwrap_or_else(|| if node.role == Role::Worker { "all" } else { "" }.into())
}

fn info(context: &Context, name: &str) -> CommandResult {
    let mut connection = context.connect()?;
    let node = select(&mut connection, name)?;
    let inputs = connection
        .inputs()?
        .into_iter()
        .find(|inputs| inputs.node == node.node)
        .map(|inputs| inputs.counts);
    let mut value = Value::from(shape::node(&node));
    value["inputs"] = inputs.as_ref().map_or(Value::Null, shape::inputs);
    context.output.value("node", value, || {
        let mut rows = vec![
            ("name", printable(node.name.as_bytes())),
            ("id", node.node.to_string()),
            ("role", node.role.word().to_owned()),
            ("state", state_word(&node).to_owned()),
            ("endpoint", printable(node.endpoint.as_bytes())),
            ("heartbeat", format!("{} ago", age_text(node.health.silent_ms))),
        ];
        if node.role == Role::Worker {
            rows.push(("running", format!("{} chunks", node.health.chunks_running)));
            rows.push(("serves", served(&node)));
            rows.push(("sandbox", node.sandbox.word().to_owned()));
            rows.extend(resource_rows(&node));
        }
        if matches!(node.role, Role::Master | Role::LoadBalancer) {
            rows.push(("behind", format!("{} log entries", node.health.entries_behind)));
        }
        if let Some(counts) = inputs {
            let InputCounts { opens_passthrough, opens_cached, opens_waited, reads_failed, .. } = counts;
            let opens =
                format!("{opens_passthrough} passthrough, {opens_cached} by the worker ({opens_waited} had to wait)");
            rows.push(("opens", opens));
            rows.push(("errors", format!("{reads_failed} failed reads")));
            rows.push(("served", size_text(counts.bytes_served)));
            rows.push(("fetched", size_text(counts.bytes_fetched)));
            rows.push(("cache", format!("{} of {}", size_text(counts.cache_bytes), size_text(counts.cache_bytes_max))));
            rows.extend(counts.hit_rate().map(|rate| ("hit rate", format!("{:.0} % of opens", rate * 100.0))));
        }
        fields(&rows)
    });
    Ok(0)
}

/// Finds a node by its name or the beginning of its ID.
pub fn select(connection: &mut Connection, name: &str) -> Result<NodeRecord, Failure> {
    let mut found: Vec<NodeRecord> = connection
        .nodes()?
        .into_iter()
        .filter(|node| node.name == name || node.node.to_string().starts_with(name))
        .collect();
    match found.len() {
        1 => Ok(found.remove(0)),
        0 => Err(
            Failure::new(ErrorCode::NodeUnknown, format!("no node '{name}'"))
                .hint("See: zg node list"),
        ),
        _ => {
            let message = format!("'{name}' matches {} nodes", found.len());
            Err(Failure::usage(message).hint("See: zg node list"))
        }
    }
}

fn drain(context: &Context, name: &str, wait: bool) -> CommandResult {
    let mut connection = context.connect()?;
    let node = select(&mut connection, name)?;
    connection
        .drain_node(node.node, true)
        .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
    let mut blocker = stop_blocker(&mut connection, &node)?;
    // Work that was assigned before the drain may still be on its way to the node, so the node must be idle in several
    // consecutive polls.
    let mut idle_polls = 0;
    while wait && idle_polls < IDLE_POLLS {
        std::thread::sleep(POLL_INTERVAL);
        blocker = stop_blocker(&mut connection, &node)?;
        idle_polls = if blocker.is_none() { idle_polls + 1 } else { 0 };
    }
    let value = json!({"id": node.node.to_string(), "name": node.name, "state": "draining", "waits_for": blocker});
    context.output.value("node", value, || {
        let state = blocker.map_or_else(
            || "drained; it can be stopped".into(),
            |blocker| format!("draining; do not stop it yet: {blocker}"),
        );
        format!("{} is {state}\n", node.name)
    });
    Ok(0)
}

/// Interval for polling a node that is being drained.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of consecutive polls that must find the node idle. Workers report their running chunks once a second.
const IDLE_POLLS: u32 = 5;

/// Returns why a draining node cannot be stopped yet, or `None` if it can.
fn stop_blocker(connection: &mut Connection, node: &NodeRecord) -> Result<Option<String>, Failure> {
    let nodes = connection.nodes()?;
    let Some(now) = nodes.iter().find(|now| now.node == node.node) else {
        return Ok(None);
    };
    Ok(match now.role {
        Role::Worker => Some(now.health.chunks_running)
            .filter(|count| *count > 0)
            .map(|it| format!("{it} chunks are running")),
        Role::LoadBalancer => now
            .is_primary
            .then(|| "no other load balancer has taken over yet".into()),
        Role::Storage => {
            let is_staying = |it: &NodeRecord| {
                it.role == Role::Storage && it.node != node.node && it.state != NodeState::Draining
            };
            let status = connection.status()?;
            match status.files_short {
                _ if status.files > 0 && !nodes.iter().any(is_staying) => {
                    Some("there is no other storage node for its files".into())
                }
                0 => None,
                short => Some(format!(
                    "{short} files have not been copied to another node yet"
                )),
            }
        }
        Role::Master | Role::Gateway | Role::Client => None,
    })
}

fn undrain(context: &Context, name: &str) -> CommandResult {
    let mut connection = context.connect()?;
    let node = select(&mut connection, name)?;
    connection
        .drain_node(node.node, false)
        .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
    let value = json!({"id": node.node.to_string(), "name": node.name, "state": "up"});
    context.output.value("node", value, || {
        format!("{} is back in service\n", node.name)
    });
    Ok(0)
}

fn forget(context: &Context, name: &str, is_forced: bool) -> CommandResult {
    let mut connection = context.connect()?;
    let node = select(&mut connection, name)?;
    connection
        .forget_node(node.node, is_forced)
        .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
    let value = json!({"id": node.node.to_string(), "name": node.name});
    context
        .output
        .value("node", value, || format!("{} was removed\n", node.name));
    Ok(0)
}

fn remove_master(context: &Context, name: &str) -> CommandResult {
    let mut connection = context.connect()?;
    let node = select(&mut connection, name)?;
    if node.role != Role::Master {
        let message = format!("'{name}' is a {}, not a master", node.role.word());
        return Err(Failure::usage(message).hint("See: zg node list"));
    }
    connection
        .remove_master(node.node)
        .map_err(|error| Failure::from(error).hint("See: zg node list"))?;
    connection.cluster().remove_master(node.public_key)?;
    let value = json!({"id": node.node.to_string(), "name": node.name});
    context.output.value("master", value, || {
        format!(
            "master {} was removed; delete its data directory, which can never be used again\n",
            node.name
        )
    });
    Ok(0)
}
