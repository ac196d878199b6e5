//! Runs the core of a worker and describes its actions as text.

use std::collections::BTreeMap;

use wire::credit::{Credit, CreditReport};
use wire::job::{JobAdditions, JobBody, JobSpec};
use wire::record::{
    ChunkItem, NodeList, NodeRecord, Receipt, StoredFile, holding, records, records_bytes,
    records_of,
};
use wire::result::Bundle;
use wire::run::{ResultBody, decode_batch};
use wire::running::decode_running;
use wire::{
    Answer, ArraySpec, BootNonce, ClientKey, Duration, ErrorCode, FileClass, FileId, FixedPart,
    Hash, Instant, InventoryRequest, JobId, Kill, Kind, LeaderHeartbeat, MasterAddress, Message,
    NodeId, NodeWelcome, PeerId, Record, ResultConfirmed, Retract, Role, StatusState, WallTime,
    WorkerRequest,
};
use worker::core::{
    Action, CoreConfig, DiskResource, DiskUsage, Event, LeftRun, Parcel, RunEnd, ServerAddress,
    StartTrouble, Usage, Worker,
};

pub const ME: NodeId = NodeId([0xee; 16]);
pub const BOOT: u64 = 7 << 32;
pub const MASTER: PeerId = PeerId(1);
pub const MASTER2: PeerId = PeerId(2);
pub const LB1: PeerId = PeerId(11);
pub const LB2: PeerId = PeerId(12);
const THEM: NodeId = NodeId([0xaa; 16]);

/// Request number of the first hello.
pub const FIRST_HELLO: u64 = BOOT.rotate_left(32) + 1;

pub fn job(number: u8) -> JobId {
    JobId([number; 16])
}

pub struct Builder {
    settings: CoreConfig,
    welcome_index: Option<u64>,
    chunk_count: u32,
}

/// A worker with two slots, registered at log index 5, with two load balancers.
pub fn a_worker() -> Builder {
    let mut settings = CoreConfig::new(ME, BootNonce(BOOT), 2);
    // Most tests end their programs before then, and so need not expect a heartbeat.
    settings.start_report_delay = Duration::from_millis(250);
    settings.masters = vec![(MASTER, address("master")), (MASTER2, address("master2"))];
    settings.load_balancers = vec![server("lb1"), server("lb2")];
    Builder {
        settings,
        welcome_index: Some(5),
        chunk_count: 1_000_000,
    }
}

pub fn address(endpoint: &str) -> MasterAddress {
    MasterAddress {
        endpoint: endpoint.into(),
        key: ClientKey([endpoint.len() as u8; 32]),
    }
}

fn server(endpoint: &str) -> ServerAddress {
    ServerAddress {
        endpoint: endpoint.into(),
        key: None,
    }
}

impl Builder {
    pub fn slots(mut self, slots: u32) -> Self {
        self.settings.slots = slots;
        self.settings.cpus = (0..slots).collect();
        self
    }

    pub fn with_result_delay(mut self, result_delay: Duration) -> Self {
        self.settings.result_delay = result_delay;
        self
    }

    /// Adds a run that the worker's previous process left unfinished.
    pub fn with_left(mut self, left: LeftRun) -> Self {
        self.settings.left.push(left);
        self
    }

    pub fn with(mut self, change: impl FnOnce(&mut CoreConfig)) -> Self {
        change(&mut self.settings);
        self
    }

    pub fn without_masters(mut self) -> Self {
        self.settings.masters.clear();
        self.welcome_index = None;
        self
    }

    pub fn not_welcome_yet(mut self) -> Self {
        self.welcome_index = None;
        self
    }

    pub fn with_one_load_balancer(mut self) -> Self {
        self.settings.load_balancers.truncate(1);
        self
    }

    pub fn build(self) -> Scenario {
        let worker = Worker::new(self.settings.clone(), Instant(0));
        let mut scenario = Scenario {
            worker,
            now: Instant(0),
            chunk_count: self.chunk_count,
            spec: JobSpec::of_command(["true"]),
            additions: JobAdditions::default(),
            frames: Vec::new(),
            runs: BTreeMap::new(),
            started_gpus: Vec::new(),
        };
        scenario.tick();
        for (server, peer) in self.settings.load_balancers.iter().zip([LB1, LB2]) {
            scenario.step(Event::Connected {
                peer,
                endpoint: &server.endpoint,
            });
        }
        if let Some(index) = self.welcome_index {
            scenario.welcome(index, &[]);
        }
        scenario
    }
}

