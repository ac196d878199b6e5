//! Scenarios for one load balancer: the test plays the masters' log and the workers, and compares the messages that the
//! load balancer sends.

use loadbalancer::core::{Action, CoreConfig, Event, LoadBalancer, Timings};
use wire::event::{JobOwner, LogEvent};
use wire::job::{JobBody, JobControl, JobSpec};
use wire::record::{ChunkItem, NodeRecord, holding, records_bytes, records_of};
use wire::*;

pub const US: NodeId = NodeId([1; 16]);
pub const OUR_BOOT: BootNonce = BootNonce(7);
pub const MASTER: PeerId = PeerId(1);
pub const NODE_OF_MASTER: NodeId = NodeId([9; 16]);
pub const OTHER_LOAD_BALANCER: NodeId = NodeId([2; 16]);

/// Worker number `n`.
pub fn w(n: u8) -> NodeId {
    NodeId([0x10 + n; 16])
}

/// Job number `n`.
pub fn j(n: u8) -> JobId {
    JobId([0x80 + n; 16])
}

pub fn r(first: u32, count: u32) -> ChunkRange {
    ChunkRange::new(first, count)
}

pub fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// A `submit_job` message, as the log contains it.
pub fn submit(job: JobId, chunk_count: u32, spec: &JobSpec) -> Vec<u8> {
    let spec = JobSpec { arguments: vec![b"true".to_vec()], ..spec.clone() };
    let body = JobBody::encode(b"", &[], &spec);
    SubmitJob { job_uuid: job, chunk_count, ..SubmitJob::DEFAULT }.frame(US, &body)
}

/// A job in a snapshot of the log, without any ended chunk.
pub fn job_snapshot(frame: &[u8]) -> LogEvent<'_> {
    LogEvent::JobSnapshot {
        number: 1,
        submitted_at: WallTime(0),
        owner: JobOwner::default(),
        frame,
        ended: vec![],
        attempts: vec![],
        blocked: ChunkSet::new().to_bytes(),
        control: JobControl::default(),
    }
}

/// An action of the load balancer, decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    Assign { to: NodeId, sequence: u64, job: JobId, range: ChunkRange, attempt: u32, has_body: bool },
    EmptyAssign { to: NodeId, sequence: u64, time_limit_ms: u64 },
    Retract { to: NodeId, sequence: u64, job: JobId, range: ChunkRange },
    Kill { to: NodeId, request: u64, job: JobId, range: ChunkRange, index: u64 },
    RequestInventory { to: NodeId, epoch: u64 },
    Lost { worker: NodeId, boot: BootNonce, flags: u32, items: Vec<(JobId, ChunkRange, u32)> },
    QueryStatus { request: u64 },
    Hello { to: PeerId, boot: BootNonce, name: String },
    Heartbeat { to: PeerId, epoch: u64, index: u64, workers_seen: u32, running: u32 },
    Watch { after: u64, fresh: bool },
    Refused { to: PeerId, code: u16 },
    Connect { address: MasterAddress },
    Disconnect { peer: PeerId },
}

/// An assignment without the job's body.
pub fn assign(to: NodeId, sequence: u64, job: JobId, range: ChunkRange, attempt: u32) -> Output {
    Output::Assign { to, sequence, job, range, attempt, has_body: false }
}

/// The first assignment of a job to a worker.
pub fn assign_with_body(to: NodeId, sequence: u64, job: JobId, range: ChunkRange, attempt: u32) -> Output {
    Output::Assign { to, sequence, job, range, attempt, has_body: true }
}

/// Builds the messages of a worker from its state, which the test changes directly.
#[derive(Clone, Debug)]
pub struct Worker {
    pub node: NodeId,
    pub peer: PeerId,
    pub boot: BootNonce,
    pub epoch: u64,
    pub seen: u64,
    pub confirmed_index: u64,
    pub credit: u32,
    pub cpus_milli: u32,
    pub lacks_containers: bool,
    /// The account that it serves; 0 = all.
    pub account: u64,
    pub is_full: bool,
}

