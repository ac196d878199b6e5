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
