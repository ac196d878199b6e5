//! Decodes the requests that are messages from other nodes, and checks their form.

use std::borrow::Cow;
use std::collections::BTreeSet;

use wire::change::{AccessChange, JobStep, MasterStep, NewMaster, PinStep};
use wire::gang::MemberReports;
use wire::graph::GraphBody;
use wire::job::JobBody;
use wire::record::{NodeRecord, Placement, StoredFile, records_of};
use wire::run::{ResultBody, decode_batch};
use wire::{
    AccountId, BuildName, ChangeMaster, ChunkRange, DecodeError, FileId, FixedPart, Hash, JobId,
    NodeHello, NodeId, NodeNames, Reader, Record, Role, SandboxLevel, StatusState, SubmitJob,
    ToMaster, WorkerStatus,
};

use super::access_change::check_access_change;
use super::request::{
    Adoption, Cancel, JobChange, JobShare, LeaseList, LogRequest, MasterChange, NodeChange,
    RecordedFile, RequestError, ResultBatch, Submit, SubmittedGraph,
};

/// Maximum number of keys of a server. A server has three processes besides its master, and may
/// have the key of an operator.
const SERVER_KEYS_MAX: usize = 4;

impl<'a> LogRequest<'a> {
    pub(super) fn decode_message(frame: &'a [u8]) -> Result<Self, RequestError> {
        let message = decode_known(frame)?;
        match message {
            ToMaster::LedgerCommand(_, command) => Ok(Self::Command(command)),
            ToMaster::SubmitJob(fixed, body) => {
                Ok(Self::Submit(Box::new(Submit::parse(&fixed, body, frame)?)))
            }
            ToMaster::SubmitGraph(fixed, body) => Ok(Self::SubmitGraph(Box::new(
                SubmittedGraph::parse(fixed.job_uuid, body, frame)?,
            ))),
            ToMaster::CancelJob(fixed, _) => {
                let range = ChunkRange::new(fixed.first, fixed.count);
                Ok(Self::Cancel(Cancel {
                    job: fixed.job_uuid,
                    range,
                    running: Vec::new(),
                }))
            }
            ToMaster::RecordFile(fixed, body) => {
                RecordedFile::parse(fixed.header.sender(), body).map(Self::RecordFile)
            }
            ToMaster::DropFiles(fixed, body) => {
                let files = files_of(body)?;
                if files.len() != fixed.num_files as usize {
                    return Err(DecodeError::Body {
                        what: "the number of files does not match",
                    }
                    .into());
                }
                Ok(Self::DropFiles(fixed, files))
            }
            ToMaster::PinFile(fixed, body) => Ok(Self::Pin(fixed.file_uuid, pin_step_of(body)?)),
            ToMaster::ForgetJob(fixed, _) => Ok(Self::Forget(fixed.job_uuid)),
            ToMaster::ChangeNode(fixed, body) => Ok(Self::ChangeNode(NodeChange {
                node: fixed.subject,
                step: Record::from_record(body)?,
            })),
            ToMaster::ChangeAccess(_, body) => {
                let change = AccessChange::from_record(body)?;
                check_access_change(&change)
                    .map_err(|error| RequestError::Rule(error.to_string()))?;
                Ok(Self::ChangeAccess(change))
            }
            ToMaster::ShareJob(fixed, body) => Ok(Self::Share(JobShare {
                job: fixed.job_uuid,
                sharing: Record::from_record(body)?,
            })),
            ToMaster::ChangeJob(fixed, body) => {
                JobChange::parse(fixed.job_uuid, body).map(Self::ChangeJob)
            }
            ToMaster::ExtendWorkspace(fixed, body) => Ok(Self::ExtendWorkspace(
                fixed.job_uuid,
                Record::from_record(body)?,
            )),
            ToMaster::AdoptResults(fixed, body) => Adoption::parse(&fixed, body).map(Self::Adopt),
            ToMaster::WorkerStatus(fixed, body) => {
                ResultBatch::parse(&fixed, body).map(Self::Results)
            }
            ToMaster::NodeHello(fixed, body) => {
                Ok(Self::Register(Box::new(record_of_hello(&fixed, body)?)))
            }
            ToMaster::Lost(fixed, body) => {
                Ok(Self::Lost(fixed, records_of(body, fixed.num_items)?))
            }
            ToMaster::LeaseRequest(fixed, body) => {
                let items = records_of(body, fixed.num_items)?;
                Ok(Self::Lease(LeaseList {
                    worker: fixed.header.sender(),
                    boot: fixed.boot,
                    number: fixed.request,
                    items,
                    members: MemberReports::from_record(&body[size_of_val(items)..])?.all,
                    wait_ms: 0,
                }))
            }
            ToMaster::ChangeMaster(fixed, body) => {
                Ok(Self::ChangeMaster(MasterChange::parse(&fixed, body)?))
            }
            ToMaster::SwitchBuild(_, body) => {
                let invalid = DecodeError::Body {
                    what: "the name of the build is invalid",
                };
                Ok(Self::SwitchBuild(
                    BuildName::from_bytes(body).ok_or(invalid)?,
                ))
            }
            ToMaster::Error(..)
            | ToMaster::FileRequest(..)
            | ToMaster::LoadBalancerHeartbeat(..)
            | ToMaster::WorkerCapabilityReport(..)
            | ToMaster::Query(..)
            | ToMaster::Watch(..)
            | ToMaster::ReadOutput(..)
            | ToMaster::RequeueChunk(..)
            | ToMaster::ChunkRequeued(..)
            | ToMaster::SignalChunk(..)
            | ToMaster::ChunkSignaled(..)
            | ToMaster::SaveChunk(..)
            | ToMaster::ChunkSaved(..)
            | ToMaster::OpenStream(..)
            | ToMaster::StreamOpened(..)
            | ToMaster::ExplainJob(..)
            | ToMaster::JobExplained(..)
            | ToMaster::OutputRead(..) => Err(RequestError::Rule(format!(
                "{} does not change the log",
                message.kind().name()
            ))),
        }
    }
}

