//! How a node registers with the masters and follows their leader.

use node::core::{MasterAction, MasterLink};
use wire::record::{NodeList, NodeRecord};
use wire::{
    BootNonce, ClientKey, Duration, ErrorCode, Instant, LeaderHeartbeat, MasterAddress, Message,
    NodeHello, NodeId, NodeNames, NodeWelcome, PeerId, Record, Role,
};

const MS: Duration = Duration::from_millis(1);

fn address(master: u64) -> MasterAddress {
    MasterAddress {
        endpoint: format!("tcp://m{master}:1"),
        key: ClientKey([master as u8; 32]),
    }
}

/// A node with masters 1 and 2 in its settings. Master N is connected as `PeerId(N)`.
struct Node {
    link: MasterLink,
    now: Instant,
    /// Request number of the last hello.
    request: u64,
    /// Number of masters that the node has saved for its next start.
    remembered: usize,
}

fn a_node() -> Node {
    let masters = [1, 2].map(|master| (PeerId(master), address(master)));
    let hello = NodeHello {
        boot: BootNonce::new(7, 1),
        subject: NodeId([5; 16]),
        ..NodeHello::DEFAULT
    };
    let now = Instant(0);
    Node {
        link: MasterLink::new(&masters, 0, hello, &NodeNames::default(), now),
        now,
        request: 0,
        remembered: 0,
    }
}

impl Node {
    fn describe(&mut self, actions: Vec<MasterAction>) -> Vec<String> {
        let word = |action| {
            Some(match action {
                MasterAction::Send { to, frame } => {
                    let Ok(Message::NodeHello(hello, _)) = Message::decode(&frame) else {
                        panic!("{frame:?}")
                    };
                    self.request = hello.request;
                    format!("hello to {}", to.0)
                }
                MasterAction::Connect { address } => format!("connect {}", address.endpoint),
                MasterAction::Disconnect { peer } => format!("disconnect {}", peer.0),
                MasterAction::Remember { contacts } => {
                    self.remembered = contacts.masters.len();
                    return None;
                }
            })
        };
        actions.into_iter().filter_map(word).collect()
    }

    fn waits(&mut self, time: Duration) -> Vec<String> {
        let mut actions = Vec::new();
        let until = self.now + time;
        while let Some(deadline) = self
            .link
            .next_deadline()
            .filter(|deadline| *deadline <= until)
        {
            self.now = deadline.max(self.now);
            self.link.tick(self.now, &mut actions);
        }
        self.now = until;
        self.describe(actions)
    }

    /// Master `from` answers the last hello with a welcome in `term` that lists these masters.
    fn is_welcomed(
        &mut self,
        from: u64,
        term: u64,
        nodes_version: u64,
        masters: &[u64],
    ) -> Vec<String> {
        let mut list = NodeList { nodes: Vec::new() };
        for master in masters {
            let MasterAddress { endpoint, key } = address(*master);
            // As `wire::record::NodeRecord` writes it.
            let node = NodeId([key.0[0]; 16]);
            list.nodes.push(NodeRecord {
                public_key: key,
                endpoint,
                ..NodeRecord::new(node, Role::Master)
            });
        }

        let welcome = NodeWelcome {
            request: self.request,
            term,
            nodes_version,
            ..NodeWelcome::DEFAULT
        };
        let mut actions = Vec::new();
        self.link
            .on_welcome(
                PeerId(from),
                &welcome,
                &list.to_record(),
                self.now,
                &mut actions,
            )
            .expect("a list of nodes");
        self.describe(actions)
    }

    fn receives_heartbeat(&mut self, from: u64, term: u64, nodes_version: u64, is_leader: bool) {
        let heartbeat = LeaderHeartbeat {
            term,
            nodes_version,
            is_leader,
            ..LeaderHeartbeat::DEFAULT
        };
        self.link
            .on_leader_heartbeat(PeerId(from), &heartbeat, self.now);
    }

    fn is_refused(&mut self, from: u64, code: ErrorCode, detail: &str) -> Vec<String> {
        let mut actions = Vec::new();
        self.link.on_error(
            PeerId(from),
            Some(code),
            detail.as_bytes(),
            self.now,
            &mut actions,
        );
        self.describe(actions)
    }

