//! The masters that a node or client is connected to, and the one that receives its requests.
//!
//! A process starts with the masters in its settings and always keeps them. It adds further masters
//! from the leader's list of nodes and from `not_leader` errors, and drops those when the leader no
//! longer lists them.

use wire::record::{AdmittedKey, NodeRecord};
use wire::{MasterAddress, PeerId};

/// Maximum number of masters besides those in the settings.
pub const MASTERS_LEARNT_MAX: usize = 32;

/// The masters of a cluster, and the keys that may connect to a node. The node keeps both on disk,
/// so that it can restart while no master answers, and can find masters that have replaced those in
/// its settings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contacts {
    pub masters: Vec<MasterAddress>,
    pub keys: Vec<AdmittedKey>,
    /// The highest generation of the cluster that the node has seen. See `RestoreRecord`.
    pub generation: u64,
}

/// Actions for the shell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MasterAction {
    Send {
        to: PeerId,
        frame: Vec<u8>,
    },
    /// Connect to a master. The shell then passes the new connection to
    /// `MasterLink::on_connecting`.
    Connect {
        address: MasterAddress,
    },
    Disconnect {
        peer: PeerId,
    },
    /// Admit exactly these keys, and keep the contacts for the next start.
    Remember {
        contacts: Contacts,
    },
}

/// The connected masters in the order in which they are tried, starting with those in the settings.
#[derive(Clone, Debug)]
pub struct Masters {
    connections: Vec<MasterConnection>,
    target: Option<PeerId>,
}

#[derive(Clone, Debug)]
struct MasterConnection {
    peer: PeerId,
    address: MasterAddress,
    /// True if the master is in the settings.
    is_fixed: bool,
}

impl Masters {
    /// Creates the list from the masters in the settings.
    pub fn new(fixed: impl IntoIterator<Item = (PeerId, MasterAddress)>) -> Self {
        let connection = |(peer, address)| MasterConnection {
            peer,
            address,
            is_fixed: true,
        };
        let connections: Vec<_> = fixed.into_iter().map(connection).collect();
        Self {
            target: connections.first().map(|first| first.peer),
            connections,
        }
    }

    /// Returns the leader, or the master to try while no leader is known. Returns `None` if there
    /// are no masters.
    pub fn target(&self) -> Option<PeerId> {
        self.target
    }

    /// Makes `peer` the target, because it is the leader or was named as the leader.
    pub fn turn_to(&mut self, peer: PeerId) {
        self.target = Some(peer);
    }

    /// Makes the next master the target, because the current one does not answer or has no leader.
    pub fn try_next(&mut self) {
        let next = self.others().next();
        self.target = next.or(self.target);
    }

    /// Returns all masters but the target, beginning with the next.
    pub fn others(&self) -> impl Iterator<Item = PeerId> {
        let is_other = |peer: &PeerId| Some(*peer) != self.target;
        self.peers()
            .skip_while(is_other)
            .skip(1)
            .chain(self.peers().take_while(is_other))
    }

