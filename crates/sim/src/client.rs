//! A client of the simulated cluster. It submits jobs, repeats each request until it is answered,
//! and keeps all acknowledgements for the checkers.

mod answer;
mod ephemeral_workers;
mod file_requests;
pub mod ledger_client;
mod plan;
pub mod tenants;
mod watcher;
mod workload;

use std::collections::{BTreeMap, VecDeque};

use wire::change::{AccessChange, NodeStep, PinStep};
use wire::graph::GraphBody;
use wire::query::{GetJob, TypedQuery};
use wire::record::StoredFile;
use wire::{
    CancelJob, ChangeAccess, ChangeNode, Duration, FileClass, FileId, FixedPart, ForgetJob,
    Instant, JobId, NodeId, PeerId, PinFile, Record, RecordFile, SubmitGraph, Writer,
};

use crate::context::TurnContext;
use crate::network::{self, Host};
use crate::transfer::SimUpload;

use ephemeral_workers::EphemeralWorkers;
use ledger_client::LedgerClient;
pub use plan::JobPlan;
use watcher::Watcher;

/// Time until a request is repeated; it doubles with each repetition.
const ANSWER_WAIT_MIN: Duration = Duration::from_millis(500);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Requests per thousand that go to any master instead of the known leader.
const FORGETS_LEADER_PER_MILLE: u64 = 150;
/// The program of the ledger's task. No other file has this content.
const PROGRAM: &[u8] = b"#!/bin/sim";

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
    /// A request of the access control test; see `ephemeral_workers`.
    Access,
    /// The first request in `Client::setup`.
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
    /// True if the request is about a job that has not been accepted yet.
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
    /// True if a request to delete the job's records was sent.
    pub is_forgotten: bool,
}

impl SubmittedJob {
    fn new(plan: JobPlan, frame: Vec<u8>) -> Self {
        Self {
            plan,
            frame,
            accepted: None,
            ended_at: None,
            is_forgotten: false,
        }
    }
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
    ephemeral_workers: EphemeralWorkers,
    file_serving: file_requests::FileServing,
    /// The requests that create accounts and set quotas. They are sent one after the other.
    setup: VecDeque<AccessChange>,
    /// True once the client has begun to create the accounts of `tenants`.
    has_tenants: bool,
    /// Files that are recorded in the log.
    pub files: Vec<StoredFile>,
    /// Contents of all stored files, to store them again.
    contents: Vec<Vec<u8>>,
    /// The client's random requests; `None` disables them.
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
            ephemeral_workers: EphemeralWorkers::new(host),
            file_serving: file_requests::FileServing::default(),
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

    /// Returns true if every request is answered, every file is recorded, and every watched job has
    /// ended.
    pub fn is_settled(&self) -> bool {
        self.open.is_empty() && self.uploads.is_empty() && self.watchers.is_empty()
    }

    pub fn submit(&mut self, mut plan: JobPlan, context: &mut TurnContext<'_>) -> JobId {
        self.add_workspace(&mut plan);
        let job = job_id(context);
        let frame = plan.frame(self.node, job, self.next_request());
        let key = tenants::key_of(plan.owner);
        self.jobs
            .insert(job, SubmittedJob::new(plan, frame.clone()));
        self.send_frames(
            ClientRequest::Submit { job },
            vec![frame, key.0.to_vec()],
            context,
        );
        job
    }

    /// Submits a chain of jobs in one request. Each job depends on the previous one.
    fn submit_graph(&mut self, plans: Vec<JobPlan>, context: &mut TurnContext<'_>) {
        let mut jobs = Vec::new();
        let mut frames = Vec::new();
        for mut plan in plans {
            if let Some(previous) = jobs.last() {
                plan.spec.start.after = self.dependencies(*previous, &plan, context);
            }

            let job = job_id(context);
            let frame = plan.frame(self.node, job, 0);
            frames.push(frame.clone());
            self.jobs.insert(job, SubmittedJob::new(plan, frame));
            jobs.push(job);
        }

        let request = self.next_request();
        let job_uuid = job_id(context);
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

    pub fn query(&mut self, job: JobId, context: &mut TurnContext<'_>) {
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

    /// Asks the masters to delete unused files, as a client does when storage is full.
    fn make_space(&mut self, context: &mut TurnContext<'_>) {
        let file = FileId::NIL;
        let step = PinStep::MakeSpace {
            bytes: context.random.between(1, 20_000),
            is_for_quota: false,
        };
        let fixed = PinFile {
            request: self.next_request(),
            file_uuid: file,
            ..PinFile::DEFAULT
        };
        let frame = fixed.frame(self.node, &step.to_record());
        self.send_request(ClientRequest::Remove { file }, frame, context);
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

    /// Requests a switch to another build. This replaces an earlier request.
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
    pub fn upload(&mut self, bytes: Vec<u8>, now: Instant) {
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

    /// Sends a request, and repeats it until it is answered. `frame` must carry the last number
    /// from `next_request`.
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

        let is_early = match request {
            ClientRequest::Cancel { job } | ClientRequest::Query { job } => {
                self.jobs[&job].accepted.is_none()
            }
            _ => false,
        };
        let pending = OpenRequest {
            request,
            frames,
            began_at: context.now,
            resend_at: context.now + ANSWER_WAIT_MIN,
            wait: ANSWER_WAIT_MIN,
            is_early,
        };
        self.open.insert(self.requests, pending);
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

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        if let Some(workload) = self.workload
            && self.next_request_at <= context.now
        {
            self.continue_workload(workload, context);
        }
        self.repeat_requests(context);
        self.look_for_file_requests(context);
        self.continue_transfers(context);
    }

    /// Sends the requests and watches again whose answers are overdue.
    fn repeat_requests(&mut self, context: &mut TurnContext<'_>) {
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
    }

    /// Sends the next requests to this master, whether or not it leads.
    pub fn connect_to(&mut self, master: Host, now: Instant) {
        let peer = network::server(master);
        let position = self.masters.iter().position(|known| *known == peer);
        self.switch_to(position.expect("the client knows the master"), now);
    }

    fn switch_to(&mut self, master: usize, now: Instant) {
        self.leader = master % self.masters.len();
        self.switched_at = now;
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
            .chain(self.file_serving.next_at)
            .chain(self.uploads.iter().filter_map(SimUpload::next_deadline))
            .min()
    }
}

/// Returns a uuid v7 with the current wall time.
fn job_id(context: &mut TurnContext<'_>) -> JobId {
    let random = context.random.draw();
    let upper = ((context.wall.0 / 1_000) << 16) | (7 << 12) | (random >> 52);
    JobId::from_halves(upper, (1 << 63) | (context.random.draw() >> 2))
}