pub struct Scenario {
    pub worker: Worker,
    pub now: Instant,
    pub chunk_count: u32,
    /// The spec of the jobs that are assigned next.
    pub spec: JobSpec,
    pub additions: JobAdditions,
    /// The messages sent by the last step.
    pub frames: Vec<(PeerId, Vec<u8>)>,
    /// The slot and the run of each started chunk.
    pub runs: BTreeMap<(JobId, u32), (u32, u64)>,
    /// The GPUs of each started chunk, in the order of the starts.
    pub started_gpus: Vec<Vec<u32>>,
}

impl Scenario {
    /// Handles one event and returns the actions as text.
    pub fn step(&mut self, event: Event<'_>) -> Vec<String> {
        let mut actions = Vec::new();
        self.worker.step(event, self.now, &mut actions);
        self.worker.check_invariants();
        // The worker asks the masters for files left by earlier attempts. Answer such queries at
        // once: there are none.
        let asked = |action: &Action| match action {
            Action::Send { to, frame } => match Message::decode(frame) {
                Ok(Message::Query(query, _)) => Some((*to, query.request)),
                _ => None,
            },
            _ => None,
        };
        for (master, request) in actions.iter().filter_map(asked).collect::<Vec<_>>() {
            let answer = Answer {
                request,
                ..Answer::DEFAULT
            }
            .frame(THEM, &[]);
            self.worker.step(
                Event::Received {
                    from: master,
                    frame: &answer,
                },
                self.now,
                &mut actions,
            );
        }
        actions.retain(|action| asked(action).is_none());
        self.frames.clear();
        for action in &actions {
            match action {
                Action::Send { to, frame } => self.frames.push((*to, frame.clone())),
                Action::Start {
                    slot,
                    run,
                    job,
                    chunk,
                    gpus,
                    ..
                } => {
                    self.runs.insert((*job, *chunk), (*slot, *run));
                    self.started_gpus.push(gpus.clone());
                }
                Action::Append { slot, runs } => {
                    let in_slot = self.runs.iter().filter(|(_, (of_run, _))| of_run == slot);
                    let (&(job, _), _) = in_slot.max_by_key(|(_, (_, run))| run).unwrap();
                    self.runs.extend(
                        runs.iter()
                            .map(|next| ((job, next.chunk), (*slot, next.run))),
                    );
                }
                _ => {}
            }
        }
        let shown = actions
            .iter()
            .filter(|action| !matches!(action, Action::Remember { .. }));
        shown.map(|action| self.words(action)).collect()
    }

    pub fn tick(&mut self) -> Vec<String> {
        self.step(Event::Tick {
            at: WallTime(20_000_000 + self.now.0),
        })
    }

    /// Like `tick`, but omits heartbeats and credit.
    pub fn tick_quietly(&mut self) -> Vec<String> {
        self.tick()
            .into_iter()
            .filter(|word| !word.contains("idle"))
            .collect()
    }

    /// Advances the time, with a tick at each deadline.
    pub fn wait(&mut self, duration: Duration) -> Vec<String> {
        let until = self.now + duration;
        let mut done = Vec::new();
        while let Some(deadline) = self
            .worker
            .next_deadline()
            .filter(|deadline| *deadline <= until)
        {
            self.now = self.now.max(deadline);
            done.extend(self.tick());
        }
        self.now = until;
        done
    }

    /// Like `wait`, but omits heartbeats and hellos.
    pub fn wait_quietly(&mut self, duration: Duration) -> Vec<String> {
        let mut done = self.wait(duration);
        done.retain(|word| !word.contains("idle") && !word.contains("hello"));
        done
    }

    pub fn receives(&mut self, from: PeerId, frame: Vec<u8>) -> Vec<String> {
        self.step(Event::Received {
            from,
            frame: &frame,
        })
    }

    pub fn credit(&self) -> Credit {
        self.worker.credit(self.now)
    }

    pub fn body(&self) -> Vec<u8> {
        let inputs = vec![FileId([9; 16]); self.spec.inputs.files.len()];
        let spec = JobSpec {
            array: ArraySpec::plain(self.chunk_count),
            ..self.spec.clone()
        };
        [
            JobBody::encode(b"", &inputs, &spec),
            self.additions.to_record(),
        ]
        .concat()
    }