impl Worker {
    pub fn number(n: u8) -> Worker {
        Worker {
            node: w(n),
            peer: PeerId(100 + u64::from(n)),
            boot: BootNonce(1),
            epoch: 0,
            seen: 0,
            confirmed_index: 0,
            credit: 4,
            cpus_milli: 2_000,
            lacks_containers: false,
            account: 0,
            is_full: false,
        }
    }

    fn status(&self) -> WorkerStatus {
        WorkerStatus {
            boot: self.boot,
            epoch: self.epoch,
            seen_sequence: self.seen,
            confirmed_index: self.confirmed_index,
            credit: self.credit,
            is_full: self.is_full.into(),
            ..WorkerStatus::DEFAULT
        }
    }

    pub fn heartbeat(&self) -> Vec<u8> {
        self.status().frame(self.node, &[])
    }

    pub fn heartbeat_running(&self, items: &[ChunkItem]) -> Vec<u8> {
        let num_items = items.len() as u32;
        WorkerStatus { num_items, ..self.status() }.frame(self.node, records_bytes(items))
    }

    pub fn accepted(&self, job: JobId, range: ChunkRange, attempt: u32) -> Vec<u8> {
        let status = WorkerStatus {
            job_uuid: job,
            state: StatusState::Accepted as u8,
            first: range.first,
            count: range.count,
            attempt,
            ..self.status()
        };
        status.frame(self.node, &[])
    }

    pub fn inventory(&self, items: &[ChunkItem]) -> Vec<u8> {
        let inventory = Inventory {
            boot: self.boot,
            epoch: self.epoch,
            seen_sequence: self.seen,
            confirmed_index: self.confirmed_index,
            credit: self.credit,
            cpus_milli: self.cpus_milli,
            memory: 1 << 30,
            num_items: items.len() as u32,
            flags: if self.lacks_containers { INVENTORY_NO_CONTAINERS } else { 0 },
            ..Inventory::DEFAULT
        };
        inventory.frame(self.node, records_bytes(items))
    }

    pub fn retract_answer(&self, sequence: u64, job: JobId, range: ChunkRange, items: &[ChunkItem]) -> Vec<u8> {
        let answer = RetractAnswer {
            job_uuid: job,
            first: range.first,
            count: range.count,
            boot: self.boot,
            epoch: self.epoch,
            sequence,
            seen_sequence: self.seen,
            confirmed_index: self.confirmed_index,
            credit: self.credit,
            ..RetractAnswer::DEFAULT
        };
        answer.frame(self.node, records_bytes(items))
    }

    pub fn killed(&self, request: u64) -> Vec<u8> {
        Killed { request, boot: self.boot, credit: self.credit, ..Killed::DEFAULT }.frame(self.node, &[])
    }

    /// The refusal of an assignment whose job body the worker does not have.
    pub fn unknown_job(&self, sequence: u64, job: JobId) -> Vec<u8> {
        error_frame(self.node, ErrorCode::UnknownJob, Some(Kind::WorkerRequest), sequence, job, "no body")
    }

    pub fn record(&self) -> NodeRecord {
        NodeRecord {
            boot: self.boot,
            public_key: ClientKey([0; 32]),
            pid: 1,
            cpus_milli: self.cpus_milli,
            memory: 1 << 30,
            account: self.account,
            name: "w".into(),
            ..NodeRecord::new(self.node, Role::Worker)
        }
    }

    pub fn registered(&self) -> LogEvent<'static> {
        LogEvent::NodeRegistered { node: self.record() }
    }

    pub fn draining(&self) -> LogEvent<'static> {
        LogEvent::NodeRegistered { node: NodeRecord { state: NodeState::Draining, ..self.record() } }
    }
}

pub fn queued(job: JobId, range: ChunkRange, attempt: u32) -> ChunkItem {
    ChunkItem::new(job, range, attempt, holding::QUEUED)
}

