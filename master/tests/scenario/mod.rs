//! A master with a simulated disk, and text representations of its messages.

pub mod frames;
pub mod group;
pub mod messages;

use std::collections::VecDeque;

use frames::*;
use master::core::{Action, Core, Event, Recovered, Ticket};
use master::{CoreConfig, Limits};
use wire::event::LogEvent;
use wire::query::{LedgerAnswer, TypedQuery};
use wire::record::NodeRecord;
use wire::{
    ClientKey, Duration, ErrorCode, Instant, JobId, Message, NodeId, PeerId, Reader, Record, Role,
    WallTime, WatchBatch, bytes_text,
};

pub const MASTER: NodeId = NodeId([0xA1; 16]);
/// Wall clock time at the start.
pub const WALL: u64 = 1_795_513_666_000_000;
/// Ids of connections.
pub const CLIENT_PEER: PeerId = PeerId(1);
pub const BALANCER_PEER: PeerId = PeerId(2);
pub const W1_PEER: PeerId = PeerId(3);
pub const W2_PEER: PeerId = PeerId(4);

/// A master with an empty disk.
pub fn a_master() -> Builder {
    let mut config = CoreConfig::new(MASTER, boot(1), RECEIPT_KEY);
    config.name = "m1".into();
    // Log results at once instead of batching them, unless a test sets an interval.
    config.timings.results_interval_ms = Duration::ZERO;
    Builder {
        config,
        disk: Recovered::default(),
        waits_for_disk: false,
    }
}

pub struct Builder {
    config: CoreConfig,
    disk: Recovered,
    waits_for_disk: bool,
}

impl Builder {
    pub fn limits(mut self, change: impl FnOnce(&mut Limits)) -> Self {
        change(&mut self.config.limits);
        self
    }

    pub fn keeping_jobs(mut self, time: Duration) -> Self {
        self.config.retention.jobs_s = Some(time);
        self
    }

    pub fn snapshot_entries(mut self, entries: u64) -> Self {
        self.config.timings.snapshot_entries = entries;
        self
    }

    /// Sets the initial state of the ledger.
    pub fn genesis(mut self, genesis: ledger::Genesis) -> Self {
        self.config.genesis = Some(genesis);
        self
    }

    pub fn results_interval(mut self, interval: Duration) -> Self {
        self.config.timings.results_interval_ms = interval;
        self
    }

    /// Writes finish only when the test calls `persist_one` or `write_all`.
    pub fn slow_disk(mut self) -> Self {
        self.waits_for_disk = true;
        self
    }

    pub fn build(self) -> Scenario {
        self.build_at(Instant(1_000_000))
    }

    fn build_at(self, now: Instant) -> Scenario {
        let core =
            Core::new(self.config.clone(), self.disk.clone(), now).expect("the disk is undamaged");
        let mut master = Scenario {
            action_count: 0,
            set_back_us: 0,
            core,
            config: self.config,
            disk: self.disk,
            now,
            waits_for_disk: self.waits_for_disk,
            unwritten: VecDeque::new(),
            log: Vec::new(),
            segments: VecDeque::new(),
            admitted: Vec::new(),
            checks_invariants: true,
            checked: None,
        };
        master.tick();
        master
    }
}

pub struct Scenario {
    /// Number of actions so far.
    pub action_count: u64,
    /// By how much the machine's clock has been set back.
    pub set_back_us: u64,
    pub core: Core,
    config: CoreConfig,
    /// The durable data.
    pub disk: Recovered,
    pub now: Instant,
    waits_for_disk: bool,
    unwritten: VecDeque<Action>,
    /// Diagnostic lines that the master has logged.
    pub log: Vec<String>,
    /// Segments that the master wants to store, oldest first.
    pub segments: VecDeque<(Ticket, Vec<u8>)>,
    /// The keys of accounts that are admitted.
    pub admitted: Vec<ClientKey>,
    /// False for states that are too large to be checked after each step.
    pub checks_invariants: bool,
    /// See `Core::check_invariants`.
    checked: Option<u64>,
}

impl Scenario {
    /// Handles a message and returns the replies as text.
    pub fn receives(&mut self, from: PeerId, frame: Vec<u8>) -> Vec<String> {
        self.receives_all(&[(from, frame)])
    }

    /// Handles messages of one turn.
    pub fn receives_all(&mut self, messages: &[(PeerId, Vec<u8>)]) -> Vec<String> {
        self.receives_frames(messages)
            .iter()
            .map(|(to, frame)| describe(*to, frame))
            .collect()
    }

    /// Handles messages of one turn and returns the replies.
    pub fn receives_frames(&mut self, messages: &[(PeerId, Vec<u8>)]) -> Vec<(PeerId, Vec<u8>)> {
        let mut sent = Vec::new();
        for (from, frame) in messages {
            sent.extend(self.step(Event::Received {
                from: *from,
                role: None,
                key: ClientKey::default(),
                frame,
            }));
        }
        sent.extend(self.tick_frames());
        sent
    }

