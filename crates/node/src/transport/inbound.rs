//! The peers that have connected to this endpoint, with a stable number for each routing id.
//!
//! ZeroMQ does not report when a peer disconnects. Such a peer is removed when sending to it fails,
//! some time after another peer has got the descriptor of its connection, or when the table is full
//! and it has been silent longest.

use std::collections::{HashMap, HashSet};
use std::os::fd::RawFd;

use wire::PeerId;

use super::connection_limit::Holder;
use super::message_admission::Grant;
use crate::transport::peer::Identity;
use crate::transport::queue::SendQueue;

/// Number of peers that are added between two searches for disconnected ones.
const SEARCH_INTERVAL: usize = 1_024;

pub(crate) struct InboundPeer {
    /// Index of the ROUTER socket that the peer connected to.
    pub(crate) router: usize,
    pub(crate) routing_id: Vec<u8>,
    /// User id of the peer's connection, set by the ZAP handler: the peer's key as text. Empty on a
    /// local socket.
    pub(crate) user: String,
    /// The peer's credentials; `None` if its key is no longer admitted.
    pub(crate) grant: Option<Grant>,
    /// Version of the allow-list that `grant` was read from.
    pub(crate) version: u64,
    pub(crate) identity: Identity,
    /// The owner that the peer's connection counts against; `None` if its key is not admitted.
    pub(crate) holder: Option<Holder>,
    /// True if the peer sends an empty frame before each message, like a REQ socket, and expects
    /// one before each answer.
    pub(crate) has_delimiter: bool,
    pub(crate) queue: SendQueue,
    /// True if a refused message from this peer has already been logged.
    pub(crate) has_logged_refusal: bool,
    /// Number of the `drain` call that last received a message from the peer.
    pub(crate) last_turn: u64,
    /// The descriptor on which that message arrived.
    pub(crate) connection: Option<RawFd>,
}

pub(crate) struct InboundPeers {
    peers: HashMap<PeerId, InboundPeer>,
    /// One map for each ROUTER socket, by its index.
    by_routing_id: Vec<HashMap<Vec<u8>, PeerId>>,
    peers_max: usize,
    /// Number of peers that were added since the last search for disconnected ones.
    added_count: usize,
}

impl InboundPeers {
    pub(crate) fn new(routers: usize, peers_max: usize) -> InboundPeers {
        InboundPeers {
            peers: HashMap::new(),
            by_routing_id: vec![HashMap::new(); routers],
            peers_max,
            added_count: 0,
        }
    }

    pub(crate) fn find(&self, router: usize, routing_id: &[u8]) -> Option<PeerId> {
        self.by_routing_id[router].get(routing_id).copied()
    }

    pub(crate) fn get(&self, peer: PeerId) -> Option<&InboundPeer> {
        self.peers.get(&peer)
    }

    pub(crate) fn get_mut(&mut self, peer: PeerId) -> Option<&mut InboundPeer> {
        self.peers.get_mut(&peer)
    }

    /// Inserts a peer, and removes an earlier one with the same routing id.
    pub(crate) fn insert(&mut self, peer: PeerId, inbound: InboundPeer) {
        self.added_count += 1;
        if self.added_count == SEARCH_INTERVAL {
            self.added_count = 0;
            self.remove_disconnected();
        }
        if self.peers.len() >= self.peers_max {
            self.remove_silent();
        }
        if let Some(before) =
            self.by_routing_id[inbound.router].insert(inbound.routing_id.clone(), peer)
        {
            self.peers.remove(&before);
        }
        self.peers.insert(peer, inbound);
    }

    pub(crate) fn remove(&mut self, peer: PeerId) {
        if let Some(inbound) = self.peers.remove(&peer) {
            self.by_routing_id[inbound.router].remove(&inbound.routing_id);
        }
    }

    /// Returns the peers with their last turns, beginning with the one that was silent longest.
    fn by_age(&self) -> Vec<(u64, PeerId)> {
        let mut by_age: Vec<(u64, PeerId)> = self
            .peers
            .iter()
            .map(|(peer, inbound)| (inbound.last_turn, *peer))
            .collect();
        by_age.sort_unstable();
        by_age
    }

    /// Removes the peers on whose descriptor a message of another peer has arrived since.
    fn remove_disconnected(&mut self) {
        let mut seen = HashSet::new();
        for (_, peer) in self.by_age().into_iter().rev() {
            if let Some(connection) = self.peers[&peer].connection
                && !seen.insert(connection)
            {
                self.remove(peer);
            }
        }
    }

    /// Removes the quarter of the peers that has been silent longest. Removing many at once keeps a
    /// flood of new peers cheap.
    fn remove_silent(&mut self) {
        let by_age = self.by_age();
        let count = by_age.len().div_ceil(4);
        tracing::warn!(
            count,
            "too many peers: removed those that were silent longest"
        );
        for (_, peer) in by_age.into_iter().take(count) {
            self.remove(peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::{ClientKey, Role};

    use super::*;
    use crate::transport::peer::PeerClass;

    fn inbound(routing_id: u64, last_turn: u64) -> InboundPeer {
        InboundPeer {
            router: 0,
            routing_id: routing_id.to_be_bytes().to_vec(),
            user: String::new(),
            grant: Some(Grant::Local),
            version: 0,
            identity: Identity {
                role: Role::Client,
                node: None,
                key: ClientKey::default(),
                class: PeerClass::Control,
                is_account: false,
            },
            holder: None,
            has_delimiter: false,
            queue: SendQueue::default(),
            has_logged_refusal: false,
            last_turn,
            connection: None,
        }
    }

    #[test]
    fn short_connections_do_not_pile_up_or_displace_a_silent_peer() {
        let mut table = InboundPeers::new(1, usize::MAX);
        for n in 0..10_000 {
            let peer = InboundPeer {
                connection: Some(if n == 0 { 3 } else { 4 }),
                ..inbound(n, n)
            };
            table.insert(PeerId(n), peer);
            assert!(table.peers.len() <= SEARCH_INTERVAL + 2);
        }
        assert!(table.get(PeerId(0)).is_some() && table.get(PeerId(9_999)).is_some());
    }

    #[test]
    fn a_full_table_removes_the_peers_silent_longest() {
        let mut table = InboundPeers::new(1, 8);
        for n in 0..1_000 {
            table.insert(PeerId(n), inbound(n, n));
            // The first peer never falls silent.
            table.get_mut(PeerId(0)).unwrap().last_turn = n;
            assert!(table.peers.len() <= 8);
            assert_eq!(table.peers.len(), table.by_routing_id[0].len());
        }
        assert_eq!(table.find(0, &0u64.to_be_bytes()), Some(PeerId(0)));
        assert_eq!(table.find(0, &1u64.to_be_bytes()), None);
    }

    #[test]
    fn a_reused_routing_id_is_a_new_peer() {
        let mut table = InboundPeers::new(1, 8);
        table.insert(PeerId(1), inbound(5, 0));
        table.insert(PeerId(2), inbound(5, 1));
        assert_eq!(table.find(0, &5u64.to_be_bytes()), Some(PeerId(2)));
        assert!(table.get(PeerId(1)).is_none());
        table.remove(PeerId(2));
        assert_eq!(table.find(0, &5u64.to_be_bytes()), None);
    }
}
