//! The other end of a connection.

use wire::{ClientKey, NodeId, Role};

/// The socket of a role on which a message arrived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PeerClass {
    Control,
    Bulk,
    Raft,
}

/// The identity of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The role in its certificate, or `Client` without one. For a server, the role given to
    /// `connect`.
    pub role: Role,
    /// The node in its certificate, else the first uuid that it used on this connection.
    pub node: Option<NodeId>,
    /// All zero for a peer on a local socket.
    pub key: ClientKey,
    pub class: PeerClass,
    /// True if the peer's key belongs to an account, whose rights the masters check.
    pub is_account: bool,
}

impl Identity {
    /// The key, if it belongs to an account; all zero for operators and the nodes that serve all
    /// accounts.
    pub fn account_key(&self) -> ClientKey {
        if self.is_account {
            self.key
        } else {
            ClientKey::default()
        }
    }
}
