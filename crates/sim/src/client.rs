//! A client of the simulated cluster. It submits jobs, repeats each request until it is answered, and keeps all
//! acknowledgements for the checkers.

mod guests;
pub mod ledger_client;
mod plan;
pub mod tenants;
mod watcher;

use std::collections::{BTreeMap, VecDeque};

use wire::change::{AccessChange, NodeStep, PinStep};
use wire::graph::GraphBody;
use wire::job::Dependency;
use wire::query::{GetJob, Question};
use wire::record::StoredFile;
use wire::{
    CancelJob, ChangeAccess, ChangeNode, DependencyKind, Duration, ErrorCode, FileClass, FileId,
    FixedPart, ForgetJob, Instant, JobId, MasterAddress, NodeId, PeerId, PinFile, Record,
    RecordFile, SubmitGraph, ToClient, WatchBatch, Writer,
};

use crate::context::TurnContext;
use crate::network::{self, Host};
use crate::process::Behaviour;
use crate::random::Random;
use crate::transfer::SimUpload;

use guests::Guests;
use ledger_client::LedgerClient;
pub use plan::JobPlan;
use watcher::Watcher;

/// Time until a request is repeated; it doubles with each repetition.
const ANSWER_WAIT_MIN: Duration = Duration::from_millis(500);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Time until a request is repeated after a `NotLeader` error.
const NOT_LEADER_PAUSE: Duration = Duration::from_millis(50);
/// Requests per thousand that go to any master instead of the known leader.
const FORGETS_LEADER_PER_MILLE: u64 = 150;
/// One in this many requests is followed by a command to the ledger.
const COMMAND_EVERY: u64 = 2;
/// The program of the ledger's task. No other file has this content.
const PROGRAM: &[u8] = b"#!/bin/sim";
/// Jobs per thousand that are watched until they end.
const WATCHED_PER_MILLE: u64 = 300;
/// Submissions per thousand that are graphs.
const GRAPHS_PER_MILLE: u64 = 60;
/// Small jobs per thousand that run redundantly, so that the outputs of their copies are compared.
const COMPARED_PER_MILLE: u64 = 80;
/// Jobs per thousand that need more or less than one CPU of any worker.
const NEEDS_PER_MILLE: u64 = 600;
/// Jobs per thousand that start after another one.
const FOLLOWS_PER_MILLE: u64 = 200;

/// A request to the masters. `Remove` deletes a file, `Forget` the records of a job.
#[derive(Clone, PartialEq, Debug)]
pub enum ClientRequest {
    Submit {
        job: JobId,
    },
    SubmitGraph {
        jobs: Vec<JobId>,
    },
    Cancel {
        job: JobId,
    },
    Record {
        file: StoredFile,
    },
    Query {
        job: JobId,
    },
    Forget {
        job: JobId,
    },
    Remove {
        file: FileId,
    },
    Drain {
        node: NodeId,
    },
    Pin {
        file: StoredFile,
    },
    Command,
    Switch,
    /// A request of the access control test; see `guests`.
    Access,
    /// The first of `Client::setup`.
    Setup,
}

/// An answered request.
#[derive(Clone, PartialEq, Debug)]
pub struct Acknowledgement {
    pub request: ClientRequest,
    pub index: u64,
    /// When the request was first sent.
    pub began_at: Instant,
    pub at: Instant,
}

#[derive(Debug)]
struct OpenRequest {
    request: ClientRequest,
    /// The message, and the key of its sender if that is not an operator.
    frames: Vec<Vec<u8>>,
    began_at: Instant,
    resend_at: Instant,
    wait: Duration,
    /// The request is about a job that was not accepted yet.
    is_early: bool,
}

#[derive(Debug)]
pub struct SubmittedJob {
    pub plan: JobPlan,
    /// The `submit_job` frame as first sent.
    pub frame: Vec<u8>,
    /// `(number, index)` once the job is accepted.
    pub accepted: Option<(u64, u64)>,
    /// The lowest log index at which the job is known to have ended.
    pub ended_at: Option<u64>,
    /// A request to delete the job's records was sent.
    pub is_forgotten: bool,
}

