//! A group of masters with a simulated network and simulated disks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use master::CoreConfig;
use master::core::{Action, Core, Event, Recovered, Ticket};
use wire::{BootNonce, ClientKey, Duration, Instant, JobId, Message, NodeId, PeerId, WallTime};

use super::frames::*;
use super::{CLIENT_PEER, WALL, describe};

/// The first peer id used for connections between masters.
const MASTER_PEERS: u64 = 1_000;

pub fn peer_of(n: usize) -> PeerId {
    PeerId(MASTER_PEERS + n as u64)
}

/// The uuid of the master with this number.
pub fn master(n: usize) -> NodeId {
    NodeId::from_halves(0xA0A0, 1 + n as u64)
}

/// A master, and the data that survives a crash.
pub struct Member {
    pub core: Option<Core>,
    /// See `Core::check_invariants`.
    checked: Option<u64>,
    pub config: CoreConfig,
    /// The durable data.
    pub disk: Recovered,
    pub unwritten: VecDeque<Action>,
    pub halted: Option<String>,
    /// Segments that the master wants to store.
    pub segments: VecDeque<(Ticket, Vec<u8>)>,
}

impl Member {
    fn new(config: CoreConfig, disk: Recovered) -> Self {
        let (unwritten, segments) = (VecDeque::new(), VecDeque::new());
        Self {
            core: None,
            checked: None,
            config,
            disk,
            unwritten,
            halted: None,
            segments,
        }
    }
}

/// A message between two masters.
pub struct PeerMessage {
    pub from: usize,
    pub to: usize,
    pub frame: Vec<u8>,
    pub payload: Vec<u8>,
}

/// A group of masters, whose messages and writes the test controls.
pub struct Group {
    pub members: Vec<Member>,
    pub now: Instant,
    /// How far each master's clock is ahead, in microseconds.
    pub clocks_ahead: BTreeMap<usize, i64>,
    pub messages: VecDeque<PeerMessage>,
    /// Masters without a connection to the others.
    pub cut: BTreeSet<usize>,
    /// Masters whose writes do not finish.
    pub stalled: BTreeSet<usize>,
    /// Maps each process with a copied identity to the number of the original master.
    pub replicas: BTreeMap<usize, usize>,
    /// Messages to clients, and the master that sent them.
    pub replies: Vec<(usize, String)>,
    /// The term and log index of each acknowledgement sent.
    pub positions: Vec<(u64, u64)>,
}

impl Group {
    pub fn new(size: usize) -> Self {
        Self::with(size, |_| {})
    }

    pub fn with(size: usize, change: impl Fn(&mut CoreConfig)) -> Self {
        let mut members = Vec::new();
        for n in 0..size {
            let mut config = CoreConfig::new(master(n), boot(1), RECEIPT_KEY);
            config.members = (0..size).map(master).collect();
            (config.name, config.endpoint) = (format!("m{n}"), format!("tcp://m{n}"));
            config.raft_endpoint = format!("tcp://m{n}:7002");
            config.public_key = wire::ClientKey([n as u8 + 1; 32]);
            config.seed = n as u64;
            change(&mut config);
            members.push(Member::new(config, Recovered::default()));
        }
        let now = Instant(1_000_000);
        let mut group = Self {
            members,
            now,
            clocks_ahead: BTreeMap::new(),
            messages: VecDeque::new(),
            cut: BTreeSet::new(),
            stalled: BTreeSet::new(),
            replicas: BTreeMap::new(),
            replies: Vec::new(),
            positions: Vec::new(),
        };
        (0..size).for_each(|n| group.start(n));
        group
    }

    pub fn start(&mut self, n: usize) {
        let member = &mut self.members[n];
        let core = Core::new(member.config.clone(), member.disk.clone(), self.now)
            .expect("the disk is undamaged");
        (member.core, member.checked) = (Some(core), None);
        self.step(n, Event::Tick);
    }

    /// Adds masters that wait to join a group.
    pub fn wait_outside(&mut self, count: usize) {
        for _ in 0..count {
            let n = self.members.len();
            let mut config = self.members[0].config.clone();
            config.node = master(n);
            config.members = Vec::new();
            (config.name, config.endpoint) = (format!("m{n}"), format!("tcp://m{n}"));
            config.raft_endpoint = format!("tcp://m{n}:7002");
            config.seed = n as u64;
            self.members.push(Member::new(config, Recovered::default()));
            self.start(n);
        }
    }