    /// Handles a message from a client with this key.
    pub fn receives_from(&mut self, key: ClientKey, frame: Vec<u8>) -> Vec<String> {
        let mut sent = self.step(Event::Received {
            from: CLIENT_PEER,
            role: Some(Role::Client),
            key,
            frame: &frame,
        });
        sent.extend(self.tick_frames());
        sent.iter()
            .map(|(to, frame)| describe(*to, frame))
            .collect()
    }

    pub fn tick(&mut self) -> Vec<String> {
        self.tick_frames()
            .iter()
            .map(|(to, frame)| describe(*to, frame))
            .collect()
    }

    fn tick_frames(&mut self) -> Vec<(PeerId, Vec<u8>)> {
        let mut sent = self.step(Event::Tick);
        while !self.waits_for_disk && !self.unwritten.is_empty() {
            sent.extend(self.write_one());
            sent.extend(self.step(Event::Tick));
        }
        sent
    }

    /// Advances the time, with all ticks that the master needs.
    pub fn wait(&mut self, duration: Duration) -> Vec<String> {
        let end = self.now + duration;
        let mut all = Vec::new();
        while let Some(deadline) = self
            .core
            .next_deadline()
            .filter(|deadline| *deadline <= end)
        {
            self.now = deadline.max(self.now);
            all.extend(self.tick());
        }
        self.now = end;
        all
    }

    /// Finishes the oldest write.
    pub fn persist_one(&mut self) -> Vec<String> {
        let sent = self.write_one();
        sent.iter()
            .map(|(to, frame)| describe(*to, frame))
            .collect()
    }

    /// Finishes all writes.
    pub fn write_all(&mut self) {
        while self.unwritten() > 0 {
            self.persist_one();
            self.tick();
        }
    }

    pub fn unwritten(&self) -> usize {
        self.unwritten.len()
    }

    fn write_one(&mut self) -> Vec<(PeerId, Vec<u8>)> {
        match self.unwritten.pop_front().expect("a pending write") {
            Action::Persist(persist) => {
                self.disk.persist(&persist);
                self.step(Event::Persisted {
                    ticket: persist.ticket,
                })
            }
            Action::SaveSnapshot { ticket, bytes, .. } => {
                self.disk.snapshot = Some(bytes);
                self.step(Event::SnapshotSaved { ticket })
            }
            Action::Send { .. }
            | Action::ToMaster { .. }
            | Action::ConnectMaster { .. }
            | Action::DisconnectMaster { .. }
            | Action::Admit { .. }
            | Action::Compact { .. }
            | Action::Halt { .. }
            | Action::StoreSegment { .. }
            | Action::CheckBuild { .. }
            | Action::KeepBackup { .. }
            | Action::RunBuild { .. }
            | Action::RefuseEntry { .. }
            | Action::Log { .. } => unreachable!("not a write"),
        }
    }

    pub fn step(&mut self, event: Event<'_>) -> Vec<(PeerId, Vec<u8>)> {
        let mut actions = Vec::new();
        let wall = WallTime(WALL + self.now.0 - self.set_back_us);
        self.core.step(event, self.now, wall, &mut actions);
        if self.checks_invariants {
            self.core.check_invariants(&mut self.checked);
        }
        let mut sent = Vec::new();
        for action in actions {
            self.action_count += 1;
            match action {
                Action::Send { to, frame } => sent.push((to, frame)),
                Action::Persist(_) | Action::SaveSnapshot { .. } => {
                    self.unwritten.push_back(action)
                }
                Action::ToMaster { .. }
                | Action::ConnectMaster { .. }
                | Action::DisconnectMaster { .. }
                | Action::Halt { .. } => panic!("there are no other masters"),
                Action::CheckBuild { .. }
                | Action::KeepBackup { .. }
                | Action::RunBuild { .. }
                | Action::RefuseEntry { .. } => panic!("there is no other build"),
                Action::StoreSegment {
                    ticket,
                    bytes,
                    nodes,
                } => {
                    assert!(
                        nodes.iter().all(|node| node.role == Role::Storage) && !nodes.is_empty()
                    );
                    self.segments.push_back((ticket, bytes));
                }
                Action::Admit { keys } => {
                    self.admitted = keys
                        .into_iter()
                        .filter(|key| key.role != 0)
                        .map(|key| key.key)
                        .collect()
                }
                Action::Compact { index } => self.disk.compact(index),
                Action::Log { line, .. } => self.log.push(line),
            }
        }
        sent
    }