/// The random requests of a client.
#[derive(Clone, Copy, Debug)]
pub struct ClientLoad {
    /// Time between two requests.
    pub pause_min: Duration,
    pub pause_max: Duration,
    /// If true, most requests store or delete files, and jobs have inputs.
    pub is_about_files: bool,
    /// Jobs per hundred whose chunks take about a second.
    pub long_per_cent: u64,
}

#[derive(Debug)]
pub struct Client {
    node: NodeId,
    masters: Vec<PeerId>,
    /// The master that receives requests: the last known leader.
    leader: usize,
    /// When `leader` last changed.
    switched_at: Instant,
    storages: Vec<Host>,
    requests: u64,
    open: BTreeMap<u64, OpenRequest>,
    pub jobs: BTreeMap<JobId, SubmittedJob>,
    /// All answered requests, in the order in which the answers arrived.
    pub acknowledgements: Vec<Acknowledgement>,
    uploads: Vec<SimUpload>,
    watchers: BTreeMap<JobId, Watcher>,
    pub ledger_client: LedgerClient,
    guests: Guests,
    /// The requests that create accounts and set limits. They are sent one after the other.
    setup: VecDeque<AccessChange>,
    /// True once it has begun to create the accounts of `tenants`.
    has_tenants: bool,
    /// Files that are recorded in the log.
    pub files: Vec<StoredFile>,
    /// Contents of all stored files, to store them again.
    contents: Vec<Vec<u8>>,
    /// `None` = no random requests.
    workload: Option<ClientLoad>,
    next_request_at: Instant,
    /// Errors received that a valid request must not cause. The checker fails if there are any.
    pub unexpected_errors: Vec<String>,
}

impl Client {
    pub fn new(
        node: NodeId,
        number_base: u64,
        ledger_client: LedgerClient,
        host: Host,
        masters: &[Host],
        storages: &[Host],
        workload: Option<ClientLoad>,
    ) -> Self {
        Self {
            node,
            masters: masters.iter().map(|host| network::server(*host)).collect(),
            leader: 0,
            switched_at: Instant(0),
            storages: storages.to_vec(),
            requests: number_base,
            open: BTreeMap::new(),
            jobs: BTreeMap::new(),
            acknowledgements: Vec::new(),
            uploads: Vec::new(),
            watchers: BTreeMap::new(),
            ledger_client,
            guests: Guests::new(host),
            setup: VecDeque::new(),
            has_tenants: false,
            files: Vec::new(),
            contents: Vec::new(),
            workload,
            next_request_at: Instant(500_000),
            unexpected_errors: Vec::new(),
        }
    }

    /// Changes the random requests; `None` stops them. Open requests continue.
    pub fn set_workload(&mut self, workload: Option<ClientLoad>) {
        self.workload = workload;
    }

    /// Sends these requests one after the other.
    pub fn set_up(
        &mut self,
        changes: impl IntoIterator<Item = AccessChange>,
        context: &mut TurnContext<'_>,
    ) {
        assert!(self.setup.is_empty(), "the last setup has not ended");
        self.setup.extend(changes);
        self.continue_setup(context);
    }

    /// Creates the accounts of `tenants`, and then submits some of the random jobs for them.
    pub fn add_tenants(&mut self, context: &mut TurnContext<'_>) {
        self.has_tenants = true;
        self.set_up(tenants::random_setup(context.random), context);
    }

    fn continue_setup(&mut self, context: &mut TurnContext<'_>) {
        if let Some(body) = self.setup.front().map(Record::to_record) {
            let fixed = ChangeAccess {
                request: self.next_request(),
                ..ChangeAccess::DEFAULT
            };
            self.send_request(ClientRequest::Setup, fixed.frame(self.node, &body), context);
        }
    }

    /// True if every request is answered, every file is recorded, and every watched job has ended.
    pub fn is_settled(&self) -> bool {
        self.open.is_empty() && self.uploads.is_empty() && self.watchers.is_empty()
    }