    pub fn request(&self, job: JobId, first: u32, count: u32) -> WorkerRequest {
        WorkerRequest {
            job_uuid: job,
            num_input_files: self.spec.inputs.files.len() as u64,
            first,
            count,
            chunk_count: self.chunk_count,
            epoch: 1,
            worker_boot: BootNonce(BOOT),
            job_number: 3,
            ..WorkerRequest::DEFAULT
        }
    }

    /// Assigns a range as attempt 1 in epoch 1.
    pub fn assign(&mut self, sequence: u64, job: JobId, first: u32, count: u32) -> Vec<String> {
        self.assign_as(LB1, 1, sequence, job, first, count, 1)
    }

    pub fn assign_as(
        &mut self,
        from: PeerId,
        epoch: u64,
        sequence: u64,
        job: JobId,
        first: u32,
        count: u32,
        attempt: u32,
    ) -> Vec<String> {
        let request = WorkerRequest {
            epoch,
            sequence,
            attempt,
            ..self.request(job, first, count)
        };
        let body = self.body();
        self.receives(from, request.frame(THEM, &body))
    }

    pub fn retract(&mut self, sequence: u64, job: JobId, first: u32, count: u32) -> Vec<String> {
        let retract = Retract {
            job_uuid: job,
            first,
            count,
            epoch: 1,
            sequence,
            worker_boot: BootNonce(BOOT),
            ..Retract::DEFAULT
        };
        self.receives(LB1, retract.frame(THEM, &[]))
    }

    pub fn kill(
        &mut self,
        request: u64,
        job: JobId,
        first: u32,
        count: u32,
        index: u64,
    ) -> Vec<String> {
        let kill = Kill {
            request,
            job_uuid: job,
            first,
            count,
            epoch: 1,
            index,
            ..Kill::DEFAULT
        };
        self.receives(LB1, kill.frame(THEM, &[]))
    }

    pub fn ask_inventory(&mut self, from: PeerId, epoch: u64) -> Vec<String> {
        let request = InventoryRequest {
            epoch,
            ..InventoryRequest::DEFAULT
        };
        self.receives(from, request.frame(THEM, &[]))
    }

    pub fn welcome(&mut self, index: u64, nodes: &[NodeRecord]) -> Vec<String> {
        self.welcome_to(1, index, nodes)
    }

    pub fn welcome_to(&mut self, request: u64, index: u64, nodes: &[NodeRecord]) -> Vec<String> {
        self.welcome_from(MASTER, request, 1, index, nodes)
    }

    pub fn welcome_from(
        &mut self,
        master: PeerId,
        request: u64,
        term: u64,
        index: u64,
        nodes: &[NodeRecord],
    ) -> Vec<String> {
        let request = FIRST_HELLO + request - 1;
        let welcome = NodeWelcome {
            request,
            index,
            term,
            nodes_version: 1,
            ..NodeWelcome::DEFAULT
        };
        self.receives(
            master,
            welcome.frame(
                THEM,
                &NodeList {
                    nodes: nodes.to_vec(),
                }
                .to_record(),
            ),
        )
    }

    pub fn leads(&mut self, master: PeerId, term: u64) -> Vec<String> {
        self.leads_with_list(master, term, 1)
    }

    /// Delivers a leader heartbeat that announces this version of the node list.
    pub fn leads_with_list(
        &mut self,
        master: PeerId,
        term: u64,
        nodes_version: u64,
    ) -> Vec<String> {
        let heartbeat = LeaderHeartbeat {
            term,
            is_leader: true,
            nodes_version,
            ..LeaderHeartbeat::DEFAULT
        };
        self.receives(master, heartbeat.frame(THEM, &[]))
    }

    pub fn confirm(&mut self, batch: u64, index: u64) -> Vec<String> {
        let confirmed = ResultConfirmed {
            batch,
            index,
            ..ResultConfirmed::DEFAULT
        };
        self.receives(MASTER, confirmed.frame(THEM, &[]))
    }

    pub fn master_refuses(&mut self, batch: u64, code: ErrorCode) -> Vec<String> {
        self.receives(
            MASTER,
            wire::error_frame(THEM, code, Some(Kind::WorkerStatus), batch, JobId::NIL, ""),
        )
    }

