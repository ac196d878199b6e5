//! A node's connection to the masters: it registers, follows the leader, and learns of new masters.
//!
//! Load balancers, storage nodes and workers have one `MasterLink` each. It sends `node_hello` to
//! the leader, or to every master while no leader is known, until a leader answers with
//! `node_welcome`. Masters that are not the leader answer with the leader's address. The
//! registration is in the masters' log and survives a change of leader. The node registers again
//! only if a leader has no record of this boot, or to fetch a newer list of nodes, which comes with
//! the welcome.
//!
//! After a restore, masters of two generations may run. The link follows only the masters of the
//! highest generation that it has seen.

use std::collections::BTreeSet;

use super::masters::{Contacts, MasterAction, Masters};
use wire::record::{AdmittedKey, NodeRecord};
use wire::{
    Duration, ErrorCode, FixedPart, Hash, Instant, Kind, LeaderHeartbeat, MasterAddress, Message,
    NodeHello, NodeNames, NodeWelcome, PeerId, Record,
};

/// Initial time until an unanswered hello is repeated. It doubles each time, up to
/// `HELLO_INTERVAL_MAX`.
const HELLO_INTERVAL_MIN: Duration = Duration::from_millis(100);
const HELLO_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// After this many unanswered heartbeats, the node looks for a leader again.
const MISSED_HEARTBEATS_MAX: u32 = 3;

/// A node's connection to the masters; see the module documentation. Each method appends its
/// actions to `actions`.
#[derive(Debug)]
pub struct MasterLink {
    masters: Masters,
    /// The message that registers this boot. Its `request` is the number of the current hello.
    hello: NodeHello,
    names: Vec<u8>,
    /// True if the target of `masters` is known to be the leader.
    is_leading: bool,
    /// Highest term of a leader so far.
    term: u64,
    /// Time of the last message from the leader.
    heartbeat_at: Instant,
    /// Time between the heartbeats of this node. The leader answers each.
    pub heartbeat_interval: Duration,
    /// Version of the list of nodes in the last welcome.
    nodes_version: u64,
    /// Masters and keys listed in the last welcome.
    contacts: Contacts,
    /// See `node_welcome.seal_key`.
    seal_key: Hash,
    is_registered: bool,
    /// Time of the next hello; `None` if the last hello was answered.
    hello_at: Option<Instant>,
    hello_interval: Duration,
    /// The masters whose last reported generation equals the generation in `contacts`.
    of_generation: BTreeSet<PeerId>,
    is_outdated: bool,
}

impl MasterLink {
    /// Starts with the masters in the settings, and the highest generation that an earlier boot has
    /// seen. `hello.subject` is this node.
    pub fn new(
        masters: &[(PeerId, MasterAddress)],
        generation: u64,
        hello: NodeHello,
        names: &NodeNames,
        now: Instant,
    ) -> Self {
        let masters = Masters::new(masters.iter().cloned());
        // Start far from the request numbers of earlier boots, whose answers may still arrive.
        let request = hello.boot.0.rotate_left(32) + 1;

        Self {
            hello_at: masters.target().map(|_| now),
            masters,
            hello: NodeHello { request, ..hello },
            names: NodeNames {
                version: wire::health::VERSION.into(),
                ..names.clone()
            }
            .to_record(),
            is_leading: false,
            term: 0,
            heartbeat_at: now,
            heartbeat_interval: Duration::from_secs(1),
            nodes_version: 0,
            contacts: Contacts {
                generation,
                ..Contacts::default()
            },
            seal_key: Hash::NIL,
            is_registered: false,
            hello_interval: HELLO_INTERVAL_MIN,
            of_generation: BTreeSet::new(),
            is_outdated: false,
        }
    }

    pub fn contains(&self, peer: PeerId) -> bool {
        self.masters.contains(peer)
    }

