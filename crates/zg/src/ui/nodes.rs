//! Finds a node by the name or ID that the user typed, and describes it.

use client::admin::usage::name_in_ledger;
use client::report::Failure;
use client::{ClientError, Connection, json};
use serde_json::Value;
use wire::record::NodeRecord;
use wire::{AccountId, NodeName, Role};

/// Finds a node by its name or the beginning of its ID.
pub fn select_node(connection: &mut Connection, word: &str) -> Result<NodeRecord, Failure> {
    connection.find_node(word).map_err(|error| {
        if matches!(error, ClientError::Refused { .. }) {
            Failure::from(error).hint("See: zg node list")
        } else {
            error.into()
        }
    })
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