    /// Advances the time by 100 ms and ends the chunk's program.
    pub fn exits(&mut self, job: JobId, chunk: u32, end: RunEnd) -> Vec<String> {
        self.now = self.now + Duration::from_millis(100);
        let (_, run) = self.runs[&(job, chunk)];
        let usage = Usage {
            duration_us: 1_000,
            cpu_us: 800,
            max_rss_kib: 1_500,
        };
        self.step(Event::Exited {
            run,
            end,
            usage,
            at: WallTime(10_000_000),
        })
    }

    pub fn start_fails(&mut self, job: JobId, chunk: u32, trouble: StartTrouble) -> Vec<String> {
        let (_, run) = self.runs[&(job, chunk)];
        self.step(Event::StartFailed {
            run,
            trouble,
            at: WallTime(10_000_000),
        })
    }

    /// Describes a disk on which 100 bytes must stay free. `held` has the bytes of chunks 0, 1, …
    /// of the job.
    pub fn disk(&self, free_bytes: u64, outbox_bytes: u64, job: JobId, held: &[u64]) -> DiskUsage {
        let runs = (0..)
            .zip(held)
            .map(|(chunk, bytes)| (self.runs[&(job, chunk)].1, *bytes))
            .collect();
        DiskUsage {
            resource: DiskResource::Bytes,
            free: free_bytes,
            free_min: 100,
            outbox: outbox_bytes,
            runs,
        }
    }

    /// Reports the usage that `disk` describes.
    pub fn measures(
        &mut self,
        free_bytes: u64,
        outbox_bytes: u64,
        job: JobId,
        held: &[u64],
    ) -> Vec<String> {
        self.step(Event::DiskMeasured {
            usage: &self.disk(free_bytes, outbox_bytes, job, held),
        })
    }

    pub fn collected(&mut self, job: JobId, chunk: u32, is_kept: bool) -> Vec<String> {
        let (_, run) = self.runs[&(job, chunk)];
        self.step(Event::Collected { run, is_kept })
    }

    /// Ends the chunk's program without outputs, and reports its slot as cleaned.
    pub fn ends(&mut self, job: JobId, chunk: u32, end: RunEnd) -> Vec<String> {
        let mut done = self.exits(job, chunk, end);
        done.extend(self.collected(job, chunk, false));
        done
    }

    /// Reports that the outputs of these chunks were uploaded in one file.
    pub fn uploaded(&mut self, job: JobId, chunks: &[u32]) -> Vec<String> {
        let file = a_file();
        let parcels: Vec<Parcel> = chunks
            .iter()
            .map(|chunk| Parcel {
                run: self.runs[&(job, *chunk)].1,
                bundle: Some(a_bundle(*chunk)),
                is_refused: false,
            })
            .collect();
        self.step(Event::Uploaded {
            references: &[],
            contents: None,
            file: Some(&file),
            parcels: &parcels,
        })
    }