/// Decodes a message whose fixed part uses no unknown fields. A newer sender leaves them zero until
/// it needs them.
fn decode_known(frame: &[u8]) -> Result<ToMaster<'_>, DecodeError> {
    let message = ToMaster::decode(frame)?;
    let unknown = frame
        .get(message.kind().fixed_size()..message.header().length as usize)
        .unwrap_or_default();
    if unknown.iter().any(|byte| *byte != 0) {
        return Err(DecodeError::UnknownField);
    }
    Ok(message)
}

impl MasterChange {
    /// Encodes the promotion of a learner, which only a leader proposes.
    pub(in crate::core) fn promotion(node: NodeId, leader: NodeId) -> Vec<u8> {
        ChangeMaster {
            subject: node,
            ..ChangeMaster::DEFAULT
        }
        .frame(leader, &MasterStep::Promote.to_record())
    }

    fn parse(fixed: &ChangeMaster, body: &[u8]) -> Result<Self, RequestError> {
        let node = fixed.subject;
        if node.is_nil() {
            return Err(RequestError::Rule("the uuid of the master is zero".into()));
        }

        let step = MasterStep::from_record(body)?;
        if let MasterStep::Add(NewMaster {
            name,
            endpoint,
            raft_endpoint,
            ..
        }) = &step
        {
            for text in [name, endpoint, raft_endpoint] {
                check_length("a name or endpoint", text.as_bytes())?;
            }
            if !raft_endpoint.starts_with("tcp://") {
                return Err(RequestError::Rule(format!(
                    "invalid address '{raft_endpoint}' for other masters to reach {name}: expected tcp://HOST:PORT"
                )));
            }
        }
        Ok(Self { node, step })
    }
}