    /// Restarts the master from its durable data. Its clocks begin anew.
    pub fn crash_and_restart(self) -> Scenario {
        self.crashed().build()
    }

    /// Like `crash_and_restart`, but the clocks keep running.
    pub fn crash_at_the_same_time(self) -> Scenario {
        let now = self.now;
        self.crashed().build_at(now)
    }

    fn crashed(self) -> Builder {
        let mut config = self.config;
        config.boot = wire::BootNonce(config.boot.0 + (1 << 32));
        Builder {
            config,
            disk: self.disk,
            waits_for_disk: self.waits_for_disk,
        }
    }

    pub fn registers(&mut self, from: PeerId, record: &NodeRecord) -> &mut Self {
        let replies = self.receives(from, hello(1, record));
        assert!(
            replies.iter().any(|words| words.contains("welcome #1")),
            "{replies:?}"
        );
        self
    }

    /// Registers the load balancer's n-th boot and makes it the primary. Returns its epoch.
    pub fn makes_primary(&mut self, start_counter: u32) -> u64 {
        self.registers(
            BALANCER_PEER,
            &a_node(BALANCER, Role::LoadBalancer, start_counter),
        );
        self.receives(
            BALANCER_PEER,
            balancer_heartbeat(boot(start_counter), 0, &[]),
        );
        let epoch = self.core.state().epoch;
        assert_eq!(
            (epoch.load_balancer, epoch.boot),
            (BALANCER, boot(start_counter))
        );
        epoch.number
    }

    pub fn runs(&mut self, job: JobId, first: u32, count: u32, worker: NodeId) {
        self.runs_all(&[(job, first, count, worker)]);
    }

    /// Delivers a heartbeat of each of the two workers, with the chunks that it has just started.
    pub fn runs_all(&mut self, runs: &[(JobId, u32, u32, NodeId)]) {
        for (worker, peer) in [(W1, W1_PEER), (W2, W2_PEER)] {
            let own = runs.iter().filter(|(.., node)| *node == worker);
            let items: Vec<_> = own
                .map(|(job, first, count, _)| an_item(*job, *first, *count, 1))
                .collect();
            if items.is_empty() {
                continue;
            }
            if !self.core.state().nodes.contains_key(&worker) {
                self.registers(peer, &a_node(worker, Role::Worker, 1));
            }
            let ages = vec![Duration::ZERO; items.iter().map(|item| item.count as usize).sum()];
            self.receives(peer, heartbeat_running(worker, boot(1), &items, &ages));
        }
    }
}

/// Describes a message from a master.
pub fn describe(to: PeerId, frame: &[u8]) -> String {
    let to = to.0;
    match Message::decode(frame).expect("a valid message") {
        Message::JobAccepted(fixed, _) => format!(
            "{to}: job_accepted #{} number {}",
            fixed.request, fixed.number
        ),
        Message::Committed(fixed, _) => format!(
            "{to}: committed #{} changed {}",
            fixed.request, fixed.changed
        ),
        Message::ResultConfirmed(fixed, _) => format!("{to}: confirmed {}", fixed.batch),
        Message::LeaderHeartbeat(..) => format!("{to}: heartbeat"),
        Message::NodeWelcome(fixed, body) => {
            let (nodes, _) = NodeRecord::decode_all(body, fixed.num_keys).expect("nodes");
            let names: Vec<String> = nodes.into_iter().map(|node| node.name).collect();
            format!("{to}: welcome #{} {names:?}", fixed.request)
        }
        Message::Error(fixed, detail) => {
            let code = ErrorCode::from_number(fixed.code).expect("a known code");
            format!(
                "{to}: error {code} #{}: {}",
                fixed.request,
                String::from_utf8_lossy(detail)
            )
        }
        Message::WatchBatch(fixed, body) => {
            let events: Vec<String> = events(&fixed, body).iter().map(event_word).collect();
            let kind = if fixed.is_snapshot {
                "snapshot"
            } else {
                "batch"
            };
            format!(
                "{to}: {kind} #{} ({}, {}] {}",
                fixed.request,
                fixed.after,
                fixed.index,
                events.join("; ")
            )
        }
        Message::LedgerReply(fixed, reply) => {
            let reply = ledger::Reply::decode(reply).expect("a valid reply");
            let outcome = reply
                .outcome
                .map_or_else(|rejection| rejection.code.into_owned(), |_| "done".into());
            format!(
                "{to}: reply #{} {outcome}{}",
                fixed.request,
                if reply.is_replayed { " before" } else { "" }
            )
        }
        Message::RequeueChunk(fixed, _) => {
            format!(
                "{to}: requeue #{} chunk {} attempt {}",
                fixed.request, fixed.chunk, fixed.attempt
            )
        }
        Message::ChunkRequeued(fixed, _) => {
            format!("{to}: requeued #{} {}", fixed.request, fixed.was_running)
        }
        Message::ReadOutput(fixed, _) => {
            format!(
                "{to}: read #{} chunk {} attempt {} at {}",
                fixed.request, fixed.chunk, fixed.attempt, fixed.offset
            )
        }
        Message::OutputRead(fixed, bytes) => {
            format!(
                "{to}: output #{} attempt {} '{}'",
                fixed.request,
                fixed.attempt,
                String::from_utf8_lossy(bytes)
            )
        }
        Message::OpenStream(fixed, body) => {
            let order = wire::stream::StreamOrder::from_record(body).expect("an order");
            format!(
                "{to}: open #{} chunk {} attempt {} via {}",
                fixed.request, fixed.chunk, fixed.attempt, order.relay.node
            )
        }
        Message::StreamOpened(fixed, _) => {
            let over = if fixed.is_over { " over" } else { "" };
            format!(
                "{to}: opened #{} attempt {}{over}",
                fixed.request, fixed.attempt
            )
        }
        // Tests that read other answers use `asks`.
        Message::Answer(fixed, body) => match LedgerAnswer::from_record(body) {
            Ok(LedgerAnswer::View { json, .. }) => format!("{to}: shown #{} {json}", fixed.request),
            Ok(LedgerAnswer::Rejected { code, message }) => {
                format!("{to}: shown #{} {code}{message}", fixed.request)
            }
            Err(_) => format!("{to}: answer #{}", fixed.request),
        },
        other => panic!("a master does not send {:?}", other.kind()),
    }
}