pub fn running(job: JobId, range: ChunkRange, attempt: u32) -> ChunkItem {
    ChunkItem::new(job, range, attempt, holding::RUNNING)
}

pub fn address_of(master: PeerId) -> MasterAddress {
    MasterAddress { endpoint: format!("tcp://m{}", master.0), key: ClientKey([master.0 as u8; 32]) }
}

pub fn config(masters: &[PeerId]) -> CoreConfig {
    CoreConfig {
        node: US,
        boot: OUR_BOOT,
        name: "l1".into(),
        endpoint: "tcp://l1".into(),
        public_key: ClientKey([9; 32]),
        pid: 5,
        masters: masters.iter().map(|master| (*master, address_of(*master))).collect(),
        timings: Timings::default(),
    }
}

/// A load balancer, the clock, and the log of its only master.
pub struct Scenario {
    pub core: LoadBalancer,
    pub now: Instant,
    /// For each entry, the number of events and their bytes.
    log: Vec<(u32, Vec<u8>)>,
    watch: Option<Watch>,
    /// Request number of the last hello.
    pub hello_request: u64,
    /// Set to false to hold back answers to watches.
    pub answers_watches: bool,
    sent: Vec<Output>,
    pub notes: Vec<String>,
    pub epoch: u64,
}

/// A load balancer that is primary in epoch 1 and knows no jobs.
pub fn a_load_balancer() -> Scenario {
    let mut scenario = a_fresh_load_balancer();
    scenario.snapshot(&[]);
    scenario.grant(1);
    scenario.sent.clear();
    scenario
}

/// A load balancer that has just started.
pub fn a_fresh_load_balancer() -> Scenario {
    let now = Instant(1_000_000);
    let mut scenario = Scenario {
        core: LoadBalancer::new(config(&[MASTER]), now),
        now,
        log: Vec::new(),
        watch: None,
        hello_request: 0,
        answers_watches: true,
        sent: Vec::new(),
        notes: Vec::new(),
        epoch: 0,
    };
    scenario.tick();
    scenario
}

impl Scenario {
    fn step(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.core.step(event, self.now, &mut actions);
        self.core.check_invariants();
        for action in actions {
            match action {
                Action::Send { to, frame } => self.record(to, &frame),
                Action::Connect { address } => self.sent.push(Output::Connect { address }),
                Action::Disconnect { peer } => self.sent.push(Output::Disconnect { peer }),
                Action::Remember { .. } => {}
                Action::Note(note) => self.notes.push(note),
            }
        }
    }

    pub fn tick(&mut self) {
        self.step(Event::Tick);
    }

    /// Delivers a message and ticks.
    pub fn receives(&mut self, from: PeerId, frame: &[u8]) {
        self.step(Event::Received { from, frame });
        self.tick();
    }

    pub fn connecting(&mut self, peer: PeerId, address: &MasterAddress) {
        self.step(Event::Connecting { peer, address });
    }

    pub fn disconnects(&mut self, peer: PeerId) {
        self.step(Event::PeerGone { peer });
    }

