//! Scenarios for one load balancer: the test plays the masters' log and the workers, and compares
//! the actions as text.

use std::cell::Cell;

use loadbalancer::core::{Action, CoreConfig, Event, LoadBalancer, Timings};
use wire::NodeNames;
use wire::credit::{Credit, CreditReport, JobCredit, WorkerCapacity};
use wire::event::LogEvent;
use wire::job::{Invocation, JobAdditions, JobBody, JobControl, JobSpec, Service};
use wire::owner::JobOwner;
use wire::record::{ChunkItem, NodeRecord, WorkerOffer, holding, records_bytes, records_of};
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
    let spec = JobSpec {
        command: Invocation {
            arguments: vec![b"true".to_vec()],
            ..spec.command.clone()
        },
        ..spec.clone()
    };
    let body = JobBody::encode(b"", &[], &spec);
    SubmitJob {
        job_uuid: job,
        chunk_count,
        ..SubmitJob::DEFAULT
    }
    .frame(US, &body)
}

/// A job in a snapshot of the log, without any ended chunk.
pub fn job_snapshot(frame: &[u8]) -> LogEvent<'_> {
    LogEvent::JobSnapshot {
        number: 1,
        owner: JobOwner::default(),
        frame: frame.into(),
        ended: vec![],
        attempts: vec![],
        blocked: ChunkSet::new(),
        control: JobControl::default(),
    }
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
    /// The worker's free CPUs.
    pub credit: u32,
    /// The jobs that the worker's credit lists.
    pub jobs: Vec<JobCredit>,
    credit_number: Cell<u64>,
    pub cpus_milli: u32,
    pub lacks_containers: bool,
    /// The account that the worker serves; `None` = all.
    pub account: Option<AccountId>,
    pub is_full: bool,
    pub is_unhealthy: bool,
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
            jobs: Vec::new(),
            credit_number: Cell::new(0),
            cpus_milli: 4_000,
            lacks_containers: false,
            account: None,
            is_full: false,
            is_unhealthy: false,
        }
    }

    fn status(&self) -> WorkerStatus {
        WorkerStatus {
            boot: self.boot,
            epoch: self.epoch,
            seen_sequence: self.seen,
            confirmed_index: self.confirmed_index,
            is_full: self.is_full,
            is_unhealthy: self.is_unhealthy,
            ..WorkerStatus::DEFAULT
        }
    }

    /// A body that starts with the credit, and the length of the credit.
    fn with_credit(&self, items: &[ChunkItem]) -> (Vec<u8>, u32) {
        let free = Resources {
            cpus_milli: u64::from(self.credit) * 1_000,
            memory: 1 << 30,
            ..Resources::default()
        };
        let capacity = WorkerCapacity::unused(&free, u32::MAX);
        let record = Credit {
            capacity,
            chunks: u32::MAX,
            jobs: self.jobs.clone(),
            ..Credit::default()
        }
        .to_record();
        self.credit_number.set(self.credit_number.get() + 1);
        let report = CreditReport {
            number: self.credit_number.get(),
            clock: Instant(0),
            record: &record,
        };
        report.before(records_bytes(items))
    }

    pub fn heartbeat_running(&self, items: &[ChunkItem]) -> Vec<u8> {
        let (body, credit_length) = self.with_credit(items);
        WorkerStatus {
            num_items: items.len() as u32,
            credit_length,
            ..self.status()
        }
        .frame(self.node, &body)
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

    fn inventory(&self, items: &[ChunkItem]) -> Vec<u8> {
        let (body, credit_length) = self.with_credit(items);
        let inventory = Inventory {
            boot: self.boot,
            epoch: self.epoch,
            seen_sequence: self.seen,
            confirmed_index: self.confirmed_index,
            credit_length,
            num_items: items.len() as u32,

            ..Inventory::DEFAULT
        };
        inventory.frame(self.node, &body)
    }

    pub fn retract_answer(&self, sequence: u64, items: &[ChunkItem]) -> Vec<u8> {
        let (body, credit_length) = self.with_credit(items);
        let answer = RetractAnswer {
            boot: self.boot,
            epoch: self.epoch,
            sequence,
            seen_sequence: self.seen,
            confirmed_index: self.confirmed_index,
            credit_length,
            ..RetractAnswer::DEFAULT
        };
        answer.frame(self.node, &body)
    }

    pub fn killed(&self, request: u64) -> Vec<u8> {
        Killed {
            request,
            boot: self.boot,
            ..Killed::DEFAULT
        }
        .frame(self.node, &[])
    }

    /// The refusal of an assignment whose job body the worker does not have.
    pub fn unknown_job(&self, sequence: u64, job: JobId) -> Vec<u8> {
        error_frame(
            self.node,
            ErrorCode::UnknownJob,
            Some(Kind::WorkerRequest),
            sequence,
            job,
            "no body",
        )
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
            offer: WorkerOffer {
                runs_containers: !self.lacks_containers,
                ..WorkerOffer::default()
            },
            ..NodeRecord::new(self.node, Role::Worker)
        }
    }

    pub fn registered(&self) -> LogEvent<'static> {
        LogEvent::NodeRegistered {
            node: self.record(),
        }
    }

    pub fn draining(&self) -> LogEvent<'static> {
        LogEvent::NodeRegistered {
            node: NodeRecord {
                state: NodeState::Draining,
                ..self.record()
            },
        }
    }
}