    pub fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.connections.iter().map(|connection| connection.peer)
    }

    pub fn contains(&self, peer: PeerId) -> bool {
        self.peers().any(|known| known == peer)
    }

    /// Returns true if both connections lead to the same master. A master may be known by two
    /// addresses.
    pub fn is_same(&self, one: PeerId, other: PeerId) -> bool {
        let key = |peer| {
            self.connections
                .iter()
                .find(|connection| connection.peer == peer)
                .map(|connection| connection.address.key)
        };
        one == other || key(one).is_some_and(|of_one| key(other) == Some(of_one))
    }

    /// Returns the connections with their addresses.
    pub fn addresses(&self) -> impl Iterator<Item = (PeerId, &MasterAddress)> {
        self.connections
            .iter()
            .map(|connection| (connection.peer, &connection.address))
    }

    /// Returns the connection to this address.
    pub fn at(&self, address: &MasterAddress) -> Option<PeerId> {
        self.connections
            .iter()
            .find(|connection| connection.address == *address)
            .map(|connection| connection.peer)
    }

    /// Adds the connection to a master. Returns false if it is already connected or there are too
    /// many masters.
    pub fn insert(&mut self, peer: PeerId, address: MasterAddress) -> bool {
        let is_new = self.is_new(&address);
        if is_new {
            self.connections.push(MasterConnection {
                peer,
                address,
                is_fixed: false,
            });
        }
        is_new
    }

    /// Returns true if this address is not connected yet and the limit on masters has not been
    /// reached.
    pub fn is_new(&self, address: &MasterAddress) -> bool {
        self.at(address).is_none()
            && self
                .connections
                .iter()
                .filter(|connection| !connection.is_fixed)
                .count()
                < MASTERS_LEARNT_MAX
    }

    /// Updates the masters from the list of nodes that `leader` sent. Returns actions that
    /// disconnect from masters which are no longer listed, and connect to new ones.
    pub fn follow(&mut self, listed: &[NodeRecord], leader: PeerId) -> Vec<MasterAction> {
        let listed: Vec<MasterAddress> = listed.iter().filter_map(MasterAddress::of).collect();
        // A new leader may be missing from its own list for a moment.
        let has_left = |connection: &mut MasterConnection| {
            !connection.is_fixed
                && connection.peer != leader
                && !listed.contains(&connection.address)
        };
        let left = self.connections.extract_if(.., has_left);
        let mut actions: Vec<_> = left
            .map(|left| MasterAction::Disconnect { peer: left.peer })
            .collect();
        self.target = self.target.map(|target| {
            if self.contains(target) {
                target
            } else {
                leader
            }
        });
        let new = listed
            .into_iter()
            .filter(|address| self.is_new(address))
            .take(MASTERS_LEARNT_MAX);
        actions.extend(new.map(|address| MasterAction::Connect { address }));
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{ClientKey, NodeId, Role, z85};

    const LEADER: PeerId = PeerId(1);

    fn at(number: u8) -> MasterAddress {
        MasterAddress {
            endpoint: format!("tcp://m{number}:1"),
            key: ClientKey([number; 32]),
        }
    }

    fn record(address: &MasterAddress, role: Role) -> NodeRecord {
        let node = NodeId([address.key.0[0]; 16]);
        NodeRecord {
            public_key: address.key,
            endpoint: address.endpoint.clone(),
            ..NodeRecord::new(node, role)
        }
    }

    fn listed(masters: &[MasterAddress]) -> Vec<NodeRecord> {
        masters
            .iter()
            .map(|address| record(address, Role::Master))
            .collect()
    }

    fn connect(address: &MasterAddress) -> MasterAction {
        MasterAction::Connect {
            address: address.clone(),
        }
    }

    fn disconnect(peer: u64) -> MasterAction {
        MasterAction::Disconnect { peer: PeerId(peer) }
    }

    #[test]
    fn a_master_address_round_trips_through_text() {
        let spaced = MasterAddress {
            endpoint: "ipc:///run/a b".into(),
            key: ClientKey([0x7f; 32]),
        };
        for address in [at(1), spaced] {
            assert_eq!(
                MasterAddress::parse(address.to_string().as_bytes()),
                Some(address)
            );
        }
        let key = z85(&[1; 32]);
        for text in [
            "",
            "tcp://m1:1",
            "tcp://m1:1 short",
            &format!(" {key}"),
            &key,
        ] {
            assert_eq!(MasterAddress::parse(text.as_bytes()), None, "{text}");
        }
        assert_eq!(MasterAddress::parse(b"\xff \xff"), None);
    }

    #[test]
    fn a_list_adds_and_removes_masters_except_those_in_the_settings() {
        let mut masters = Masters::new([(LEADER, at(1)), (PeerId(2), at(2))]);
        let mut nodes = listed(&[at(1), at(3)]);
        nodes.push(record(&at(9), Role::Storage));
        assert_eq!(masters.follow(&nodes, LEADER), [connect(&at(3))]);
        assert!(masters.insert(PeerId(3), at(3)));
        assert!(
            !masters.insert(PeerId(9), at(3)),
            "the address is already connected"
        );
        assert_eq!(masters.follow(&nodes, LEADER), []);
        // The master has moved, so its new address gets a new connection.
        let moved = MasterAddress {
            endpoint: "tcp://elsewhere:1".into(),
            ..at(3)
        };
        assert_eq!(
            masters.follow(&listed(&[at(1), moved.clone()]), LEADER),
            [disconnect(3), connect(&moved)]
        );
        masters.insert(PeerId(4), moved);
        assert_eq!(masters.follow(&[], LEADER), [disconnect(4)]);
        assert_eq!(masters.peers().collect::<Vec<_>>(), [LEADER, PeerId(2)]);
    }

    #[test]
    fn the_sender_of_a_list_is_kept_even_if_not_listed() {
        let mut masters = Masters::new([(LEADER, at(1))]);
        masters.insert(PeerId(3), at(3));
        assert_eq!(masters.follow(&listed(&[at(1)]), PeerId(3)), []);
        assert_eq!(masters.follow(&listed(&[at(1)]), LEADER), [disconnect(3)]);
    }

    #[test]
    fn masters_are_tried_in_turn() {
        let mut masters = Masters::new([(PeerId(1), at(1)), (PeerId(2), at(2))]);
        masters.insert(PeerId(3), at(3));
        for (target, others) in [(1, [2, 3]), (2, [3, 1]), (3, [1, 2]), (1, [2, 3])] {
            assert_eq!(masters.target(), Some(PeerId(target)));
            assert_eq!(masters.others().collect::<Vec<_>>(), others.map(PeerId));
            masters.try_next();
        }
        masters.turn_to(PeerId(3));
        masters.follow(&[], LEADER);
        assert_eq!(
            masters.target(),
            Some(LEADER),
            "the target has left the list"
        );

        let mut only = Masters::new([(LEADER, at(1))]);
        only.try_next();
        assert_eq!(
            (only.target(), Masters::new([]).target()),
            (Some(LEADER), None)
        );
    }

    #[test]
    fn the_number_of_learnt_masters_is_limited() {
        let mut masters = Masters::new([(LEADER, at(1))]);
        let many: Vec<_> = (2..100).map(at).collect();
        let learnt = &many[..MASTERS_LEARNT_MAX];
        assert_eq!(
            masters.follow(&listed(&many), LEADER),
            learnt.iter().map(connect).collect::<Vec<_>>()
        );
        for (number, address) in (2..).zip(learnt) {
            masters.insert(PeerId(number), address.clone());
        }
        assert_eq!(
            (
                masters.follow(&listed(&many), LEADER),
                masters.is_new(&at(99))
            ),
            (vec![], false)
        );
    }
}