    fn record(&mut self, to: PeerId, frame: &[u8]) {
        let node = || w((to.0 - 100) as u8);
        let sent = match Message::decode(frame).expect("a valid message") {
            Message::WorkerRequest(request, body) => {
                let (to, sequence, range) = (node(), request.sequence, r(request.first, request.count));
                let has_body = request.flags & REQUEST_KNOWN == 0;
                assert_eq!(has_body, !body.is_empty());
                if range.count == 0 {
                    Output::EmptyAssign { to, sequence, time_limit_ms: request.time_limit_ms }
                } else {
                    Output::Assign { to, sequence, job: request.job_uuid, range, attempt: request.attempt, has_body }
                }
            }
            Message::Retract(retract, _) => Output::Retract {
                to: node(),
                sequence: retract.sequence,
                job: retract.job_uuid,
                range: r(retract.first, retract.count),
            },
            Message::Kill(kill, _) => Output::Kill {
                to: node(),
                request: kill.request,
                job: kill.job_uuid,
                range: r(kill.first, kill.count),
                index: kill.index,
            },
            Message::InventoryRequest(request, _) => Output::RequestInventory { to: node(), epoch: request.epoch },
            Message::Lost(lost, body) => {
                assert_eq!(to, MASTER);
                let items = records_of::<ChunkItem>(body, lost.num_items).expect("complete items");
                Output::Lost {
                    worker: lost.worker_uuid,
                    boot: lost.worker_boot,
                    flags: lost.flags,
                    items: items.iter().map(|item| (item.job(), item.range(), item.attempt)).collect(),
                }
            }
            Message::Query(query, _) => Output::QueryStatus { request: query.request },
            Message::NodeHello(hello, body) => {
                let name = Reader::new(body).string().expect("a name").to_vec();
                self.hello_request = hello.request;
                Output::Hello { to, boot: hello.boot, name: String::from_utf8(name).expect("UTF-8") }
            }
            Message::LoadBalancerHeartbeat(heartbeat, _) => Output::Heartbeat {
                to,
                epoch: heartbeat.epoch,
                index: heartbeat.index,
                workers_seen: heartbeat.workers_seen,
                running: heartbeat.num_items,
            },
            Message::Watch(watch, _) => {
                self.watch = Some(watch);
                Output::Watch { after: watch.after, fresh: watch.flags & WATCH_FRESH != 0 }
            }
            Message::Error(error, _) => Output::Refused { to, code: error.code },
            other => panic!("unexpected {:?}", other.kind()),
        };
        self.sent.push(sent);
    }