    pub fn submit(&mut self, plan: JobPlan, context: &mut TurnContext<'_>) -> JobId {
        let job = job_id(context);
        let frame = plan.frame(self.node, job, self.next_request());
        let key = tenants::key_of(plan.owner);
        self.jobs.insert(
            job,
            SubmittedJob {
                plan,
                frame: frame.clone(),
                accepted: None,
                ended_at: None,
                is_forgotten: false,
            },
        );
        self.send_frames(
            ClientRequest::Submit { job },
            vec![frame, key.0.to_vec()],
            context,
        );
        job
    }

    /// Submits a chain of jobs in one request. Each job depends on the previous one.
    fn submit_graph(&mut self, plans: Vec<JobPlan>, context: &mut TurnContext<'_>) {
        let (mut jobs, mut frames): (Vec<JobId>, Vec<Vec<u8>>) = (Vec::new(), Vec::new());
        for mut plan in plans {
            if let Some(previous) = jobs.last() {
                plan.spec.start.after = vec![self.dependency(*previous, &plan, context)];
            }
            let job = job_id(context);
            let frame = plan.frame(self.node, job, 0);
            frames.push(frame.clone());
            let (accepted, ended_at, is_forgotten) = (None, None, false);
            self.jobs.insert(
                job,
                SubmittedJob {
                    plan,
                    frame,
                    accepted,
                    ended_at,
                    is_forgotten,
                },
            );
            jobs.push(job);
        }
        let (request, job_uuid) = (self.next_request(), job_id(context));
        let body = GraphBody {
            name: b"graph".to_vec(),
            jobs: frames,
        }
        .encode();
        let frame = SubmitGraph {
            request,
            job_uuid,
            ..SubmitGraph::DEFAULT
        }
        .frame(self.node, &body);
        self.send_request(ClientRequest::SubmitGraph { jobs }, frame, context);
    }

    /// A random dependency on a submitted job.
    fn dependency(&self, job: JobId, plan: &JobPlan, context: &mut TurnContext<'_>) -> Dependency {
        let is_alike = self.jobs[&job].plan.chunk_count == plan.chunk_count;
        let kinds = [
            DependencyKind::Ok,
            DependencyKind::Any,
            DependencyKind::Fail,
        ];
        let kind = if is_alike {
            DependencyKind::Each
        } else {
            *context.random.pick(&kinds)
        };
        Dependency::on(kind, job)
    }

    pub fn cancel(&mut self, job: JobId, context: &mut TurnContext<'_>) {
        let fixed = CancelJob {
            request: self.next_request(),
            job_uuid: job,
            ..CancelJob::DEFAULT
        };
        self.send_request(
            ClientRequest::Cancel { job },
            fixed.frame(self.node, &[]),
            context,
        );
    }

    fn query(&mut self, job: JobId, context: &mut TurnContext<'_>) {
        let request = self.next_request();
        self.send_request(
            ClientRequest::Query { job },
            GetJob { job }.frame(self.node, request, 0),
            context,
        );
    }

    /// Deletes the records of a job that has ended.
    fn forget(&mut self, job: JobId, context: &mut TurnContext<'_>) {
        self.jobs
            .get_mut(&job)
            .expect("it was submitted here")
            .is_forgotten = true;
        let fixed = ForgetJob {
            request: self.next_request(),
            job_uuid: job,
            ..ForgetJob::DEFAULT
        };
        self.send_request(
            ClientRequest::Forget { job },
            fixed.frame(self.node, &[]),
            context,
        );
    }

    /// Deletes a file that this client stored.
    fn remove(&mut self, file: FileId, context: &mut TurnContext<'_>) {
        self.files.retain(|known| known.file != file);
        let fixed = PinFile {
            request: self.next_request(),
            file_uuid: file,
            ..PinFile::DEFAULT
        };
        self.send_request(
            ClientRequest::Remove { file },
            fixed.frame(self.node, &PinStep::Delete.to_record()),
            context,
        );
    }

