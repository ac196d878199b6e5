//! Resolves the names of nodes.
//!
//! Every account chooses the names of its own workers, so a name alone is not unique. A plain name
//! means a node of the cluster or of the account that uses the name. The worker of another account
//! is `OWNER/NAME`. This way no account can capture the jobs or commands of another.

use std::collections::BTreeSet;
use std::fmt;

use crate::AccountId;
use crate::record::NodeRecord;

/// The name of a node, with its owner. It is displayed so that it means the same to all accounts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeName<'a> {
    /// The first account owns the nodes of the cluster.
    pub owner: AccountId,
    /// The name that the owner has chosen.
    pub name: &'a str,
}

impl<'a> NodeName<'a> {
    /// Creates a node name. `served` is the only account whose jobs the node runs, if there is one.
    pub fn new(served: Option<AccountId>, name: &'a str) -> Self {
        Self {
            owner: served.unwrap_or_default(),
            name,
        }
    }

    /// Returns true if the node belongs to the cluster or to `user`, who then need not name its
    /// owner.
    pub fn is_local_to(self, user: AccountId) -> bool {
        self.owner.is_first() || self.owner == user
    }

    /// Returns true if the name `word` refers to this node when `user` uses it.
    pub fn matches(self, word: &str, user: AccountId) -> bool {
        self.any_word(user, |known| known == word)
    }

    /// Returns true if one of the names in `words` refers to this node when `user` uses it.
    pub fn is_among(self, words: &BTreeSet<String>, user: AccountId) -> bool {
        !words.is_empty() && self.any_word(user, |known| words.contains(known))
    }

    fn any_word(self, user: AccountId, is_given: impl Fn(&str) -> bool) -> bool {
        self.has_plain_form() && self.is_local_to(user) && is_given(self.name)
            || is_given(&format!("{}/{}", self.owner, self.name))
    }

    /// Returns true if the name may be used without its owner. A name with a slash may not, because
    /// it would look like the worker of another account.
    fn has_plain_form(self) -> bool {
        !self.name.contains('/')
    }
}

impl fmt::Display for NodeName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.owner.is_first() && self.has_plain_form() {
            f.write_str(self.name)
        } else {
            write!(f, "{}/{}", self.owner, self.name)
        }
    }
}

impl NodeRecord {
    pub fn node_name(&self) -> NodeName<'_> {
        NodeName::new(self.account, &self.name)
    }

    /// Returns the name to show: `NAME` for a node of the cluster, and `OWNER/NAME` for any other.
    pub fn full_name(&self) -> String {
        self.node_name().to_string()
    }
}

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
    use crate::{NodeId, Role};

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
