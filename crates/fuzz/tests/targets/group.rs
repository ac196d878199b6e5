//! A group of three masters that receives damaged messages on the connections between masters.

use std::collections::VecDeque;

use fuzz::plan::set_field;
use fuzz::{Plan, sample};
use master::CoreConfig;
use master::core::{Action, Core, Event, Recovered};
use wire::{ClientKey, Duration, Instant, Kind, NodeId, PeerId, WallTime};

use crate::{assert_valid, for_each_plan};

/// Raft ids are derived from both halves of the node id.
const NODES: [NodeId; 3] = [node(0xA1), node(0xA2), node(0xA3)];
const TICK: Duration = Duration::from_millis(30);

const fn node(number: u8) -> NodeId {
    let mut bytes = [1; 16];
    bytes[15] = number;
    NodeId(bytes)
}

#[derive(Clone)]
struct Envelope {
    from: usize,
    to: usize,
    frame: Vec<u8>,
    payload: Vec<u8>,
}

struct Group {
    cores: Vec<Core>,
    now: Instant,
    in_flight: VecDeque<Envelope>,
    /// All messages sent so far.
    sent: Vec<Envelope>,
    is_halted: bool,
}

impl Group {
    /// Creates three masters with a leader and some jobs.
    fn new() -> Self {
        let now = Instant(1_000_000);
        let core = |node| {
            let mut config = CoreConfig::new(node, sample::BOOT, sample::RECEIPT_KEY);
            config.members = NODES.to_vec();
            config.timings.snapshot_entries = 4;
            config.limits.log_entries_kept = 2;
            Core::new(config, Recovered::default(), now).expect("an empty disk is valid")
        };
        let cores = NODES.map(core).into();
        let mut group = Self {
            cores,
            now,
            in_flight: VecDeque::new(),
            sent: Vec::new(),
            is_halted: false,
        };
        let leader = loop {
            group.pass();
            if let Some(leader) = group.cores.iter().position(Core::is_ready) {
                break leader;
            }
        };
        for frame in sample::requests().iter().take(7) {
            group.step(
                leader,
                Event::Received {
                    from: PeerId(1),
                    role: None,
                    key: ClientKey::default(),
                    frame,
                },
            );
            group.pass();
        }
        group
    }

    /// Advances time by one tick, and delivers all messages in flight.
    fn pass(&mut self) {
        self.now = self.now + TICK;
        (0..NODES.len()).for_each(|n| self.step(n, Event::Tick));
        for _ in 0..self.in_flight.len() {
            let envelope = self.in_flight.pop_front().expect("it was counted above");
            self.deliver(&envelope);
        }
    }

    fn deliver(&mut self, envelope: &Envelope) {
        let peer = PeerId(10 + envelope.from as u64);
        let from = NODES[envelope.from];
        let event = Event::FromMaster {
            peer,
            from,
            frame: &envelope.frame,
            payload: &envelope.payload,
        };
        self.step(envelope.to, event);
    }

    fn step(&mut self, n: usize, event: Event<'_>) {
        let mut actions = Vec::new();
        let core = &mut self.cores[n];
        core.step(
            event,
            self.now,
            WallTime(sample::WALL + self.now.0),
            &mut actions,
        );
        core.check_invariants(&mut None);
        for action in actions {
            match action {
                Action::Send { frame, .. } => assert_valid(&frame),
                Action::ToMaster { to, frame, payload } => {
                    assert_valid(&frame);
                    if let Some(to) = NODES.iter().position(|node| *node == to) {
                        let envelope = Envelope {
                            from: n,
                            to,
                            frame,
                            payload,
                        };
                        self.in_flight.push_back(envelope.clone());
                        self.sent.push(envelope);
                    }
                }
                Action::Persist(persist) => self.step(
                    n,
                    Event::Persisted {
                        ticket: persist.ticket,
                    },
                ),
                Action::SaveSnapshot { ticket, .. } => {
                    self.step(n, Event::SnapshotSaved { ticket })
                }
                Action::Halt { .. } | Action::RunBuild { .. } | Action::RefuseEntry { .. } => {
                    self.is_halted = true
                }
                _ => {}
            }
        }
    }
}

#[test]
fn a_master_survives_any_message_of_another_master() {
    let samples: Vec<Vec<u8>> = Group::new()
        .sent
        .into_iter()
        .map(|envelope| envelope.frame)
        .collect();
    assert!(
        samples.len() > 10,
        "the masters have exchanged few messages"
    );
    for_each_plan!(200, |plan: &mut Plan<'_>| {
        let mut group = Group::new();
        // A master may halt after a damaged message: its state may differ from the others'.
        while !plan.is_over() && !group.is_halted {
            if plan.one_in(4) {
                group.pass();
                continue;
            }
            let mut envelope = plan.pick(&group.sent).clone();
            plan.damage(&mut envelope.frame, &samples);
            if plan.one_in(4) {
                envelope.payload = vec![plan.byte(); usize::from(plan.byte())];
            }
            group.deliver(&envelope);
        }
    });
}

#[test]
fn impossible_raft_numbers_are_ignored() {
    let mut group = Group::new();
    for envelope in group.sent.clone() {
        for name in [
            "term",
            "log_term",
            "index",
            "commit",
            "reject_hint",
            "request_snapshot",
        ] {
            for number in [u64::MAX, u64::MAX - 1, 1 << 63] {
                let mut damaged = envelope.clone();
                set_field(&mut damaged.frame, name, number);
                if damaged.frame[0] == Kind::RaftMessage as u8 {
                    group.deliver(&damaged);
                }
            }
        }
    }
    for mut envelope in group.sent.clone() {
        if envelope.frame[0] == Kind::RaftMessage as u8 {
            set_field(&mut envelope.frame, "term", 0);
            set_field(&mut envelope.frame, "commit", 1_000);
            group.deliver(&envelope);
        }
    }
    (0..100).for_each(|_| group.pass());
    assert!(!group.is_halted && group.cores.iter().any(Core::is_ready));
}