    fn connects(&mut self, peer: u64, address: MasterAddress) -> Vec<String> {
        let mut actions = Vec::new();
        self.link.on_connecting(PeerId(peer), address, &mut actions);
        self.describe(actions)
    }

    fn leader(&self) -> Option<u64> {
        self.link.leader().map(|leader| leader.0)
    }
}

#[test]
fn hello_is_repeated_at_growing_intervals_until_a_master_welcomes_the_node() {
    let mut node = a_node();
    let both = ["hello to 1", "hello to 2"];
    assert_eq!(node.waits(Duration::ZERO), both);
    for interval in [100, 200, 400, 800, 1_600, 2_000, 2_000] {
        assert_eq!(node.waits((interval - 1) * MS), [""; 0]);
        assert_eq!(node.waits(MS), both);
    }
    assert_eq!((node.leader(), node.link.is_registered()), (None, false));
    assert_eq!(node.is_welcomed(2, 1, 1, &[1, 2]), [""; 0]);
    assert_eq!((node.leader(), node.link.is_registered()), (Some(2), true));
    assert_eq!(node.waits(60_000 * MS), [""; 0]);
}

#[test]
fn a_welcome_for_an_earlier_boot_or_with_a_truncated_list_is_ignored() {
    let mut node = a_node();
    node.waits(Duration::ZERO);
    let mut welcomes = |request, body: &[u8]| {
        let welcome = NodeWelcome {
            request,
            ..NodeWelcome::DEFAULT
        };
        node.link
            .on_welcome::<MasterAction>(PeerId(1), &welcome, body, node.now, &mut Vec::new())
    };
    assert_eq!(welcomes(1, &[]), None);
    assert_eq!(welcomes(node.request, &[1; 7]), None);
    assert_eq!(welcomes(node.request, &[]), Some(vec![]));
    assert_eq!(welcomes(node.request, &[]), None, "it came twice");
}

#[test]
fn a_leader_that_does_not_know_the_node_gets_a_hello_at_once() {
    let mut node = a_node();
    node.waits(700 * MS);
    assert_eq!(
        node.is_refused(2, ErrorCode::NotRegistered, "unknown"),
        [""; 0]
    );
    assert_eq!(node.waits(Duration::ZERO), ["hello to 2"]);
    node.is_refused(2, ErrorCode::NotRegistered, "unknown");
    assert_eq!(
        node.waits(Duration::ZERO),
        [""; 0],
        "the hello is under way"
    );
    node.is_welcomed(2, 1, 1, &[]);
    node.is_refused(2, ErrorCode::NotRegistered, "unknown");
    assert_eq!(node.waits(Duration::ZERO), ["hello to 2"]);
}

#[test]
fn connections_follow_the_list_of_masters_but_configured_masters_stay() {
    let mut node = a_node();
    node.waits(Duration::ZERO);
    assert_eq!(node.is_welcomed(1, 1, 1, &[1, 3]), ["connect tcp://m3:1"]);
    assert_eq!(node.connects(3, address(3)), [""; 0]);
    // The new master becomes the leader. The node sends a hello only once the leader's node list is
    // newer.
    node.receives_heartbeat(3, 2, 1, true);
    assert_eq!(
        (node.leader(), node.waits(Duration::ZERO)),
        (Some(3), vec![])
    );
    node.receives_heartbeat(3, 2, 2, true);
    assert_eq!(node.waits(Duration::ZERO), ["hello to 3"]);
    assert_eq!(
        node.is_welcomed(3, 2, 2, &[]),
        [""; 0],
        "the master that sent the list stays connected"
    );
    node.receives_heartbeat(1, 3, 3, true);
    node.waits(Duration::ZERO);
    assert_eq!(node.is_welcomed(1, 3, 3, &[1]), ["disconnect 3"]);
    node.receives_heartbeat(3, 4, 4, true);
    assert_eq!(node.leader(), Some(1), "3 is not a master any more");
}