impl<'a> RecordedFile<'a> {
    fn parse(by: NodeId, body: &'a [u8]) -> Result<Self, RequestError> {
        let mut from = Reader::new(body);
        let file = decode_file(&mut from)?;
        let parts = files_of(from.rest())?;
        Ok(Self { file, parts, by })
    }
}

fn pin_step_of(body: &[u8]) -> Result<PinStep, RequestError> {
    let step = PinStep::from_record(body)?;
    if let PinStep::Pin {
        name: Some(name), ..
    } = &step
    {
        check_length("a file name", name)?;
    }
    Ok(step)
}

impl JobChange {
    fn parse(job: JobId, body: &[u8]) -> Result<Self, RequestError> {
        let step = JobStep::from_record(body)?;
        if matches!(
            step,
            JobStep::SetRunningMax(Some(0))
                | JobStep::SetTimeLimit(Some(0))
                | JobStep::SetMemory(0)
        ) {
            return Err(RequestError::Rule(
                "a limit of a job must be above 0".into(),
            ));
        }
        Ok(Self { job, step })
    }
}

impl Adoption {
    fn parse(fixed: &wire::AdoptResults, body: &[u8]) -> Result<Self, RequestError> {
        let earlier = content::segment::Segment::decode(body)?;
        let count = earlier.records.len();
        let max = wire::limit::RESULTS_MAX;
        if count > max {
            return Err(RequestError::Rule(format!(
                "{count} results to adopt, the limit is {max}"
            )));
        }
        Ok(Self {
            job: fixed.job_uuid,
            earlier,
            origin: (fixed.origin != 0).then_some(fixed.origin),
        })
    }
}

impl<'a> Submit<'a> {
    fn parse(fixed: &SubmitJob, body: &'a [u8], frame: &'a [u8]) -> Result<Self, RequestError> {
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files)?;
        let (spec, additions) = body.read()?;
        let chunk_count = fixed.chunk_count;
        job::check_spec(&spec, &body, chunk_count)
            .map_err(|error| RequestError::Rule(error.to_string()))?;

        let job = fixed.job_uuid;
        if job.is_nil() {
            return Err(RequestError::Rule("the uuid of the job is zero".into()));
        }
        Ok(Self {
            job,
            chunk_count,
            body,
            spec,
            additions,
            frame,
        })
    }

    /// Hash of everything that describes the job. It excludes the sender and the request number, so
    /// a repeated request has the same hash.
    pub fn hash(frame: &[u8]) -> Hash {
        let mut hasher = content::Hasher::default();
        if let Ok(ToMaster::SubmitJob(fixed, body)) = ToMaster::decode(frame) {
            hasher.update(&fixed.job_uuid.0);
            for number in [fixed.program_length, fixed.num_input_files] {
                hasher.update(&number.to_le_bytes());
            }
            hasher.update(&fixed.chunk_count.to_le_bytes());
            hasher.update(body);
        }
        hasher.finish()
    }
}

impl LogRequest<'_> {
    /// The files that the request makes inputs of a job.
    pub fn inputs(&self) -> BTreeSet<FileId> {
        let mut inputs = BTreeSet::new();
        for submit in self.submits().iter() {
            inputs.extend(submit.body.inputs);
        }
        if let Self::ExtendWorkspace(_, upload) = self {
            inputs.extend(upload.layer);
        }
        inputs
    }

    /// The jobs that the request submits, in order.
    pub fn submits(&self) -> Cow<'_, [Submit<'_>]> {
        if let Self::Submit(submit) | Self::RunTask(_, submit) = self {
            Cow::Borrowed(std::slice::from_ref(submit))
        } else if let Self::SubmitGraph(graph) = self {
            Cow::Owned(graph.submits())
        } else {
            Cow::Borrowed(&[])
        }
    }
}

