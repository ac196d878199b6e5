//! Finds the machine or the node that a user means by a name or a uuid.

use wire::record::NodeRecord;
use wire::{AccountId, Role};

/// Why a word selects no node.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NodeSelectionError {
    #[error("no machine or node '{0}'")]
    Unknown(String),
    #[error("no machine '{0}': name another account's worker as OWNER/{0}")]
    OwnerMissing(String),
    #[error("the IDs of {count} nodes begin with '{prefix}': give more of the ID")]
    Ambiguous { prefix: String, count: usize },
}

/// Returns the nodes of the machine that `user` calls `word`, or the one node whose uuid begins
/// with `word`. The result is never empty.
///
/// A worker also chooses its own uuid. So names take precedence over uuid prefixes, and a uuid
/// prefix never selects a worker of another account.
pub fn select_nodes<'a>(
    nodes: &'a [NodeRecord],
    word: &str,
    user: AccountId,
) -> Result<Vec<&'a NodeRecord>, NodeSelectionError> {
    if let Some(node) = nodes.iter().find(|node| node.node.to_string() == word) {
        return Ok(vec![node]);
    }

    let machine = nodes_named(nodes, word, user);
    if !machine.is_empty() {
        return Ok(machine);
    }

    let found: Vec<&NodeRecord> = nodes
        .iter()
        .filter(|node| node.node_name().is_local_to(user))
        .filter(|node| node.node.to_string().starts_with(word))
        .collect();
    match found.len() {
        1 => Ok(found),
        0 if nodes.iter().any(|node| node.name == word) => {
            Err(NodeSelectionError::OwnerMissing(word.to_owned()))
        }
        0 => Err(NodeSelectionError::Unknown(word.to_owned())),
        count => Err(NodeSelectionError::Ambiguous {
            prefix: word.to_owned(),
            count,
        }),
    }
}

/// Returns the nodes with this name. If both the cluster and `user` have a worker there, the name
/// means the cluster's, unless that does not serve `user`.
fn nodes_named<'a>(nodes: &'a [NodeRecord], word: &str, user: AccountId) -> Vec<&'a NodeRecord> {
    let mut named: Vec<&NodeRecord> = nodes
        .iter()
        .filter(|node| node.node_name().matches(word, user))
        .collect();

    let rank = |worker: &NodeRecord| (worker.serves(user), worker.node_name().owner.is_first());
    let workers = named.iter().filter(|node| node.role == Role::Worker);
    let best = workers.map(|worker| rank(worker)).max();
    named.retain(|node| node.role != Role::Worker || Some(rank(node)) == best);
    named
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::NodeId;

    fn account(name: &str) -> AccountId {
        AccountId::from_display(name).expect("a valid name")
    }

    fn a_worker(id: u8, owner: &str, name: &str) -> NodeRecord {
        NodeRecord {
            name: name.into(),
            account: Some(account(owner)).filter(|owner| !owner.is_first()),
            ..NodeRecord::new(NodeId([id; 16]), Role::Worker)
        }
    }

    fn selected(nodes: &[NodeRecord], word: &str, user: &str) -> Vec<String> {
        let found = select_nodes(nodes, word, account(user)).unwrap_or_default();
        found.into_iter().map(NodeRecord::full_name).collect()
    }

    #[test]
    fn a_plain_name_never_selects_the_worker_of_another_account() {
        let nodes = [a_worker(1, "mal", "w1"), a_worker(2, "ann", "w1")];
        assert_eq!(selected(&nodes, "w1", "ann"), ["ann/w1"]);
        assert_eq!(selected(&nodes, "mal/w1", "ann"), ["mal/w1"]);
        assert_eq!(selected(&nodes, "w1", "operator"), [""; 0]);
    }

    #[test]
    fn the_name_of_a_node_of_the_cluster_means_the_same_to_everybody() {
        let nodes = [a_worker(1, "mal", "w1"), a_worker(2, "operator", "w1")];
        for user in ["operator", "ann", "mal"] {
            assert_eq!(selected(&nodes, "w1", user), ["w1"]);
            assert_eq!(selected(&nodes, "operator/w1", user), ["w1"]);
        }
    }

    #[test]
    fn a_name_selects_the_server_of_a_machine_and_the_worker_that_serves_the_user() {
        let master = NodeRecord {
            role: Role::Master,
            ..a_worker(1, "operator", "h2")
        };
        let personal = NodeRecord {
            account: Some(AccountId::First),
            ..a_worker(2, "operator", "h2")
        };
        let nodes = [master, personal, a_worker(3, "bob", "h2")];

        assert_eq!(selected(&nodes, "h2", "operator"), ["h2", "h2"]);
        assert_eq!(selected(&nodes, "h2", "bob"), ["h2", "bob/h2"]);
        assert_eq!(selected(&nodes, "bob/h2", "operator"), ["bob/h2"]);
        assert_eq!(selected(&nodes, "0101", "operator"), ["h2"]);

        let ambiguous = NodeSelectionError::Ambiguous {
            prefix: "0".into(),
            count: 2,
        };
        assert_eq!(select_nodes(&nodes, "0", AccountId::First), Err(ambiguous));
    }

    #[test]
    fn a_name_cannot_pose_as_the_worker_of_another_account() {
        let nodes = [a_worker(1, "mal", "bob/w1"), a_worker(2, "bob", "w1")];
        for user in ["ann", "mal"] {
            assert_eq!(selected(&nodes, "bob/w1", user), ["bob/w1"]);
        }
        assert_eq!(selected(&nodes, "mal/bob/w1", "ann"), ["mal/bob/w1"]);
    }

    #[test]
    fn a_name_cannot_pose_as_a_uuid() {
        let uuid = NodeId([0xab; 16]).to_string();
        let nodes = [
            a_worker(1, "mal", "abab"),
            a_worker(2, "mal", &uuid),
            a_worker(0xab, "operator", "w1"),
        ];
        assert_eq!(selected(&nodes, "abab", "operator"), ["w1"]);
        assert_eq!(selected(&nodes, &uuid, "mal"), ["w1"]);
    }

    #[test]
    fn a_uuid_cannot_pose_as_a_name() {
        let nodes = [a_worker(0xdb, "mal", "pc")];
        let uuid = nodes[0].node.to_string();
        assert_eq!(selected(&nodes, "db", "ann"), [""; 0]);
        assert_eq!(selected(&nodes, "db", "mal"), ["mal/pc"]);
        assert_eq!(selected(&nodes, &uuid, "ann"), ["mal/pc"]);
    }
}