    /// Drains or undrains a node. This replaces an earlier request for the same node.
    pub fn drain(&mut self, node: NodeId, is_drained: bool, context: &mut TurnContext<'_>) {
        self.open
            .retain(|_, pending| pending.request != ClientRequest::Drain { node });
        let step = if is_drained {
            NodeStep::Drain
        } else {
            NodeStep::Undrain
        };
        let fixed = ChangeNode {
            request: self.next_request(),
            subject: node,
            ..ChangeNode::DEFAULT
        };
        self.send_request(
            ClientRequest::Drain { node },
            fixed.frame(self.node, &step.to_record()),
            context,
        );
    }

    /// Asks for a switch to another build. This replaces an earlier request.
    pub fn switch(&mut self, build: &wire::BuildName, context: &mut TurnContext<'_>) {
        self.open
            .retain(|_, pending| pending.request != ClientRequest::Switch);
        let fixed = wire::SwitchBuild {
            request: self.next_request(),
            ..wire::SwitchBuild::DEFAULT
        };
        self.send_request(
            ClientRequest::Switch,
            fixed.frame(self.node, build.as_str().as_bytes()),
            context,
        );
    }

    fn pin(&mut self, file: StoredFile, context: &mut TurnContext<'_>) {
        let step = PinStep::Pin {
            seconds: u32::MAX.into(),
            name: None,
        };
        let fixed = PinFile {
            request: self.next_request(),
            file_uuid: file.file,
            ..PinFile::DEFAULT
        };
        self.send_request(
            ClientRequest::Pin { file },
            fixed.frame(self.node, &step.to_record()),
            context,
        );
    }

    /// Starts to upload a file. Once it is stored, the masters are asked to record it.
    fn upload(&mut self, bytes: Vec<u8>, now: Instant) {
        let upload = SimUpload::new(
            self.node,
            self.next_request(),
            FileClass::Input,
            bytes,
            &self.storages,
            now,
        );
        self.uploads.push(upload);
    }

