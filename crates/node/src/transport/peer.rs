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
    /// The role in the peer's certificate, or `Client` if it has none. For a server, the role
    /// passed to `connect`.
    pub role: Role,
    /// The node in the peer's certificate, or else the first uuid that the peer used on this
    /// connection.
    pub node: Option<NodeId>,
    /// The peer's public key; all zeros for a peer on a local socket.
    pub key: ClientKey,
    pub class: PeerClass,
    /// True if the peer's key belongs to an account, whose rights the masters check.
    pub is_account: bool,
}

impl Identity {
    /// Returns the key, if it belongs to an account; all zero for operators and the nodes that
    /// serve all accounts.
    pub fn account_key(&self) -> ClientKey {
        if self.is_account {
            self.key
        } else {
            ClientKey::default()
        }
    }
}