impl<'a> SubmittedGraph<'a> {
    fn parse(graph: JobId, body: &[u8], frame: &'a [u8]) -> Result<Self, RequestError> {
        let body = GraphBody::decode(body)?;
        if graph.is_nil() {
            return Err(RequestError::Rule("the uuid of the graph is zero".into()));
        }
        if body.name.len() > wire::limit::NAME_SIZE_MAX {
            return Err(RequestError::Rule(
                "the name of the graph is too long".into(),
            ));
        }

        for (position, frame) in (1..).zip(&body.jobs) {
            submit_of(frame).map_err(|error| {
                RequestError::Rule(format!("job {position} of the graph: {error}"))
            })?;
        }
        Ok(Self { graph, body, frame })
    }

    /// The jobs, in order.
    pub fn submits(&self) -> Vec<Submit<'_>> {
        self.body
            .jobs
            .iter()
            .map(|frame| submit_of(frame).expect("it was decoded before"))
            .collect()
    }

    /// Hash of everything that describes the jobs.
    pub fn hash(&self) -> Hash {
        let mut hasher = content::Hasher::default();
        for frame in &self.body.jobs {
            hasher.update(&Submit::hash(frame).0);
        }
        hasher.update(&self.body.name);
        hasher.finish()
    }
}

/// Decodes a `submit_job` that is a part of another request.
pub(in crate::core) fn submit_of(frame: &[u8]) -> Result<Submit<'_>, RequestError> {
    let ToMaster::SubmitJob(fixed, body) = decode_known(frame)? else {
        return Err(DecodeError::Body {
            what: "a job is not a submit_job",
        }
        .into());
    };
    Submit::parse(&fixed, body, frame)
}

impl ResultBatch {
    /// False if the batch contains the saved output of programs that are still running.
    pub fn has_ended(&self) -> bool {
        self.state != StatusState::WritingBack
    }

    /// False if the batch only contains the output of canceled or still running programs.
    pub fn changes_chunks(&self) -> bool {
        matches!(self.state, StatusState::Succeeded | StatusState::Failed)
    }

    fn parse(fixed: &WorkerStatus, body: &[u8]) -> Result<Self, RequestError> {
        let is_result = |state: &StatusState| {
            use StatusState::{Canceled, Failed, Succeeded, WritingBack};
            matches!(state, Succeeded | Failed | Canceled | WritingBack)
        };
        let state = StatusState::from_number(fixed.state).filter(is_result);
        let state = state
            .ok_or_else(|| RequestError::Rule(format!("state {} is not a result", fixed.state)))?;

        if fixed.num_runs as usize > wire::limit::RESULT_RUNS_MAX {
            let runs = fixed.num_runs;
            let max = wire::limit::RESULT_RUNS_MAX;
            return Err(RequestError::Rule(format!(
                "{runs} runs in a batch, the limit is {max}"
            )));
        }

        let ResultBody { seals, files, runs } = decode_batch(fixed, body)?;
        let mut results = runs.iter().flat_map(|run| &run.results);
        if state == StatusState::Succeeded && results.any(|it| it.result.checkpoint().is_some()) {
            return Err(RequestError::Rule(
                "a success cannot be a checkpoint".into(),
            ));
        }

        let seals = seals.to_vec();
        let (references, files): (Vec<StoredFile>, _) =
            files.into_iter().partition(StoredFile::is_reference);
        let references = references.iter().map(|file| file.file).collect();
        files.iter().try_for_each(check_name)?;

        let WorkerStatus {
            job_uuid: job,
            boot,
            batch,
            epoch,
            attempt,
            ..
        } = *fixed;
        Ok(Self {
            job,
            state,
            worker: fixed.header.sender(),
            boot,
            batch,
            epoch,
            attempt,
            seals,
            files,
            references,
            runs,
        })
    }
}

/// Decodes a list of uuids that fills a body.
fn files_of(body: &[u8]) -> Result<&[FileId], DecodeError> {
    if !body.len().is_multiple_of(size_of::<FileId>()) {
        return Err(DecodeError::Body {
            what: "a list of files is incomplete",
        });
    }
    Reader::new(body).slice(body.len() / size_of::<FileId>())
}

