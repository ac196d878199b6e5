//! One master's view of the other masters in its group.

use std::collections::BTreeMap;

use wire::record::DiskState;
use wire::{BootNonce, ClientKey, Instant, NodeId};

use super::notices::NOTICE_INTERVAL;
use super::raft_id::raft_id;

/// This master's view of the other masters.
#[derive(Debug)]
pub(super) struct MasterPeers {
    /// All masters that were ever members or sent a message, by raft id.
    names: BTreeMap<u64, NodeId>,
    /// The newest boot from which each master sent a message.
    pub boots: BTreeMap<NodeId, BootNonce>,
    /// Until this time, or until a leader contacts it, this master takes no part in elections. The
    /// leader's first message reveals whether this master has lost data.
    pub no_vote_until: Instant,
    /// Address and key of the masters that the shell is connected to.
    pub connected: BTreeMap<NodeId, (String, ClientKey)>,
    /// Time of the last message by which this master registered, or asked for confirmation of its
    /// removal.
    pub hello_at: Option<Instant>,
    /// Time of the last notices.
    pub notice_at: Option<Instant>,
    /// The disk state in each master's last notice, and the time of that notice.
    pub disks: BTreeMap<NodeId, (DiskState, Instant)>,
}

impl MasterPeers {
    pub(super) fn new(nodes: impl IntoIterator<Item = NodeId>, no_vote_until: Instant) -> Self {
        let mut peers = Self {
            names: BTreeMap::new(),
            boots: BTreeMap::new(),
            no_vote_until,
            connected: BTreeMap::new(),
            hello_at: None,
            notice_at: None,
            disks: BTreeMap::new(),
        };
        peers.extend(nodes);
        peers
    }

    pub(super) fn extend(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.names
            .extend(nodes.into_iter().map(|node| (raft_id(node), node)));
    }

    /// The disk state of another master. The disk counts as healthy unless a recent notice reports
    /// otherwise.
    pub(super) fn disk(&self, node: NodeId, now: Instant) -> DiskState {
        let recent = self
            .disks
            .get(&node)
            .filter(|(_, at)| now.since(*at) < 3 * NOTICE_INTERVAL);
        recent.map_or(DiskState::Ok, |(disk, _)| *disk)
    }

    /// The master with this raft id.
    pub(super) fn node(&self, id: u64) -> Option<NodeId> {
        self.names.get(&id).copied()
    }
}