#[test]
fn a_leader_named_by_a_follower_is_connected_once() {
    let mut node = a_node();
    node.waits(Duration::ZERO);
    assert_eq!(node.is_refused(1, ErrorCode::NotLeader, ""), [""; 0]);
    assert_eq!(
        node.is_refused(1, ErrorCode::NotLeader, &address(2).to_string()),
        [""; 0]
    );
    assert_eq!(node.link.target(), Some(PeerId(2)));
    for _ in 0..2 {
        assert_eq!(
            node.is_refused(2, ErrorCode::NotLeader, &address(3).to_string()),
            ["connect tcp://m3:1"]
        );
    }
    assert_eq!(node.connects(3, address(3)), [""; 0]);
    assert_eq!(node.connects(4, address(3)), ["disconnect 4"]);
    assert_eq!(node.link.target(), Some(PeerId(3)));
    assert_eq!(
        node.waits(100 * MS),
        ["hello to 1", "hello to 2", "hello to 3"]
    );
}

#[test]
fn a_leader_that_steps_down_or_falls_silent_is_forgotten() {
    let mut node = a_node();
    node.waits(Duration::ZERO);
    node.is_welcomed(1, 1, 1, &[]);
    for _ in 0..3 {
        node.waits(2_999 * MS);
        node.receives_heartbeat(1, 1, 1, true);
    }
    assert_eq!(node.leader(), Some(1));
    assert_eq!(
        node.waits(3_000 * MS),
        [""; 0],
        "no new hello: the registration is in the log"
    );
    assert_eq!((node.leader(), node.link.recipients().len()), (None, 2));
    node.receives_heartbeat(2, 2, 1, true);
    assert_eq!((node.leader(), node.link.recipients().len()), (Some(2), 1));
    node.receives_heartbeat(1, 1, 1, true);
    assert_eq!(
        node.leader(),
        Some(2),
        "the heartbeat of master 1 is from an older term"
    );
    node.receives_heartbeat(2, 2, 1, false);
    assert_eq!(node.leader(), None);
}

#[test]
fn two_connections_to_one_master_are_one_leader() {
    let mut node = a_node();
    node.waits(Duration::ZERO);
    node.connects(
        4,
        MasterAddress {
            endpoint: "tcp://other-name:1".into(),
            ..address(1)
        },
    );
    for from in [1, 4, 1] {
        node.receives_heartbeat(from, 2, 0, true);
        assert_eq!(node.leader(), Some(1));
    }
}

#[test]
fn without_masters_there_is_nothing_to_do() {
    let link = MasterLink::new(
        &[],
        0,
        NodeHello::DEFAULT,
        &NodeNames::default(),
        Instant(0),
    );
    assert_eq!(
        (link.next_deadline(), link.target(), link.recipients().len()),
        (None, None, 0)
    );
}

#[test]
fn a_node_follows_only_the_highest_generation() {
    use wire::{FixedPart, ReconcileFiles, WatchBatch};
    let heartbeat = |generation| {
        LeaderHeartbeat {
            generation,
            ..LeaderHeartbeat::DEFAULT
        }
        .frame(NodeId::NIL, b"")
    };
    let page = |generation| {
        ReconcileFiles {
            generation,
            ..ReconcileFiles::DEFAULT
        }
        .frame(NodeId::NIL, b"")
    };
    let events = WatchBatch::DEFAULT.frame(NodeId::NIL, b"");

    let mut node = a_node();
    let mut actions = Vec::<MasterAction>::new();
    // A node that has not registered yet has no state that a restore could invalidate.
    assert!(node.link.screen(PeerId(2), &heartbeat(7), &mut actions) && !node.link.is_outdated());
    assert!(
        matches!(&actions[..], [MasterAction::Remember { contacts }] if contacts.generation == 7)
    );

    for (from, frame, is_taken) in [
        (1, &events, false),
        (1, &heartbeat(0), false),
        (1, &page(6), false),
        (2, &events, true),
        (2, &page(7), true),
        // An old master has taken over the address.
        (2, &page(0), false),
        (2, &events, false),
        (2, &heartbeat(7), true),
    ] {
        assert_eq!(
            node.link.screen(PeerId(from), frame, &mut actions),
            is_taken
        );
    }

    node.waits(MS);
    node.is_welcomed(2, 1, 1, &[1, 2]);
    assert!(!node.link.screen(PeerId(1), &heartbeat(8), &mut actions) && node.link.is_outdated());
    assert!(!node.link.screen(PeerId(1), &events, &mut actions));
}