/// Decodes a stored file, whose uuid must match its hash.
fn decode_file(from: &mut Reader<'_>) -> Result<StoredFile, RequestError> {
    let file = StoredFile::decode(from)?;
    check_name(&file)?;
    Ok(file)
}

pub(super) fn check_name(file: &StoredFile) -> Result<(), RequestError> {
    if file.file.names(file.hash) {
        return Ok(());
    }
    Err(RequestError::Rule(format!(
        "the uuid {} does not match the hash {}",
        file.file, file.hash
    )))
}

fn record_of_hello(fixed: &NodeHello, body: &[u8]) -> Result<NodeRecord, RequestError> {
    let Some(role) = Role::from_number(fixed.role) else {
        return Err(RequestError::Rule(format!("unknown role {}", fixed.role)));
    };
    if fixed.subject.is_nil() {
        return Err(RequestError::Rule("the uuid of the node is zero".into()));
    }
    let Some(sandbox) = SandboxLevel::from_number(fixed.sandbox) else {
        return Err(RequestError::Rule(format!(
            "unknown sandbox level {}",
            fixed.sandbox
        )));
    };

    let NodeNames {
        name,
        endpoint,
        bulk_endpoint,
        failure_domain,
        offer,
        version,
        next_build,
        program_trouble,
        server_keys,
    } = Record::from_record(body)?;
    let keys_max = match role {
        Role::Master => SERVER_KEYS_MAX,
        Role::LoadBalancer | Role::Storage | Role::Worker | Role::Gateway | Role::Client => 0,
    };
    if server_keys.len() > keys_max {
        return Err(RequestError::Rule(format!(
            "a {role} can name at most {keys_max} keys of its server"
        )));
    }
    offer
        .check()
        .map_err(|error| RequestError::Rule(error.to_string()))?;
    for text in [
        &name,
        &endpoint,
        &bulk_endpoint,
        &failure_domain,
        &offer.host,
        &version,
    ]
    .into_iter()
    .chain(&program_trouble)
    {
        check_length("a name, endpoint or failure domain", text.as_bytes())?;
    }

    Ok(NodeRecord {
        boot: fixed.boot,
        pid: fixed.pid,
        cpus_milli: fixed.cpus_milli,
        memory: fixed.memory,
        sandbox,
        account: fixed.serves_one_account.then_some(AccountId::First),
        placement: Placement {
            weight: fixed.weight,
            failure_domain,
        },
        public_key: fixed.public_key,
        name,
        endpoint,
        bulk_endpoint,
        offer,
        version,
        next_build,
        program_trouble,
        server_keys,
        ..NodeRecord::new(fixed.subject, role)
    })
}

fn check_length(what: &str, text: &[u8]) -> Result<(), RequestError> {
    let size = text.len();
    let max = wire::limit::NAME_SIZE_MAX;
    if size > max {
        return Err(RequestError::Rule(format!(
            "{what} of {size} bytes exceeds the limit of {max}"
        )));
    }
    Ok(())
}

/// Encodes the `node_hello` by which a master registers.
pub(in crate::core) fn hello_frame(record: &NodeRecord) -> Vec<u8> {
    let fixed = NodeHello {
        boot: record.boot,
        role: record.role as u8,
        public_key: record.public_key,
        pid: record.pid,
        subject: record.node,
        ..NodeHello::DEFAULT
    };

    let names = NodeNames {
        name: record.name.clone(),
        endpoint: record.endpoint.clone(),
        bulk_endpoint: record.bulk_endpoint.clone(),
        version: record.version.clone(),
        next_build: record.next_build.clone(),
        program_trouble: record.program_trouble.clone(),
        server_keys: record.server_keys.clone(),
        ..NodeNames::default()
    };
    fixed.frame(record.node, &names.to_record())
}