pub fn queued(job: JobId, range: ChunkRange, attempt: u32) -> ChunkItem {
    ChunkItem::new(job, range, attempt, holding::QUEUED)
}

pub fn running(job: JobId, range: ChunkRange, attempt: u32) -> ChunkItem {
    ChunkItem::new(job, range, attempt, holding::RUNNING)
}

pub fn address_of(master: PeerId) -> MasterAddress {
    MasterAddress {
        endpoint: format!("tcp://m{}", master.0),
        key: ClientKey([master.0 as u8; 32]),
    }
}

pub fn config(masters: &[PeerId]) -> CoreConfig {
    CoreConfig {
        generation: 0,
        node: US,
        boot: OUR_BOOT,
        name: "l1".into(),
        endpoint: "tcp://l1".into(),
        public_key: ClientKey([9; 32]),
        pid: 5,
        masters: masters
            .iter()
            .map(|master| (*master, address_of(*master)))
            .collect(),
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
    /// Request number of the last query.
    query_request: u64,
    /// Request numbers of all kills so far, including repeated ones.
    pub kill_requests: Vec<u64>,
    /// Set to false to hold back answers to watches.
    pub answers_watches: bool,
    /// Set to true to include hellos, heartbeats and watches in the returned lines.
    pub shows_routine: bool,
    pub notes: Vec<String>,
    pub epoch: u64,
}

/// A load balancer that is primary in epoch 1 and knows no jobs.
pub fn a_load_balancer() -> Scenario {
    let mut balancer = a_fresh_load_balancer();
    balancer.snapshot(&[]);
    balancer.grant(1);
    balancer
}

/// A load balancer that has just started.
pub fn a_fresh_load_balancer() -> Scenario {
    let mut balancer = an_unstarted_load_balancer();
    balancer.tick();
    balancer
}

/// A load balancer before its first tick.
pub fn an_unstarted_load_balancer() -> Scenario {
    let now = Instant(1_000_000);
    Scenario {
        core: LoadBalancer::new(config(&[MASTER]), now),
        now,
        log: Vec::new(),
        watch: None,
        hello_request: 0,
        query_request: 0,
        kill_requests: Vec::new(),
        answers_watches: true,
        shows_routine: false,
        notes: Vec::new(),
        epoch: 0,
    }
}

impl Scenario {
    /// Handles one event and returns the actions as text.
    pub fn step(&mut self, event: Event<'_>) -> Vec<String> {
        let mut actions = Vec::new();
        self.core.step(event, self.now, &mut actions);
        self.core.check_invariants();

        let mut lines = Vec::new();
        for action in actions {
            match action {
                Action::Send { to, frame } => {
                    let message = Message::decode(&frame).expect("a valid message");
                    match message {
                        Message::NodeHello(hello, _) => self.hello_request = hello.request,
                        Message::Query(query, _) => self.query_request = query.request,
                        Message::Kill(kill, _) => self.kill_requests.push(kill.request),
                        Message::Watch(watch, _) => self.watch = Some(watch),
                        _ => {}
                    }

                    let is_routine = matches!(
                        message.kind(),
                        Kind::NodeHello | Kind::LoadBalancerHeartbeat | Kind::Watch
                    );
                    if self.shows_routine || !is_routine {
                        lines.push(format!("{}: {}", who(to), message_text(message)));
                    }
                }
                Action::Connect { address } => lines.push(format!("connect {}", address.endpoint)),
                Action::Disconnect { peer } => lines.push(format!("disconnect {}", who(peer))),
                Action::Remember { .. } => {}
                Action::Note(note) => self.notes.push(note),
            }
        }
        lines
    }

    pub fn tick(&mut self) -> Vec<String> {
        self.step(Event::Tick)
    }

    /// Delivers a message and ticks.
    pub fn receives(&mut self, from: PeerId, frame: &[u8]) -> Vec<String> {
        [self.step(Event::Received { from, frame }), self.tick()].concat()
    }

    /// Delivers a heartbeat of the worker.
    pub fn heartbeat(&mut self, worker: &Worker) -> Vec<String> {
        self.receives(worker.peer, &worker.heartbeat_running(&[]))
    }

    /// Delivers an inventory of the worker.
    pub fn inventory(&mut self, worker: &Worker, items: &[ChunkItem]) -> Vec<String> {
        self.receives(worker.peer, &worker.inventory(items))
    }

    /// Advances the time, with a tick at each deadline. All workers are silent.
    pub fn wait(&mut self, duration: Duration) -> Vec<String> {
        self.wait_with(duration, &[])
    }

    /// Like `wait`, but the `alive` workers send a heartbeat every second.
    pub fn wait_with(&mut self, duration: Duration, alive: &[&Worker]) -> Vec<String> {
        let end = self.now + duration;
        let mut heartbeat_at = self.now + ms(1000);
        let mut lines = Vec::new();
        loop {
            let next = self
                .core
                .next_deadline()
                .unwrap_or(end)
                .max(self.now)
                .min(heartbeat_at)
                .min(end);
            self.now = next;
            lines.extend(self.tick());
            if next == heartbeat_at {
                lines.extend(alive.iter().flat_map(|worker| self.heartbeat(worker)));
                heartbeat_at = heartbeat_at + ms(1000);
            }

            lines.extend(self.answer_watch());
            if next == end {
                return lines;
            }

            // A timer set to the current time is due at once, so advance the clock or the loop
            // would never end.
            if self
                .core
                .next_deadline()
                .is_some_and(|deadline| deadline <= self.now)
            {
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
    pub fn log(&mut self, events: &[LogEvent<'_>]) -> Vec<String> {
        let mut body = Writer::new();
        for event in events {
            event.encode(&mut body);
        }
        self.log.push((events.len() as u32, body.bytes));
        self.answer_watch()
    }

    /// Answers the watch if there are new entries.
    pub fn answer_watch(&mut self) -> Vec<String> {
        let index = self.index();
        let is_due =
            |watch: &mut Watch| self.answers_watches && !watch.is_fresh && watch.after < index;
        let Some(watch) = self.watch.take_if(is_due) else {
            return Vec::new();
        };
        let entries = &self.log[watch.after as usize..];
        let num_events = entries.iter().map(|(count, _)| count).sum();
        let body: Vec<u8> = entries
            .iter()
            .flat_map(|(_, bytes)| bytes.clone())
            .collect();
        let request = watch.request;
        let after = watch.after;
        let batch = WatchBatch {
            request,
            after,
            index,
            num_events,
            ..WatchBatch::DEFAULT
        };
        self.receives(MASTER, &batch.frame(NODE_OF_MASTER, &body))
    }

    /// Answers the last query with the current index.
    pub fn answer_query(&mut self) -> Vec<String> {
        let answer = Answer {
            request: self.query_request,
            index: self.index(),
            ..Answer::DEFAULT
        };
        self.receives(MASTER, &answer.frame(NODE_OF_MASTER, &[]))
    }

    /// Answers the last hello, and then the watch with a snapshot at the current index.
    pub fn snapshot(&mut self, events: &[LogEvent<'_>]) -> Vec<String> {
        let welcome = NodeWelcome {
            request: self.hello_request,
            ..NodeWelcome::DEFAULT
        };
        let welcomed = self.receives(MASTER, &welcome.frame(NODE_OF_MASTER, &[]));
        let Watch { request, after, .. } = self.watch.take().expect("a watch");
        let mut body = Writer::new();
        for event in events {
            event.encode(&mut body);
        }
        let index = self.index();
        let num_events = events.len() as u32;
        let batch = WatchBatch {
            request,
            after,
            index,
            is_snapshot: true,
            num_events,
            ..WatchBatch::DEFAULT
        };
        [
            welcomed,
            self.receives(MASTER, &batch.frame(NODE_OF_MASTER, &body.bytes)),
        ]
        .concat()
    }

    /// Makes the load balancer primary.
    pub fn grant(&mut self, epoch: u64) -> Vec<String> {
        self.epoch = epoch;
        self.log(&[LogEvent::EpochGranted {
            load_balancer: US,
            boot: OUR_BOOT,
            epoch,
        }])
    }

    /// Makes another load balancer primary.
    pub fn grant_other(&mut self, epoch: u64) -> Vec<String> {
        self.log(&[LogEvent::EpochGranted {
            load_balancer: OTHER_LOAD_BALANCER,
            boot: BootNonce(1),
            epoch,
        }])
    }

    pub fn submit(&mut self, job: JobId, chunk_count: u32) -> Vec<String> {
        self.submit_with(job, chunk_count, &JobSpec::default())
    }

    pub fn submit_with(&mut self, job: JobId, chunk_count: u32, spec: &JobSpec) -> Vec<String> {
        let number = self.index();
        let owner = JobOwner::default();
        let frame = submit(job, chunk_count, spec);
        self.log(&[LogEvent::JobAccepted {
            number,
            owner,
            frame: (&frame[..]).into(),
        }])
    }

    /// Logs the job of a reserved container.
    pub fn submit_service(&mut self, job: JobId, spec: &JobSpec, service: Service) -> Vec<String> {
        let additions = JobAdditions {
            service: Some(service),
            redundant_run: None,
        };
        let frame = [submit(job, 1, spec), additions.to_record()]
            .concat()
            .into();
        let number = self.index();
        let owner = JobOwner::default();
        self.log(&[LogEvent::JobAccepted {
            number,
            owner,
            frame,
        }])
    }

    /// Logs the end of these chunks.
    pub fn end(&mut self, job: JobId, range: ChunkRange, state: ChunkState) -> Vec<String> {
        self.log(&[LogEvent::ChunksEnded {
            job,
            state,
            ranges: vec![range],
        }])
    }

    /// Registers and connects the worker, with an empty inventory.
    pub fn join(&mut self, worker: &mut Worker) -> Vec<String> {
        let registered = self.register(worker);
        worker.epoch = self.epoch;
        [registered, self.inventory(worker, &[])].concat()
    }

    /// Registers and connects the worker.
    pub fn register(&mut self, worker: &mut Worker) -> Vec<String> {
        let logged = self.log(&[worker.registered()]);
        // A worker's confirmed index starts at the log index in its `node_welcome`.
        worker.confirmed_index = self.index();
        [logged, self.heartbeat(worker)].concat()
    }

    /// Reports that the worker has accepted `range`, has processed the commands up to `seen`, and
    /// has `credit` free CPUs.
    pub fn accept(
        &mut self,
        worker: &mut Worker,
        seen: u64,
        credit: u32,
        job: JobId,
        range: ChunkRange,
    ) -> Vec<String> {
        worker.seen = seen;
        worker.credit = credit;
        [
            self.step(Event::Received {
                from: worker.peer,
                frame: &worker.accepted(job, range, 1),
            }),
            self.heartbeat(worker),
        ]
        .concat()
    }

    /// Ranges of the job that the load balancer has on record as held by the worker.
    pub fn held(&self, worker: &Worker, job: JobId) -> Vec<ChunkRange> {
        self.core.held_by(worker.node, job).ranges().collect()
    }
}

fn who(peer: PeerId) -> String {
    match peer {
        MASTER => "master".into(),
        PeerId(number @ 101..=109) => format!("w{}", number - 100),
        PeerId(other) => format!("peer {other}"),
    }
}

/// A range of chunks, such as `j1 0+4`.
fn chunks(job: JobId, first: u32, count: u32) -> String {
    format!("j{} {first}+{count}", job.0[0] - 0x80)
}

/// A message as text, with the fields that the tests check. `#` marks the sequence number of a
/// command.
fn message_text(message: Message<'_>) -> String {
    match message {
        Message::WorkerRequest(m, body) => request_text(&m, body),
        Message::Retract(m, _) => format!(
            "retract #{} {}",
            m.sequence,
            chunks(m.job_uuid, m.first, m.count)
        ),
        Message::Kill(m, _) => format!(
            "kill {} index {}",
            chunks(m.job_uuid, m.first, m.count),
            m.index
        ),
        Message::InventoryRequest(m, _) => format!("request inventory epoch {}", m.epoch),
        Message::Lost(m, body) => lost_text(&m, body),
        Message::Query(..) => "query".into(),
        Message::NodeHello(m, body) => {
            let name = NodeNames::from_record(body).expect("names").name;
            format!("hello {name} boot {}", m.boot.0)
        }
        Message::LoadBalancerHeartbeat(m, _) => {
            format!(
                "heartbeat epoch {} index {} workers {}",
                m.epoch, m.index, m.workers_seen
            )
        }
        Message::Watch(m, _) => {
            format!(
                "watch after {}{}",
                m.after,
                if m.is_fresh { " fresh" } else { "" }
            )
        }
        Message::Error(m, _) => format!(
            "error {}",
            ErrorCode::from_number(m.code).expect("a known code")
        ),
        other => panic!("unexpected {:?}", other.kind()),
    }
}

fn request_text(m: &wire::WorkerRequest, body: &[u8]) -> String {
    assert_eq!(m.is_known, body.is_empty());

    let with_body = if body.is_empty() { "" } else { " with body" };
    let assigned = match (m.count, m.time_limit_ms) {
        (0, 0) => "nothing".into(),
        (0, u64::MAX) => "nothing, no time limit".into(),
        (0, limit) => format!("nothing, time limit {limit} ms"),
        _ => format!(
            "{} attempt {}",
            chunks(m.job_uuid, m.first, m.count),
            m.attempt
        ),
    };
    let behind = if m.behind > 0 {
        format!(" behind {}", m.behind)
    } else {
        String::new()
    };
    format!("assign #{} {assigned}{behind}{with_body}", m.sequence)
}

fn lost_text(m: &wire::Lost, body: &[u8]) -> String {
    let stopped = if m.was_stopped { " stopped" } else { "" };
    let restarted = if m.has_newer_boot { " restarted" } else { "" };

    let items = records_of::<ChunkItem>(body, m.num_items)
        .expect("whole items")
        .iter();
    let text = |it: &ChunkItem| {
        format!(", {} attempt {}", chunks(it.job(), it.first, it.count), {
            it.attempt
        })
    };
    let items: String = items.map(text).collect();

    format!(
        "lost w{} boot {}{stopped}{restarted}{items}",
        m.worker_uuid.0[0] - 0x10,
        m.worker_boot.0
    )
}