    /// Starts a process with the identity of `other`. Messages to that master reach both.
    pub fn impersonate(&mut self, n: usize, other: usize, config: CoreConfig, disk: Recovered) {
        self.members.truncate(n);
        self.members.push(Member::new(config, disk));
        self.replicas.insert(n, other);
        self.start(n);
    }

    /// The number of the master whose identity this process has.
    fn name_of(&self, n: usize) -> usize {
        self.replicas.get(&n).copied().unwrap_or(n)
    }

    pub fn crash(&mut self, n: usize) {
        let member = &mut self.members[n];
        member.core = None;
        member.unwritten.clear();
        member.config.boot = BootNonce(member.config.boot.0 + (1 << 32));
        self.messages.retain(|message| message.to != n);
    }

    pub fn core(&self, n: usize) -> &Core {
        self.members[n]
            .core
            .as_ref()
            .expect("the master is running")
    }

    pub fn step(&mut self, n: usize, event: Event<'_>) {
        let member = &mut self.members[n];
        let Some(core) = &mut member.core else { return };
        let mut actions = Vec::new();
        let ahead = self.clocks_ahead.get(&n).copied().unwrap_or_default();
        core.step(
            event,
            self.now,
            WallTime((WALL + self.now.0).strict_add_signed(ahead)),
            &mut actions,
        );
        core.check_invariants(&mut member.checked);

        for action in actions {
            match action {
                // A reply to another master.
                Action::Send { to, frame } if to.0 >= MASTER_PEERS => {
                    let to = (to.0 - MASTER_PEERS) as usize;
                    self.messages.push_back(PeerMessage {
                        from: n,
                        to,
                        frame,
                        payload: Vec::new(),
                    });
                }
                Action::Send { to, frame } => {
                    self.replies.push((n, describe(to, &frame)));
                    self.positions.extend(match Message::decode(&frame) {
                        Ok(Message::JobAccepted(fixed, _)) => Some((fixed.term, fixed.index)),
                        Ok(Message::Committed(fixed, _)) => Some((fixed.term, fixed.index)),
                        Ok(_) | Err(_) => None,
                    });
                }
                Action::ConnectMaster { .. }
                | Action::DisconnectMaster { .. }
                | Action::Admit { .. } => {}
                Action::ToMaster { to, frame, payload } => {
                    let to = (0..).find(|n| master(*n) == to).expect("a member");
                    self.messages.push_back(PeerMessage {
                        from: n,
                        to,
                        frame,
                        payload,
                    });
                }
                Action::Persist(_) | Action::SaveSnapshot { .. } => {
                    member.unwritten.push_back(action)
                }
                Action::Compact { index } => member.disk.compact(index),
                Action::StoreSegment { ticket, bytes, .. } => {
                    member.segments.push_back((ticket, bytes))
                }
                Action::RefuseEntry { error } => member.halted = Some(error.to_string()),
                Action::RunBuild { build } => member.halted = Some(format!("runs {build}")),
                Action::CheckBuild { .. } | Action::KeepBackup { .. } => panic!("nobody switches"),
                Action::Halt { why } => member.halted = Some(why),
                Action::Log { .. } => {}
            }
        }

        if self.members[n].halted.is_some() {
            self.crash(n);
        }
    }

    /// Finishes the oldest write of a master.
    pub fn write_one(&mut self, n: usize) {
        match self.members[n].unwritten.pop_front() {
            Some(Action::Persist(persist)) => {
                self.members[n].disk.persist(&persist);
                self.step(
                    n,
                    Event::Persisted {
                        ticket: persist.ticket,
                    },
                );
            }
            Some(Action::SaveSnapshot { ticket, bytes, .. }) => {
                self.members[n].disk.snapshot = Some(bytes);
                self.step(n, Event::SnapshotSaved { ticket });
            }
            Some(_) | None => {}
        }
    }

