//! Finds the node that a user means by a name or a uuid.

use wire::AccountId;
use wire::record::NodeRecord;

/// Returns the nodes that the name or uuid `word` refers to when `user` selects a single node. More
/// than one means that it is ambiguous.
///
/// A worker also chooses its own uuid. So names take precedence over uuid prefixes, and a uuid
/// prefix never selects a worker of another account.
pub fn select_nodes<'a>(
    nodes: &'a [NodeRecord],
    word: &str,
    user: AccountId,
) -> Vec<&'a NodeRecord> {
    let rules: [&dyn Fn(&NodeRecord) -> bool; 4] = [
        &|node| node.node.to_string() == word,
        &|node| node.full_name() == word,
        &|node| node.node_name().matches(word, user),
        &|node| node.node_name().is_local_to(user) && node.node.to_string().starts_with(word),
    ];

    for rule in rules {
        let found: Vec<&NodeRecord> = nodes.iter().filter(|node| rule(node)).collect();
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{NodeId, Role};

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
        let found = select_nodes(nodes, word, account(user));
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
