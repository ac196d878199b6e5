//! Finds a node by the name or ID that the user typed, and describes it.

use client::admin::usage::name_in_ledger;
use client::report::Failure;
use client::{ClientError, Connection, json};
use serde_json::Value;
use wire::machine_use::MachineUse;
use wire::record::NodeRecord;
use wire::resources::WHOLE;
use wire::{AccountId, NodeName, Role};

/// Finds the nodes of a machine by its name, or one node by the beginning of its ID.
pub fn select_nodes(connection: &mut Connection, word: &str) -> Result<Vec<NodeRecord>, Failure> {
    connection.find_nodes(word).map_err(not_selected)
}

/// Finds a node by the beginning of its ID, or by the name of its machine and its role.
pub fn select_node(
    connection: &mut Connection,
    word: &str,
    role: Role,
) -> Result<NodeRecord, Failure> {
    connection.find_node(word, role).map_err(not_selected)
}

fn not_selected(error: ClientError) -> Failure {
    if matches!(error, ClientError::Refused { .. }) {
        Failure::from(error).hint("See: zg node list")
    } else {
        error.into()
    }
}

/// True if `word`, as typed by `user`, refers to the worker of an offer or admission in the ledger.
pub fn names_offer(word: &str, user: AccountId, row: &Value) -> bool {
    // The row may have only a hash of the owner's name, so it is compared with each account that
    // the word can refer to.
    let named = word
        .split_once('/')
        .and_then(|(owner, _)| AccountId::from_display(owner).ok());
    let mut owners = named.into_iter().chain([user, AccountId::First]);
    let owner = owners.find(|owner| row["account"] == name_in_ledger(*owner).to_string());

    let name = row["node"].as_str().unwrap_or_default();
    row["node_id"] == word
        || owner.is_some_and(|owner| NodeName { owner, name }.matches(word, user))
}

/// The accounts whose jobs a worker runs.
pub fn served(node: &NodeRecord) -> String {
    json::served_account(node)
        .unwrap_or_else(|| if node.role == Role::Worker { "all" } else { "" }.into())
}

/// The special duty of a master or a load balancer.
pub fn duty(node: &NodeRecord) -> Option<&'static str> {
    match (node.is_leader, node.is_primary, node.is_learner) {
        (true, ..) => Some("leader"),
        (_, true, _) => Some("primary"),
        (.., true) => Some("learner"),
        (false, false, false) => None,
    }
}

/// Formats the columns `%CPU`, `%MEM` and `GPUS BUSY`, which describe a whole machine.
pub fn use_cells(machine: Option<MachineUse>) -> [String; 3] {
    let Some(machine) = machine else {
        return ["-", "-", "-"].map(String::from);
    };
    let percent = |used: u64, all: u64| format!("{:.0}", 100.0 * used as f64 / all.max(1) as f64);

    let cpus_milli = u64::from(machine.cpus) * WHOLE;
    let gpus = match machine.gpus {
        0 => "-".into(),
        count => format!("{}/{count}", machine.gpus_used),
    };
    [
        percent(machine.cpus_used_milli.into(), cpus_milli),
        percent(machine.memory_used, machine.memory),
        gpus,
    ]
}