    fn next_request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }

    /// Sends a request, and repeats it until it is answered. `frame` must carry the last number from `next_request`.
    fn send_request(
        &mut self,
        request: ClientRequest,
        frame: Vec<u8>,
        context: &mut TurnContext<'_>,
    ) {
        self.send_frames(request, vec![frame], context);
    }

    fn send_frames(
        &mut self,
        request: ClientRequest,
        frames: Vec<Vec<u8>>,
        context: &mut TurnContext<'_>,
    ) {
        // Sometimes behave like a new process that does not know the leader.
        if self.workload.is_some() && context.random.happens(FORGETS_LEADER_PER_MILLE) {
            let master = context.random.between(0, self.masters.len() as u64) as usize;
            self.switch_to(master, context.now);
        }
        context
            .sent
            .push((self.masters[self.leader], frames.clone()));
        let (began_at, wait) = (context.now, ANSWER_WAIT_MIN);
        let is_early = match request {
            ClientRequest::Cancel { job } | ClientRequest::Query { job } => {
                self.jobs[&job].accepted.is_none()
            }
            _ => false,
        };
        let pending = OpenRequest {
            request,
            frames,
            began_at,
            resend_at: began_at + wait,
            wait,
            is_early,
        };
        self.open.insert(self.requests, pending);
    }

    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let Some(frame) = frames.first() else { return };
        let message = ToClient::decode(frame).expect("nodes send valid messages");
        let (host, _) = network::resolve(from);
        if self.storages.contains(&host) {
            let uploads = self.uploads.iter_mut().filter(|upload| upload.to == host);
            uploads.for_each(|upload| upload.receive(&message, context.now));
            return self.continue_transfers(context);
        }
        match message {
            ToClient::JobAccepted(accepted, _) => {
                self.on_accepted(accepted.request, accepted.number, accepted.index, context);
            }
            ToClient::Committed(committed, _) => {
                self.on_committed(committed.request, committed.index, context)
            }
            ToClient::LedgerReply(fixed, reply) => {
                self.on_reply(fixed.request, fixed.index, reply, context.now)
            }
            ToClient::Answer(answer, body) => {
                self.on_answer(answer.request, answer.index, body, context.now)
            }
            ToClient::WatchBatch(batch, body) => self.on_watch_batch(&batch, body, context),
            ToClient::Error(error, detail) => {
                self.on_error(
                    error.request,
                    error.code,
                    &wire::bytes_text(detail),
                    context.now,
                );
            }
            _ => {}
        }
    }

    fn on_accepted(
        &mut self,
        number: u64,
        job_number: u64,
        index: u64,
        context: &mut TurnContext<'_>,
    ) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };
        if let ClientRequest::SubmitGraph { jobs } = &pending.request {
            for (number, job) in (job_number + 1..).zip(jobs) {
                self.jobs
                    .get_mut(job)
                    .expect("it was submitted here")
                    .accepted = Some((number, index));
            }
            return self.acknowledge(pending, index, context.now);
        }
        let ClientRequest::Submit { job } = pending.request else {
            panic!("{:?} was answered with job_accepted", pending.request)
        };
        let submitted = self.jobs.get_mut(&job).expect("it was submitted here");
        let accepted = *submitted.accepted.get_or_insert((job_number, index));
        assert_eq!(
            accepted,
            (job_number, index),
            "job {job} was accepted twice with different answers"
        );
        let chunk_count = submitted.plan.chunk_count;
        self.acknowledge(pending, index, context.now);
        if context.random.happens(WATCHED_PER_MILLE) {
            // A job that depends on an ended job may end in the entry that accepts it.
            self.watchers
                .insert(job, Watcher::new(job, chunk_count, index - 1));
            self.watch(job, context);
        }
    }

    /// Requests the next events of a watched job.
    fn watch(&mut self, job: JobId, context: &mut TurnContext<'_>) {
        let request = self.next_request();
        let watcher = self.watchers.get_mut(&job).expect("the job is watched");
        context.send(
            self.masters[self.leader],
            watcher.request_frame(self.node, request, context.now),
        );
    }

    fn on_watch_batch(&mut self, batch: &WatchBatch, body: &[u8], context: &mut TurnContext<'_>) {
        let is_it = |watcher: &Watcher| watcher.request == batch.request;
        let Some((&job, watcher)) = self.watchers.iter_mut().find(|(_, watcher)| is_it(watcher))
        else {
            return;
        };
        watcher.receive(batch, body);
        if watcher.is_done {
            self.watchers.remove(&job);
            self.jobs
                .get_mut(&job)
                .expect("it was submitted here")
                .ended_at
                .get_or_insert(batch.index);
        } else {
            self.watch(job, context);
        }
    }

    fn on_committed(&mut self, number: u64, index: u64, context: &mut TurnContext<'_>) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };
        match &pending.request {
            ClientRequest::Record { file } if file.hash == content::hash_bytes(PROGRAM) => {
                self.pin(file.clone(), context);
            }
            ClientRequest::Record { file } => self.files.push(file.clone()),
            ClientRequest::Pin { file } => self.ledger_client.take_program(file),
            ClientRequest::Cancel { .. }
            | ClientRequest::Forget { .. }
            | ClientRequest::Remove { .. }
            | ClientRequest::Switch
            | ClientRequest::Drain { .. } => {}
            ClientRequest::Setup => {
                self.setup.pop_front();
                self.continue_setup(context);
            }
            ClientRequest::Access => {
                if !self.guests.on_answer(true) {
                    self.unexpected_errors
                        .push(format!("a request was accepted: {:?}", self.guests));
                }
            }
            ClientRequest::Submit { .. }
            | ClientRequest::SubmitGraph { .. }
            | ClientRequest::Query { .. }
            | ClientRequest::Command => {
                panic!("{:?} was answered with committed", pending.request);
            }
        }
        self.acknowledge(pending, index, context.now);
    }

    fn on_reply(&mut self, number: u64, index: u64, reply: &[u8], now: Instant) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };
        let reply = ledger::Reply::decode(reply).expect("masters send valid replies");
        assert!(
            pending.request == ClientRequest::Command && reply.outcome.is_ok(),
            "{:?}: {reply:?}",
            pending.request
        );
        self.ledger_client.is_waiting = false;
        self.acknowledge(pending, index, now);
    }

    fn on_answer(&mut self, number: u64, index: u64, body: &[u8], now: Instant) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };
        let ClientRequest::Query { job } = pending.request else {
            panic!("{:?} was answered with an answer", pending.request)
        };
        let record = GetJob::read_answer(body).expect("masters send valid records");
        let submitted = self.jobs.get_mut(&job).expect("it was submitted here");
        assert_eq!(
            (record.job, record.counts.total()),
            (job, u64::from(submitted.plan.chunk_count))
        );
        let is_ended = record.state.is_terminal();
        let was_ended = submitted.ended_at.is_some_and(|ended_at| ended_at <= index);
        assert!(
            is_ended || !was_ended,
            "job {job} had ended before index {index} and is live again"
        );
        if is_ended {
            submitted.ended_at = Some(
                submitted
                    .ended_at
                    .map_or(index, |ended_at| ended_at.min(index)),
            );
        }
        self.acknowledge(pending, index, now);
    }

    fn acknowledge(&mut self, pending: OpenRequest, index: u64, at: Instant) {
        let OpenRequest {
            request, began_at, ..
        } = pending;
        self.acknowledgements.push(Acknowledgement {
            request,
            index,
            began_at,
            at,
        });
    }

    fn on_error(&mut self, number: u64, code: u16, detail: &str, now: Instant) {
        if ErrorCode::from_number(code) == Some(ErrorCode::NotLeader) {
            let soon = now + NOT_LEADER_PAUSE;
            if let Some(pending) = self.open.get_mut(&number) {
                pending.resend_at = pending.resend_at.min(soon);
            } else if let Some(watcher) = self
                .watchers
                .values_mut()
                .find(|watcher| watcher.request == number)
            {
                watcher.resend_at = watcher.resend_at.min(soon);
            } else {
                return;
            }
            let named = MasterAddress::parse(detail.as_bytes())
                .and_then(|named| network::host_at(&named.endpoint));
            if let Some(named) = named
                .map(network::server)
                .filter(|named| !self.masters.contains(named))
            {
                self.masters.push(named);
            }
            let named = named.and_then(|named| {
                self.masters
                    .iter()
                    .position(|of| *of == network::server(named))
            });
            self.switch_to(named.unwrap_or(self.leader + 1), now);
            return;
        }
        let Some(pending) = self.open.get_mut(&number) else {
            return;
        };
        match ErrorCode::from_number(code) {
            Some(ErrorCode::Busy | ErrorCode::NotReady | ErrorCode::DiskFull) => {
                pending.resend_at = pending.resend_at.min(now + ANSWER_WAIT_MIN);
            }
            code => {
                let pending = self.open.remove(&number).expect("it was found above");
                let is_expected = match &pending.request {
                    // The input was deleted as unused.
                    ClientRequest::Submit { job } if code == Some(ErrorCode::FileUnknown) => {
                        let refused = self.jobs.remove(job).expect("it was submitted here");
                        let input = refused
                            .plan
                            .input
                            .expect("only a job with an input can fail this way");
                        self.files.retain(|known| known.file != input.file);
                        true
                    }
                    // Fewer workers are registered than the job's redundancy requires.
                    ClientRequest::Submit { job } if detail.contains("different owners") => self
                        .jobs
                        .remove(job)
                        .is_some_and(|refused| refused.plan.spec.redundancy > Some(1)),
                    // Its dependency was forgotten.
                    ClientRequest::Submit { job } if code == Some(ErrorCode::UnknownJob) => {
                        let refused = self.jobs.remove(job).expect("it was submitted here");
                        !refused.plan.spec.start.after.is_empty()
                    }
                    // The file is already deleted: by another client, or by this request if its first answer was lost.
                    ClientRequest::Remove { .. } => code == Some(ErrorCode::FileUnknown),
                    ClientRequest::Cancel { job } | ClientRequest::Query { job } => {
                        code == Some(ErrorCode::UnknownJob)
                            && (pending.is_early || self.jobs[job].is_forgotten)
                    }
                    ClientRequest::Switch => {
                        detail.contains("is not ready on") || detail.contains("it is broken")
                    }
                    // The node has not registered yet.
                    ClientRequest::Drain { .. } => code == Some(ErrorCode::InvalidRequest),
                    ClientRequest::Access => {
                        code == Some(ErrorCode::NotAllowed) && self.guests.on_answer(false)
                    }
                    ClientRequest::Pin { .. } if code == Some(ErrorCode::FileUnknown) => {
                        self.upload(PROGRAM.to_vec(), now);
                        true
                    }
                    _ => false,
                };
                if !is_expected {
                    self.unexpected_errors.push(format!(
                        "{:?} was refused: {code:?} {detail}",
                        pending.request
                    ));
                }
            }
        }
    }

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        if let Some(workload) = self.workload
            && self.next_request_at <= context.now
        {
            let (min, max) = (
                workload.pause_min.as_micros() as u64,
                workload.pause_max.as_micros() as u64,
            );
            self.next_request_at =
                context.now + Duration::from_micros(context.random.between(min, max));
            self.send_random_request(workload, context);
            if std::mem::take(&mut self.ledger_client.needs_program) {
                self.upload(PROGRAM.to_vec(), context.now);
            }
            if !self.ledger_client.is_waiting && self.requests.is_multiple_of(COMMAND_EVERY) {
                let request = self.next_request();
                let frame = self.ledger_client.frame(self.node, request, context.random);
                self.send_request(ClientRequest::Command, frame, context);
            }
            if !self.guests.is_waiting {
                let request = self.next_request();
                let (frame, key) = self.guests.frame(self.node, request);
                self.send_frames(ClientRequest::Access, vec![frame, key.0.to_vec()], context);
            }
        }
        let now = context.now;
        // A master that does not answer may not be the leader any more, or may be down.
        let is_silent = self
            .open
            .values()
            .any(|pending| pending.resend_at <= now && pending.wait > ANSWER_WAIT_MIN)
            || self
                .watchers
                .values()
                .any(|watcher| watcher.resend_at <= now);
        if is_silent && now.since(self.switched_at) >= ANSWER_WAIT_MIN {
            self.switch_to(self.leader + 1, now);
        }
        for pending in self
            .open
            .values_mut()
            .filter(|pending| pending.resend_at <= now)
        {
            context
                .sent
                .push((self.masters[self.leader], pending.frames.clone()));
            pending.wait = (pending.wait * 2).min(ANSWER_WAIT_MAX);
            pending.resend_at = now + pending.wait;
        }
        let due = self
            .watchers
            .iter()
            .filter(|(_, watcher)| watcher.resend_at <= now)
            .map(|(job, _)| *job);
        for job in due.collect::<Vec<_>>() {
            self.watch(job, context);
        }
        self.continue_transfers(context);
    }

    fn switch_to(&mut self, master: usize, now: Instant) {
        (self.leader, self.switched_at) = (master % self.masters.len(), now);
    }

    fn send_random_request(&mut self, workload: ClientLoad, context: &mut TurnContext<'_>) {
        let live: Vec<JobId> = self
            .jobs
            .iter()
            .filter(|(_, job)| job.ended_at.is_none())
            .map(|(id, _)| *id)
            .collect();
        let recent_job = |random: &mut Random| {
            // The latest jobs are most likely still live.
            let low = live.len().saturating_sub(8) as u64;
            live.get(random.between(low, live.len() as u64) as usize)
                .copied()
        };
        let choice = match workload.is_about_files {
            // One request in eight submits a job.
            true => *context.random.pick(&[12, 15, 16, 31, 31, 35, 35, 99]),
            false => context.random.between(0, 100),
        };
        match choice {
            0..12 => {
                if let Some(job) = recent_job(context.random) {
                    self.cancel(job, context);
                }
            }
            12..15 => {
                let has_ended = |(id, job): &(&JobId, &SubmittedJob)| {
                    job.accepted.is_some()
                        && job.ended_at.is_some()
                        && !job.is_forgotten
                        && !self.watchers.contains_key(id)
                };
                let ended: Vec<JobId> = self
                    .jobs
                    .iter()
                    .filter(has_ended)
                    .map(|(id, _)| *id)
                    .collect();
                if !ended.is_empty() {
                    self.forget(*context.random.pick(&ended), context);
                }
            }
            15..17 if !self.files.is_empty() => {
                let file = context.random.pick(&self.files).file;
                self.remove(file, context);
            }
            17..31 => {
                if let Some(job) = recent_job(context.random) {
                    self.query(job, context);
                }
            }
            31..39 => {
                // Sometimes store a file again that was or is being deleted.
                let bytes = if choice < 34 && !self.contents.is_empty() {
                    context.random.pick(&self.contents).clone()
                } else {
                    let size = context.random.between(0, 5_000) as usize;
                    let bytes: Vec<u8> = (0..size).map(|_| context.random.draw() as u8).collect();
                    self.contents.push(bytes.clone());
                    bytes
                };
                self.upload(bytes, context.now);
                self.continue_transfers(context);
            }
            _ => {
                let mut plan = JobPlan::random(&self.files, workload.long_per_cent, context.random);
                if plan.chunk_count < 31 && context.random.happens(COMPARED_PER_MILLE) {
                    plan.spec.redundancy = Some(context.random.between(2, 4) as u32);
                } else if context.random.happens(NEEDS_PER_MILLE) {
                    plan.draw_needs(context.random);
                }
                if workload.is_about_files && !self.files.is_empty() {
                    plan = JobPlan::new(
                        2,
                        Behaviour {
                            output_per_mille: 500,
                            ..Behaviour::default()
                        },
                    );
                    plan.input = Some(context.random.pick(&self.files).clone());
                }
                if context.random.happens(FOLLOWS_PER_MILLE)
                    && let Some(job) = recent_job(context.random)
                    && self.jobs[&job].accepted.is_some()
                {
                    plan.spec.start.after = vec![self.dependency(job, &plan, context)];
                }
                if context.random.happens(GRAPHS_PER_MILLE) {
                    let count = context.random.between(2, 5);
                    let mut plans: Vec<JobPlan> = (0..count)
                        .map(|_| JobPlan::random(&[], workload.long_per_cent, context.random))
                        .collect();
                    // With equal sizes, the second job depends on the first chunk by chunk.
                    plans[1].chunk_count = plans[0].chunk_count;
                    self.submit_graph(plans, context);
                } else {
                    // Files and earlier jobs belong to the operators.
                    let is_plain = plan.input.is_none()
                        && plan.spec.start.after.is_empty()
                        && plan.spec.redundancy.is_none();
                    if self.has_tenants && self.setup.is_empty() && is_plain {
                        plan.owner = *context.random.pick(&tenants::accounts());
                    }
                    self.submit(plan, context);
                }
            }
        }
    }

    fn continue_transfers(&mut self, context: &mut TurnContext<'_>) {
        for upload in &mut self.uploads {
            self.requests += 1;
            upload.switch_node_if_stalled(self.node, self.requests, &self.storages, context.now);
            let storage = network::server(upload.to);
            context.sent.extend(
                upload
                    .messages(context.now)
                    .into_iter()
                    .map(|frames| (storage, frames)),
            );
        }
        let stored: Vec<StoredFile> = self.uploads.iter().filter_map(SimUpload::stored).collect();
        self.uploads.retain(|upload| upload.stored().is_none());
        for file in stored {
            let mut body = Writer::new();
            file.encode(&mut body);
            let fixed = RecordFile {
                request: self.next_request(),
                ..RecordFile::DEFAULT
            };
            self.send_request(
                ClientRequest::Record { file },
                fixed.frame(self.node, &body.bytes),
                context,
            );
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let workload = self.workload.map(|_| self.next_request_at);
        let open = self.open.values().map(|pending| pending.resend_at);
        let watchers = self.watchers.values().map(|watcher| watcher.resend_at);
        workload
            .into_iter()
            .chain(open)
            .chain(watchers)
            .chain(self.uploads.iter().filter_map(SimUpload::next_deadline))
            .min()
    }
}

/// A uuid v7 with the current wall time.
fn job_id(context: &mut TurnContext<'_>) -> JobId {
    let random = context.random.draw();
    let upper = ((context.wall.0 / 1_000) << 16) | (7 << 12) | (random >> 52);
    JobId::from_halves(upper, (1 << 63) | (context.random.draw() >> 2))
}