    /// Everything that was sent since the last call.
    pub fn all_sent(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.sent)
    }

    /// Everything that was sent since the last call, except hellos, heartbeats and watches.
    pub fn sent(&mut self) -> Vec<Output> {
        let mut sent = self.all_sent();
        sent.retain(|sent| !matches!(sent, Output::Hello { .. } | Output::Heartbeat { .. } | Output::Watch { .. }));
        sent
    }

    /// Lets time pass, with a tick at every deadline and a heartbeat of the `alive` workers every second.
    pub fn pass(&mut self, duration: Duration, alive: &[&Worker]) {
        let end = self.now + duration;
        let mut heartbeat_at = self.now + ms(1000);
        loop {
            let next = self.core.next_deadline().unwrap_or(end).max(self.now).min(heartbeat_at).min(end);
            self.now = next;
            self.tick();
            if next == heartbeat_at {
                alive.iter().for_each(|worker| self.receives(worker.peer, &worker.heartbeat()));
                heartbeat_at = heartbeat_at + ms(1000);
            }
            self.answer_watch();
            if next == end {
                return;
            }
            // A timer set to the current time is due at once, so advance the clock or the loop would never end.
            if self.core.next_deadline().is_some_and(|deadline| deadline <= self.now) {
                self.now = self.now + Duration::from_micros(1);
            }
        }
    }

    /// Index of the last log entry.
    pub fn index(&self) -> u64 {
        self.log.len() as u64
    }

    /// Request number of the current watch.
    pub fn watch_request(&self) -> u64 {
        self.watch.expect("a watch").request
    }

    /// Appends an entry to the log, and answers the watch.
    pub fn log(&mut self, events: &[LogEvent<'_>]) {
        let mut body = Writer::new();
        events.iter().for_each(|event| event.encode(&mut body));
        self.log.push((events.len() as u32, body.bytes));
        self.answer_watch();
    }

    /// Answers the watch if there are new entries.
    pub fn answer_watch(&mut self) {
        let index = self.index();
        let is_answered = |watch: &mut Watch| watch.flags & WATCH_FRESH == 0 && watch.after < index;
        if !self.answers_watches {
            return;
        }
        let Some(watch) = self.watch.take_if(is_answered) else { return };
        let entries = &self.log[watch.after as usize..];
        let num_events = entries.iter().map(|(count, _)| count).sum();
        let body: Vec<u8> = entries.iter().flat_map(|(_, bytes)| bytes.clone()).collect();
        let (request, after) = (watch.request, watch.after);
        let batch = WatchBatch { request, after, index, num_events, ..WatchBatch::DEFAULT };
        self.receives(MASTER, &batch.frame(NODE_OF_MASTER, &body));
    }

    /// Answers the watch with a snapshot at the current index.
    pub fn snapshot(&mut self, events: &[LogEvent<'_>]) {
        self.welcome();
        let watch = self.watch.take().expect("a watch");
        let mut body = Writer::new();
        events.iter().for_each(|event| event.encode(&mut body));
        let batch = WatchBatch {
            request: watch.request,
            after: watch.after,
            index: self.index(),
            flags: BATCH_SNAPSHOT,
            num_events: events.len() as u32,
            ..WatchBatch::DEFAULT
        };
        self.receives(MASTER, &batch.frame(NODE_OF_MASTER, &body.bytes));
    }

    /// Answers the most recent hello, as the leader would.
    fn welcome(&mut self) {
        let welcome = NodeWelcome { request: self.hello_request, ..NodeWelcome::DEFAULT };
        self.receives(MASTER, &welcome.frame(NODE_OF_MASTER, &[]));
    }

    /// Makes the load balancer primary.
    pub fn grant(&mut self, epoch: u64) {
        self.epoch = epoch;
        self.log(&[LogEvent::EpochGranted { load_balancer: US, boot: OUR_BOOT, epoch }]);
    }

    /// Makes another load balancer primary.
    pub fn grant_other(&mut self, epoch: u64) {
        let (load_balancer, boot) = (OTHER_LOAD_BALANCER, BootNonce(1));
        self.log(&[LogEvent::EpochGranted { load_balancer, boot, epoch }]);
    }

    pub fn submit(&mut self, job: JobId, chunk_count: u32) {
        self.submit_with(job, chunk_count, &JobSpec::default());
    }

    pub fn submit_with(&mut self, job: JobId, chunk_count: u32, spec: &JobSpec) {
        let (number, frame) = (self.index(), submit(job, chunk_count, spec));
        self.log(&[LogEvent::JobAccepted {
            number,
            submitted_at: WallTime(0),
            owner: JobOwner::default(),
            frame: (&frame[..]).into(),
        }]);
    }

    /// Logs the end of these chunks.
    pub fn end(&mut self, job: JobId, range: ChunkRange, state: ChunkState) {
        self.log(&[LogEvent::ChunksEnded { job, state, ranges: vec![range] }]);
    }

    /// Registers and connects the worker, with an empty inventory.
    pub fn join(&mut self, worker: &mut Worker) {
        self.register(worker);
        worker.epoch = self.epoch;
        self.receives(worker.peer, &worker.inventory(&[]));
        self.sent.clear();
    }

    /// Registers and connects the worker.
    pub fn register(&mut self, worker: &mut Worker) {
        self.log(&[worker.registered()]);
        // A worker's confirmed index starts at the log index in its `node_welcome`.
        worker.confirmed_index = self.index();
        self.receives(worker.peer, &worker.heartbeat());
    }

    /// Reports that the worker has accepted `range`, has processed the commands up to `sequence`, and has room for
    /// `credit` more chunks.
    pub fn accept(&mut self, worker: &mut Worker, sequence: u64, credit: u32, job: JobId, range: ChunkRange) {
        (worker.seen, worker.credit) = (sequence, credit);
        self.receives(worker.peer, &worker.accepted(job, range, 1));
    }

    /// Ranges of the job that the load balancer has on record as held by the worker.
    pub fn held(&self, worker: &Worker, job: JobId) -> Vec<ChunkRange> {
        self.core.held_by(worker.node, job).ranges().collect()
    }
}