    fn words(&self, action: &Action) -> String {
        match action {
            Action::Send { to, frame } => format!("{}: {}", who(*to), message_text(frame)),
            Action::ConnectMaster { address } => format!("connect master {}", address.endpoint),
            Action::Connect { server } => format!("connect loadbalancer {}", server.endpoint),
            Action::Disconnect { peer } => format!("disconnect {}", who(*peer)),
            Action::Remember { .. } => unreachable!("not shown"),
            Action::Answered { request, answer } => {
                let answer = answer
                    .as_ref()
                    .map(|answer| format!("{} bytes", answer.len()));
                format!(
                    "answer {request}: {}",
                    answer.unwrap_or_else(|refusal| refusal.to_string())
                )
            }
            Action::UseStorage { nodes } => format!("{} storage nodes", nodes.len()),
            Action::AddJob { details } => format!("add {}", name(details.id)),
            Action::Stage { job } => format!("stage {}", name(*job)),
            Action::RemoveJob { job } => format!("remove {}", name(*job)),
            Action::Start {
                slot,
                job,
                chunk,
                attempt,
                ..
            } => {
                format!("start {}.{chunk} attempt {attempt} in {slot}", name(*job))
            }
            Action::Append { slot, runs } => {
                let chunks = Vec::from_iter(runs.iter().map(|run| run.chunk));
                format!("append {chunks:?} in {slot}")
            }
            Action::Recall { slot } => format!("recall {slot}"),
            Action::Renew { slot, .. } => format!("renew {slot}"),
            Action::StartAgain { slot, .. } => format!("start again in {slot}"),
            Action::Clean { slot, .. } => format!("clean {slot}"),
            Action::Evict {
                slot,
                is_engine_to_blame: false,
                ..
            } => format!("evict {slot}"),
            Action::Evict {
                slot,
                is_engine_to_blame: true,
                ..
            } => format!("evict {slot} for the outbox"),
            Action::ForgetSave { slot } => format!("forget the save of slot {slot}"),
            Action::Save {
                run,
                save,
                is_checkpoint,
                ..
            } => {
                format!(
                    "save {} as {save}{}",
                    self.chunk_of(*run),
                    if *is_checkpoint { " with files" } else { "" }
                )
            }
            Action::Signal { slot, number, .. } => format!("signal {number} to {slot}"),
            Action::Terminate { slot, .. } => format!("terminate {slot}"),
            Action::StopCollecting { slot, run } => {
                format!("stop collecting r{run} in slot {slot}")
            }
            Action::Kill { slot, .. } => format!("kill {slot}"),
            Action::Collect { slot, take, .. } => format!("collect {slot} {take:?}"),
            Action::Upload { run, .. } => format!("upload {}", self.chunk_of(*run)),
            Action::Merge { run, .. } => format!("merge {}", self.chunk_of(*run)),
            Action::BindPorts { job, chunk, .. } => format!("bind {}.{chunk}", name(*job)),
            Action::ClosePorts { job, chunk } => format!("close {}.{chunk}", name(*job)),
            Action::Release { run } => format!("release {}", self.chunk_of(*run)),
            Action::OpenStream(request) => match &request.new {
                Some((_, run, purpose)) => format!("open {purpose:?} to {}", self.chunk_of(*run)),
                None => "move a stream".into(),
            },
            Action::SendOutput {
                slot,
                run,
                part,
                length,
                ..
            } => {
                let chunk = self.chunk_of(*run);
                format!("send {length} bytes of {chunk} in {slot}: {part:?}")
            }
        }
    }

    fn chunk_of(&self, run: u64) -> String {
        let found = self.runs.iter().find(|(_, (_, number))| *number == run);
        found.map_or_else(
            || format!("run {run}"),
            |((job, chunk), _)| format!("{}.{chunk}", name(*job)),
        )
    }
}

pub fn a_file() -> StoredFile {
    StoredFile {
        file: FileId([5; 16]),
        hash: Hash([6; 32]),
        length: 100,
        class: FileClass::Result,
        receipts: vec![Receipt {
            node: THEM,
            mac: [8; 32],
        }],
    }
}

pub fn a_bundle(chunk: u32) -> Bundle {
    Bundle {
        file: FileId([5; 16]),
        offset: u64::from(chunk) * 10,
        stdout_length: 10,
        ..Bundle::default()
    }
}

pub fn a_node(role: Role, endpoint: &str) -> NodeRecord {
    NodeRecord {
        boot: BootNonce(1),
        public_key: ClientKey([endpoint.len() as u8; 32]),
        pid: 1,
        name: "n".into(),
        endpoint: endpoint.into(),
        ..NodeRecord::new(NodeId([0xbb; 16]), role)
    }
}

fn who(peer: PeerId) -> String {
    match peer {
        MASTER => "master".into(),
        MASTER2 => "master2".into(),
        LB1 => "lb1".into(),
        LB2 => "lb2".into(),
        PeerId(other) => format!("peer {other}"),
    }
}

fn name(job: JobId) -> String {
    format!("j{}", job.0[0])
}