pub fn events<'a>(fixed: &WatchBatch, body: &'a [u8]) -> Vec<LogEvent<'a>> {
    let mut from = Reader::new(body);
    let read = (0..fixed.num_events)
        .map(|_| LogEvent::decode(&mut from).expect("an event"))
        .collect();
    assert!(from.is_empty());
    read
}

pub fn event_word(event: &LogEvent<'_>) -> String {
    match event {
        LogEvent::JobAccepted { number, .. } => format!("accepted {number}"),
        LogEvent::GraphAccepted { number, .. } => format!("accepted graph {number}"),
        LogEvent::ChunksEnded { state, ranges, .. } => format!("{state} {}", ranges[0].first),
        LogEvent::HolderFreed { ranges, .. } => format!("freed {}", ranges[0].first),
        LogEvent::ChunksWaiting {
            attempt, ranges, ..
        } => format!("waiting {} for {attempt}", ranges[0].first),
        LogEvent::ChunksLeased { range, .. } => format!("leased {}", range.first),
        LogEvent::JobEnded { state, .. } => format!("job {state}"),
        LogEvent::EpochGranted { epoch, .. } => format!("epoch {epoch}"),
        LogEvent::NodeRegistered { node } => format!("node {}", node.name),
        LogEvent::ChunksBlocked { ranges, .. } => format!("blocked {}", ranges[0].first),
        LogEvent::ChunksReleased { ranges, .. } => format!("released {}", ranges[0].first),
        LogEvent::JobChanged { control, .. } => format!("changed to priority {}", control.priority),
        LogEvent::JobPlaced { nodes, .. } => format!("placed on {} nodes", nodes.len()),
        LogEvent::QuotasChanged { .. } => "quotas".into(),
        LogEvent::JobSnapshot {
            number,
            ended,
            attempts,
            ..
        } => {
            format!(
                "job {number} with {} sets, {} attempts",
                ended.len(),
                attempts.len()
            )
        }
    }
}

/// A ticket that no action has.
pub const NO_TICKET: Ticket = Ticket(0);

impl Scenario {
    /// Sends a query as an operator.
    pub fn asks<Q: TypedQuery>(&mut self, query: Q) -> Result<Q::Answer, (ErrorCode, String)> {
        self.asks_as(ClientKey::default(), Role::Client, query)
    }

    pub fn asks_as<Q: TypedQuery>(
        &mut self,
        key: ClientKey,
        role: Role,
        query: Q,
    ) -> Result<Q::Answer, (ErrorCode, String)> {
        let frame = query.frame(CLIENT, 1, 0);
        let mut sent = self.step(Event::Received {
            from: CLIENT_PEER,
            role: Some(role),
            key,
            frame: &frame,
        });
        sent.extend(self.step(Event::Tick));
        sent.retain(|(to, _)| *to == CLIENT_PEER);
        assert_eq!(sent.len(), 1);
        match Message::decode(&sent[0].1).expect("a valid message") {
            Message::Answer(_, body) => Ok(Q::Answer::from_record(body).expect("a valid answer")),
            Message::Error(error, detail) => Err((
                ErrorCode::from_number(error.code).expect("a code"),
                bytes_text(detail),
            )),
            other => panic!("answered by {:?}", other.kind()),
        }
    }
}