    pub fn deliver(&mut self, message: &PeerMessage) {
        if self.cut.contains(&message.from) || self.cut.contains(&message.to) {
            return;
        }
        let (from, peer) = (master(self.name_of(message.from)), peer_of(message.from));
        let replicas: Vec<usize> = self
            .replicas
            .iter()
            .filter(|(_, of)| **of == message.to)
            .map(|(n, _)| *n)
            .collect();
        for copy in replicas {
            self.step(
                copy,
                Event::FromMaster {
                    peer,
                    from,
                    frame: &message.frame,
                    payload: &message.payload,
                },
            );
        }
        self.step(
            message.to,
            Event::FromMaster {
                peer,
                from,
                frame: &message.frame,
                payload: &message.payload,
            },
        );
    }

    /// Delivers all messages, finishes all writes, and advances the time.
    pub fn run(&mut self, duration: Duration) {
        self.run_with(duration, |_| true);
    }

    /// Like `run`. `network` may change each message, and drops it by returning false.
    pub fn run_with(
        &mut self,
        duration: Duration,
        mut network: impl FnMut(&mut PeerMessage) -> bool,
    ) {
        let end = self.now + duration;
        loop {
            while let Some(mut message) = self.messages.pop_front() {
                if network(&mut message) {
                    self.deliver(&message);
                }
            }
            let writers: Vec<usize> = (0..self.members.len())
                .filter(|n| !self.stalled.contains(n))
                .collect();
            writers.iter().for_each(|n| self.write_one(*n));
            let is_busy = !self.messages.is_empty()
                || writers
                    .iter()
                    .any(|n| !self.members[*n].unwritten.is_empty());
            if is_busy {
                continue;
            }
            let deadlines = self
                .members
                .iter()
                .filter_map(|member| member.core.as_ref()?.next_deadline());
            let Some(next) = deadlines.min().filter(|next| *next <= end) else {
                break;
            };
            self.now = next.max(self.now);
            for n in 0..self.members.len() {
                if self.members[n]
                    .core
                    .as_ref()
                    .is_some_and(|core| core.next_deadline() <= Some(self.now))
                {
                    self.step(n, Event::Tick);
                }
            }
        }
        self.now = end;
    }

    pub fn ask(&mut self, n: usize, frame: &[u8]) {
        self.step(
            n,
            Event::Received {
                from: CLIENT_PEER,
                role: None,
                key: ClientKey::default(),
                frame,
            },
        );
        self.step(n, Event::Tick);
    }

    /// Removes and returns the messages to clients.
    pub fn answers(&mut self) -> Vec<(usize, String)> {
        std::mem::take(&mut self.replies)
    }

    /// Records the numbers of accepted jobs. Each job must always get the same number.
    pub fn note(&mut self, numbers: &mut BTreeMap<u64, String>) {
        for (_, replies) in self.answers() {
            if let Some((_, accepted)) = replies.split_once("job_accepted #") {
                let (n, number) = accepted.split_once(' ').expect("a number");
                let before = numbers.insert(n.parse().expect("a number"), number.to_owned());
                assert!(before.is_none_or(|before| before == number), "{replies}");
            }
        }
    }

    /// The only leader.
    pub fn leader(&self) -> usize {
        let leads = |n: &usize| {
            self.members[*n].core.as_ref().is_some_and(Core::is_ready) && !self.cut.contains(n)
        };
        let leaders: Vec<usize> = (0..self.members.len()).filter(leads).collect();
        assert_eq!(leaders.len(), 1, "there is one leader");
        leaders[0]
    }

    pub fn follower(&self) -> usize {
        let leader = self.leader();
        (0..self.members.len())
            .find(|n| *n != leader)
            .expect("a follower")
    }

    /// Checks that all running masters have the same state.
    pub fn check_equal(&self) {
        let states: Vec<_> = self
            .members
            .iter()
            .filter_map(|member| Some(member.core.as_ref()?.state()))
            .collect();
        for pair in states.windows(2) {
            assert_eq!(pair[0].index, pair[1].index);
            assert!(
                pair[0].encode() == pair[1].encode(),
                "states differ at index {}",
                pair[0].index
            );
        }
    }
}

pub const SECONDS: Duration = Duration::from_secs(3);

pub fn job(n: u64) -> JobId {
    JobId((0x0190_0000_0000_0000_0000_0000_0000_0000u128 | u128::from(n)).to_be_bytes())
}