/// A message as text, with the fields that the tests check.
fn message_text(frame: &[u8]) -> String {
    match Message::decode(frame).expect("a worker's own message") {
        Message::WorkerStatus(status, body) if status.num_runs > 0 => batch_text(&status, body),
        Message::WorkerStatus(status, body) => {
            let state = StatusState::from_number(status.state).expect("a state");
            match state {
                StatusState::Idle => {
                    let (report, rest) =
                        CreditReport::split(body, status.credit_length).expect("a valid credit");
                    let free = report.map(|report| {
                        report
                            .read(report.clock)
                            .expect("a valid credit")
                            .capacity
                            .free
                    });
                    let free = free
                        .map(|free| format!(" free {}", free.cpus_milli / 1_000))
                        .unwrap_or_default();
                    format!("idle{free}{}", runs(rest, status.num_items))
                }
                StatusState::Accepted if status.boot != BootNonce::NONE => format!(
                    "accepted {}+{} epoch {} seen {}",
                    status.first, status.count, status.epoch, status.seen_sequence
                ),
                other => format!(
                    "{} {} ({} bytes)",
                    name(status.job_uuid),
                    other,
                    frame.len()
                ),
            }
        }
        Message::Error(error, detail) => format!(
            "error {} about {}: {}",
            ErrorCode::from_number(error.code).expect("a code"),
            error.request,
            String::from_utf8_lossy(detail)
        ),
        Message::Inventory(inventory, body) => format!(
            "inventory epoch {} seen {} confirmed {}{}",
            inventory.epoch,
            inventory.seen_sequence,
            inventory.confirmed_index,
            holds(&body[inventory.credit_length as usize..])
        ),
        Message::RetractAnswer(answer, body) => format!(
            "retracted seen {} confirmed {}{}",
            answer.seen_sequence,
            answer.confirmed_index,
            holds(&body[answer.credit_length as usize..])
        ),
        Message::LeaseRequest(request, body) => {
            let items = &body[..request.num_items as usize * size_of::<ChunkItem>()];
            format!("lease {} for {}", request.request, holds(items))
        }
        Message::Killed(killed, _) => format!("killed {}", killed.request),
        Message::NodeHello(hello, _) => format!("hello {}", hello.request - FIRST_HELLO + 1),
        Message::ChunkSignaled(m, _) => format!("signaled {}: {}", m.request, m.was_running),
        Message::ChunkSaved(m, _) => format!(
            "saved {}: ended {}, stored {}",
            m.ticket, m.has_ended, m.is_stored
        ),
        Message::ChunkRequeued(m, _) => format!("requeued {}: {}", m.request, m.was_running),
        Message::StreamOpened(m, _) if m.is_over => format!("stream {} is over", m.request),
        Message::StreamOpened(m, _) => format!("stream {} of attempt {}", m.request, m.attempt),
        Message::OutputRead(read, _) => {
            format!("output {} of attempt {}", read.request, read.attempt)
        }
        other => format!("{other:?}"),
    }
}

fn batch_text(status: &wire::WorkerStatus, body: &[u8]) -> String {
    let ResultBody { files, runs, .. } =
        decode_batch(status, body).expect("a worker's own results");
    let runs: Vec<String> = runs
        .iter()
        .map(|run| {
            format!(
                "{}+{} {}",
                run.first,
                run.range().count,
                run.results[0].result.cause
            )
        })
        .collect();

    format!(
        "batch {} {} attempt {}: {} with {} files",
        status.batch,
        name(status.job_uuid),
        status.attempt,
        runs.join(", "),
        files.len()
    )
}

/// The running chunks, and for how many milliseconds each has run.
fn runs(body: &[u8], num_items: u32) -> String {
    let items = records_of::<ChunkItem>(body, num_items).expect("whole items");
    let ages = decode_running(body, num_items)
        .expect("whole items")
        .map(|run| format!(" {}", run.age.as_millis()));
    let ages: String = ages.collect();
    let ages = if ages.is_empty() {
        ages
    } else {
        format!(" for{ages} ms")
    };
    format!("{}{ages}", holds(records_bytes(items)))
}

/// Describes the queued (q), running (r) and ended chunks, such as `, q 3+2 r 1+1@2`. `@` marks
/// attempts above 1.
fn holds(items: &[u8]) -> String {
    let words = records::<ChunkItem>(items)
        .expect("whole items")
        .iter()
        .map(|item| {
            let state = match item.state {
                holding::QUEUED => "q",
                holding::RUNNING => "r",
                holding::ENDED_WELL => "well",
                _ => "badly",
            };
            let attempt = if { item.attempt } == 1 {
                String::new()
            } else {
                format!("@{}", { item.attempt })
            };
            format!(" {state} {}+{}{attempt}", { item.first }, { item.count })
        });
    let words: String = words.collect();
    if words.is_empty() {
        words
    } else {
        format!(",{words}")
    }
}