    pub fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.masters.peers()
    }

    /// Returns the key with which load balancers seal assignments; nil until a leader has welcomed
    /// this boot.
    pub fn seal_key(&self) -> Hash {
        self.seal_key
    }

    /// Returns true once a leader has welcomed this boot.
    pub fn is_registered(&self) -> bool {
        self.is_registered
    }

    /// Returns true if the cluster was restored since this boot registered. The node's state is
    /// then invalid, and it must restart.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Returns the generation of a master, if its message names it.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other message has a generation"
    )]
    pub fn generation_in(frame: &[u8]) -> Option<u64> {
        match Message::decode(frame).ok()? {
            Message::NodeWelcome(fixed, _) => Some(fixed.generation),
            Message::LeaderHeartbeat(fixed, _) => Some(fixed.generation),
            Message::ReconcileFiles(fixed, _) => Some(fixed.generation),
            _ => None,
        }
    }

    /// Returns false for a message that the node must ignore, because it may be from a master of
    /// another generation. Every message has to pass here first.
    pub fn screen<A: From<MasterAction>>(
        &mut self,
        from: PeerId,
        frame: &[u8],
        actions: &mut Vec<A>,
    ) -> bool {
        if !self.contains(from) {
            return true;
        }

        let Some(generation) = Self::generation_in(frame) else {
            // An error can only make this node ask another master, or ask again.
            let is_error = frame.first() == Some(&(Kind::Error as u8));
            return !self.is_outdated
                && (is_error
                    || self.contacts.generation == 0
                    || self.of_generation.contains(&from));
        };

        if generation < self.contacts.generation {
            self.of_generation.remove(&from);
            if self.target() == Some(from) {
                self.try_next();
            }
            return false;
        }

        if generation > self.contacts.generation {
            self.contacts.generation = generation;
            self.of_generation.clear();
            self.term = 0;
            self.is_outdated |= self.is_registered;
            actions.push(
                MasterAction::Remember {
                    contacts: self.contacts.clone(),
                }
                .into(),
            );
        }

        self.of_generation.insert(from);
        !self.is_outdated
    }

    /// Returns the leader, if one is known.
    pub fn leader(&self) -> Option<PeerId> {
        self.target().filter(|_| self.is_leading)
    }

    /// Returns the leader, or the master to try while no leader is known. Returns `None` if there
    /// are no masters.
    pub fn target(&self) -> Option<PeerId> {
        self.masters.target()
    }

    /// Returns the leader, or every master while no leader is known.
    pub fn recipients(&self) -> Vec<PeerId> {
        self.leader()
            .map_or_else(|| self.peers().collect(), |leader| vec![leader])
    }

    /// Tries the next master, because the target does not answer.
    pub fn try_next(&mut self) {
        self.is_leading = false;
        self.masters.try_next();
    }

    /// Returns the time at which `tick` must be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let silent_at = self.is_leading.then(|| self.silent_at());
        self.hello_at.into_iter().chain(silent_at).min()
    }

    /// Drops a silent leader, and repeats an unanswered hello.
    pub fn tick<A: From<MasterAction>>(&mut self, now: Instant, actions: &mut Vec<A>) {
        if self.is_leading && now >= self.silent_at() {
            self.try_next();
        }

        if self.hello_at.is_some_and(|at| now >= at) {
            let frame = self.hello.frame(self.hello.subject, &self.names);
            let send = |to| {
                A::from(MasterAction::Send {
                    to,
                    frame: frame.clone(),
                })
            };
            actions.extend(self.recipients().into_iter().map(send));
            self.hello_at = Some(now + self.hello_interval);
            self.hello_interval = (self.hello_interval * 2).min(HELLO_INTERVAL_MAX);
        }
    }

    /// Registers the connection that the shell opened for a `MasterAction::Connect`.
    pub fn on_connecting<A: From<MasterAction>>(
        &mut self,
        peer: PeerId,
        address: MasterAddress,
        actions: &mut Vec<A>,
    ) {
        if !self.masters.insert(peer, address) {
            actions.push(MasterAction::Disconnect { peer }.into());
        } else if !self.is_leading {
            // Try this master next: another master has just named it as the leader.
            self.masters.turn_to(peer);
        }
    }

    /// Handles a `node_welcome`. Returns its list of nodes, or `None` if it does not answer the
    /// current hello.
    pub fn on_welcome<A: From<MasterAction>>(
        &mut self,
        from: PeerId,
        welcome: &NodeWelcome,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<A>,
    ) -> Option<Vec<NodeRecord>> {
        let is_answer =
            self.hello_at.is_some() && self.contains(from) && welcome.request == self.hello.request;
        let (listed, keys) = NodeRecord::decode_all(body, welcome.num_keys)
            .ok()
            .filter(|_| is_answer)?;

        let masters = listed.iter().filter_map(MasterAddress::of).collect();
        let contacts = Contacts {
            masters,
            keys,
            generation: self.contacts.generation,
        };
        if contacts != self.contacts {
            self.contacts = contacts.clone();
            actions.push(MasterAction::Remember { contacts }.into());
        }

        self.seal_key = welcome.seal_key;
        self.is_registered = true;
        self.nodes_version = welcome.nodes_version;
        self.hello_at = None;
        self.hello.request += 1;

        self.on_leader(from, welcome.term, now);
        actions.extend(self.masters.follow(&listed, from).into_iter().map(A::from));
        Some(listed)
    }

    /// Returns the keys that the masters listed last.
    pub fn keys(&self) -> &[AdmittedKey] {
        &self.contacts.keys
    }

    pub fn on_leader_heartbeat(&mut self, from: PeerId, heartbeat: &LeaderHeartbeat, now: Instant) {
        if !self.contains(from) {
            return;
        }
        if !heartbeat.is_leader {
            if self.target() == Some(from) {
                self.is_leading = false;
            }
            return;
        }

        let is_found = !self.is_leading && self.hello_at.is_some();
        let is_outdated = self.is_registered && heartbeat.nodes_version > self.nodes_version;
        if self.on_leader(from, heartbeat.term, now) && (is_found || is_outdated) {
            self.send_hello_at(now);
        }
    }

    /// Handles `not_leader` and `not_registered` errors.
    pub fn on_error<A: From<MasterAction>>(
        &mut self,
        from: PeerId,
        code: Option<ErrorCode>,
        detail: &[u8],
        now: Instant,
        actions: &mut Vec<A>,
    ) {
        if !self.contains(from) {
            return;
        }
        if self.leader() == Some(from) {
            // Any other error, such as `busy`, shows that the leader is alive.
            self.heartbeat_at = now;
        }

        if code == Some(ErrorCode::NotRegistered) {
            // Only leaders send this error.
            let is_new_leader = self.leader() != Some(from);
            self.masters.turn_to(from);
            self.is_leading = true;
            self.heartbeat_at = now;
            if is_new_leader || self.hello_at.is_none() {
                self.send_hello_at(now);
            }
        } else if code == Some(ErrorCode::NotLeader) {
            let named = MasterAddress::parse(detail);
            if self.target() == Some(from) {
                self.is_leading = false;
                self.masters.turn_to(
                    named
                        .as_ref()
                        .and_then(|address| self.masters.at(address))
                        .unwrap_or(from),
                );
            }
            let new = named.filter(|address| self.masters.is_new(address));
            actions.extend(new.map(|address| MasterAction::Connect { address }.into()));
        }
    }

    /// Handles a master's claim to be the leader. Returns false if a leader with a higher term is
    /// known. The outdated leader needs no reply: it learns of the new term through Raft.
    fn on_leader(&mut self, from: PeerId, term: u64, now: Instant) -> bool {
        if term < self.term {
            return false;
        }

        self.term = term;
        self.heartbeat_at = now;
        // Two connections to the same master count as one leader.
        if !self.is_leading
            || !self
                .target()
                .is_some_and(|target| self.masters.is_same(from, target))
        {
            self.masters.turn_to(from);
        }
        self.is_leading = true;
        true
    }

    fn silent_at(&self) -> Instant {
        self.heartbeat_at + self.heartbeat_interval * MISSED_HEARTBEATS_MAX
    }

    fn send_hello_at(&mut self, at: Instant) {
        if self.hello_at.is_none_or(|hello_at| hello_at > at) {
            self.hello_at = Some(at);
            self.hello_interval = HELLO_INTERVAL_MIN;
        }
    }
}
