//! Encoding and decoding of the requests in log entries.
//!
//! Most requests are messages from other nodes, stored as they were received. The leader decodes a request before it
//! proposes it, and every master decodes it again to apply it, with the same code. Requests that only the leader makes
//! have numbers from `INTERNAL_KIND_MIN` on, which are not message types, so a peer cannot send them.

mod request;

use ledger::Name;
use raft::eraftpb::{Entry, EntryType};
use wire::graph::GraphBody;
use wire::job::{JobBody, JobSpec};
use wire::record::{
    AdmittedKey, ChunkItem, NodeRecord, OPERATORS_ONLY, Placement, StoredFile, records, records_bytes, records_of,
};
use wire::run::{ResultBody, decode_batch};
use wire::{
    ACCESS_INVITE, ACCESS_JOIN, ACCESS_REMOVE, ACCESS_REVOKE, ACCESS_REVOKE_JOINED, ACCESS_TOKEN, ACCESS_UNIX_USER,
    BootNonce, CancelJob, ChangeAccess, ChangeMaster, ChunkRange, ClientKey, DecodeError, FORGET_FILES, FileId,
    FixedPart, Hash, JOB_BEGIN, JOB_HOLD, JOB_MEMORY, JOB_PRIORITY, JOB_RELEASE, JOB_RUNNING_MAX, JOB_TIME_LIMIT,
    JobId, NODE_DRAIN, NODE_FORGET, NODE_LEAVE, NODE_UNDRAIN, NodeHello, NodeId, Reader, Role, SandboxLevel, Scope,
    ShareJob, StatusState, SubmitJob, ToMaster, WallTime, WorkerStatus, Writer, bytes_text,
};

pub use request::*;

/// The first request kind that occurs only in the log. The comments below give the content of each kind.
const INTERNAL_KIND_MIN: u8 = 200;
/// `EpochGrant`: load balancer (16 bytes), boot and epoch as varints.
const EPOCH_GRANT: u8 = INTERNAL_KIND_MIN;
/// `Cancel` with running chunks: see `stamped_cancel`.
const STAMPED_CANCEL: u8 = INTERNAL_KIND_MIN + 1;
/// `ArchivedSegment`: job (16 bytes), first chunk and count as varints, the stored file.
const ARCHIVED_SEGMENT: u8 = INTERNAL_KIND_MIN + 2;
/// `Expiry`: its times as varints.
const EXPIRE: u8 = INTERNAL_KIND_MIN + 3;
/// `ledger::Genesis`.
const FOUND_LEDGER: u8 = INTERNAL_KIND_MIN + 4;
/// `TickLedger`: the jobs of running reserved containers, and the names of the market's workers that are up.
const TICK_LEDGER: u8 = INTERNAL_KIND_MIN + 5;
/// `RunTask`: the signed command and the `submit_job` message, each with its length.
const RUN_TASK: u8 = INTERNAL_KIND_MIN + 6;
/// `ArchivedShard`: shard as varint, the stored file.
const ARCHIVED_SHARD: u8 = INTERNAL_KIND_MIN + 7;
/// The key of an account (32 bytes), then its request.
const FROM_ACCOUNT: u8 = INTERNAL_KIND_MIN + 8;
/// `ImportKeys`: the keys, encoded as in `node_welcome`.
const IMPORT_KEYS: u8 = INTERNAL_KIND_MIN + 9;
/// `ArchivedDefinition`: job (16 bytes), the stored file.
const ARCHIVED_DEFINITION: u8 = INTERNAL_KIND_MIN + 10;
/// `Survived`: chunk items.
const SURVIVED: u8 = INTERNAL_KIND_MIN + 11;
/// Maximum number of running ranges in a `Cancel`. Further chunks are recorded as if they had been waiting.
pub const CANCEL_RUNNING_MAX: usize = 1024;

/// Returns the encoded requests of an entry. A membership change keeps them in `context`, because its `data` is
/// protobuf from raft-rs, which this code never parses.
pub fn payload(entry: &Entry) -> &[u8] {
    match entry.entry_type {
        EntryType::EntryNormal => &entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
    }
}

/// Prefixes a request with the key of the account that sent it.
pub fn from_account(key: ClientKey, request: &[u8]) -> Vec<u8> {
    [&[FROM_ACCOUNT][..], &key.0, request].concat()
}

/// Reverses `from_account`: returns the sender's key, if there is one, and the request itself.
pub fn split_account(request: &[u8]) -> (Option<ClientKey>, &[u8]) {
    match request.split_first() {
        Some((&FROM_ACCOUNT, rest)) => match rest.split_first_chunk() {
            Some((key, request)) => (Some(ClientKey(*key)), request),
            None => (None, request),
        },
        _ => (None, request),
    }
}

/// Encodes a request to create the ledger.
pub fn founding_frame(genesis: &ledger::Genesis) -> Vec<u8> {
    [&[FOUND_LEDGER][..], &genesis.encode()].concat()
}

/// Encodes a request to import the keys of the first nodes and operators.
pub fn import_frame(seeds: &[AdmittedKey]) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(&[IMPORT_KEYS]).plain(seeds);
    to.bytes
}

/// Encodes a request to forgive the crashes that these runs have survived.
pub fn survived_frame(items: &[ChunkItem]) -> Vec<u8> {
    [&[SURVIVED], records_bytes(items)].concat()
}

/// Encodes a request to add a block to the ledger.
pub fn tick_frame(alive: &[Name], running: &[JobId]) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(&[TICK_LEDGER]).list(running).varint(alive.len() as u64);
    for name in alive {
        to.varint(name.0);
    }
    to.bytes
}

/// Encodes a request to start a task.
pub(super) fn run_task_frame(command: &[u8], submit: &[u8]) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(&[RUN_TASK]).string(command).string(submit);
    to.bytes
}

/// Adds the running chunks to a `cancel_job` message, at most `CANCEL_RUNNING_MAX` ranges.
pub fn stamped_cancel(frame: &[u8], running: &[RunningRange]) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(&[STAMPED_CANCEL]).string(frame).varint(running.len() as u64);
    for item in running {
        to.varint(item.range.first.into()).varint(item.range.count.into()).varint(item.attempt.into());
        to.plain(&item.worker).varint(item.started_at.0);
    }
    to.bytes
}

impl EpochGrant {
    pub fn frame(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(&[EPOCH_GRANT]).plain(&self.load_balancer).varint(self.boot.0).varint(self.epoch);
        to.bytes
    }
}

impl Expiry {
    pub fn frame(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(&[EXPIRE]).varint(self.jobs_before.0).varint(self.remains_before.0).varint(self.files_before.0);
        to.bytes
    }
}

impl ArchivedSegment {
    pub fn frame(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(&[ARCHIVED_SEGMENT]).plain(&self.job).varint(self.range.first.into()).varint(self.range.count.into());
        self.file.encode(&mut to);
        to.bytes
    }
}

impl ArchivedShard {
    pub fn frame(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(&[ARCHIVED_SHARD]).varint(self.shard.into());
        self.file.encode(&mut to);
        to.bytes
    }
}

impl ArchivedDefinition {
    pub fn frame(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(&[ARCHIVED_DEFINITION]).plain(&self.job);
        self.file.encode(&mut to);
        to.bytes
    }
}

impl<'a> LogRequest<'a> {
    /// Decodes a request of an entry.
    pub fn decode(frame: &'a [u8]) -> Result<Self, RequestError> {
        let Some((kind @ INTERNAL_KIND_MIN.., content)) = frame.split_first() else {
            return Self::decode_message(frame);
        };
        let mut from = Reader::new(content);
        let request = match *kind {
            EPOCH_GRANT => {
                let (load_balancer, boot, epoch) = (*from.plain()?, BootNonce(from.varint()?), from.varint()?);
                Self::GrantEpoch(EpochGrant { load_balancer, boot, epoch })
            }
            STAMPED_CANCEL => Self::Cancel(Cancel::decode_stamped(&mut from)?),
            ARCHIVED_SEGMENT => {
                let (job, range) = (*from.plain()?, ChunkRange::new(from.varint32()?, from.varint32()?));
                Self::ArchiveSegment(ArchivedSegment { job, range, file: decode_file(&mut from)? })
            }
            EXPIRE => {
                let mut time = || from.varint().map(WallTime);
                Self::Expire(Expiry { jobs_before: time()?, remains_before: time()?, files_before: time()? })
            }
            FOUND_LEDGER => {
                let genesis = ledger::Genesis::decode(content).ok_or(DecodeError::Body { what: "invalid genesis" })?;
                return Ok(Self::FoundLedger(Box::new(genesis)));
            }
            TICK_LEDGER => {
                let running = from.list()?.iter().copied().collect();
                let alive = (0..from.varint()?).map(|_| from.varint().map(Name)).collect::<Result<_, _>>()?;
                Self::TickLedger { alive, running }
            }
            IMPORT_KEYS => Self::ImportKeys(from.slice(content.len() / size_of::<AdmittedKey>())?),
            SURVIVED => return Ok(Self::Survived(records(content)?)),
            RUN_TASK => {
                let (command, submit) = (from.string()?, from.string()?);
                Self::RunTask(command, Box::new(submit_of(submit)?))
            }
            ARCHIVED_SHARD => {
                let out_of_range = |_| DecodeError::Body { what: "the number of a shard is too large" };
                let shard = u16::try_from(from.varint()?).map_err(out_of_range)?;
                Self::ArchiveShard(ArchivedShard { shard, file: decode_file(&mut from)? })
            }
            ARCHIVED_DEFINITION => {
                let job = *from.plain()?;
                Self::ArchiveDefinition(ArchivedDefinition { job, file: decode_file(&mut from)? })
            }
            _ => return Self::decode_message(frame),
        };
        from.end()?;
        Ok(request)
    }

    fn decode_message(frame: &'a [u8]) -> Result<Self, RequestError> {
        let message = ToMaster::decode(frame)?;
        match message {
            ToMaster::LedgerCommand(_, command) => Ok(Self::Command(command)),
            ToMaster::SubmitJob(fixed, body) => Ok(Self::Submit(Box::new(Submit::parse(&fixed, body, frame)?))),
            ToMaster::SubmitGraph(fixed, body) => {
                Ok(Self::SubmitGraph(Box::new(SubmittedGraph::parse(fixed.job_uuid, body, frame)?)))
            }
            ToMaster::CancelJob(fixed, _) => Ok(Self::Cancel(Cancel::parse(&fixed))),
            ToMaster::RecordFile(fixed, body) => {
                let mut from = Reader::new(body);
                let file = decode_file(&mut from)?;
                let parts = files_of(from.rest())?;
                Ok(Self::RecordFile(RecordedFile { file, parts, by: fixed.header.sender() }))
            }
            ToMaster::DropFiles(fixed, body) => {
                let files = files_of(body)?;
                if files.len() != fixed.num_files as usize {
                    return Err(DecodeError::Body { what: "the number of files does not match" }.into());
                }
                Ok(Self::DropFiles(fixed, files))
            }
            ToMaster::PinFile(_, name) if name.len() > wire::limit::NAME_SIZE_MAX => {
                let (size, max) = (name.len(), wire::limit::NAME_SIZE_MAX);
                Err(RequestError::Rule(format!("a file name of {size} bytes exceeds the limit of {max}")))
            }
            ToMaster::PinFile(fixed, name) => Ok(Self::Pin(fixed, name)),
            ToMaster::ForgetJob(fixed, _) => Ok(Self::Forget(fixed.job_uuid)),
            ToMaster::ChangeNode(fixed, _) => {
                let step = match fixed.change {
                    NODE_DRAIN => NodeStep::Drain,
                    NODE_UNDRAIN => NodeStep::Undrain,
                    NODE_FORGET => NodeStep::Forget { are_lost: fixed.flags & FORGET_FILES != 0 },
                    NODE_LEAVE => NodeStep::Leave,
                    other => return Err(RequestError::Rule(format!("unknown node change {other}"))),
                };
                Ok(Self::ChangeNode(NodeChange { node: fixed.subject, step }))
            }
            ToMaster::ChangeAccess(fixed, name) => AccessChange::parse(&fixed, name).map(Self::ChangeAccess),
            ToMaster::ShareJob(fixed, _) => {
                let ShareJob { job_uuid: job, account, is_shared, .. } = fixed;
                Ok(Self::Share(JobShare { job, account, is_shared: is_shared != 0 }))
            }
            ToMaster::ChangeJob(fixed, _) => {
                let beyond = || RequestError::Rule(format!("{} is out of range", fixed.value));
                let step = match fixed.change {
                    JOB_HOLD => JobStep::Hold,
                    JOB_RELEASE => JobStep::Release,
                    JOB_PRIORITY => JobStep::SetPriority(i32::try_from(fixed.value as i64).map_err(|_| beyond())?),
                    JOB_RUNNING_MAX => JobStep::SetRunningMax(u32::try_from(fixed.value).map_err(|_| beyond())?),
                    JOB_BEGIN => JobStep::BeginAt(WallTime(fixed.value)),
                    JOB_TIME_LIMIT => JobStep::SetTimeLimit(fixed.value),
                    JOB_MEMORY => JobStep::SetMemory(fixed.value),
                    other => return Err(RequestError::Rule(format!("unknown job change {other}"))),
                };
                Ok(Self::ChangeJob(JobChange { job: fixed.job_uuid, step }))
            }
            ToMaster::WorkerStatus(fixed, body) => ResultBatch::parse(&fixed, body).map(Self::Results),
            ToMaster::NodeHello(fixed, body) => Ok(Self::Register(record_of_hello(&fixed, body)?)),
            ToMaster::Lost(fixed, body) => Ok(Self::Lost(fixed, records_of(body, fixed.num_items)?)),
            ToMaster::ChangeMaster(fixed, body) => Ok(Self::ChangeMaster(MasterChange::parse(&fixed, body)?)),
            ToMaster::Error(..)
            | ToMaster::FileRequest(..)
            | ToMaster::LoadBalancerHeartbeat(..)
            | ToMaster::Query(..)
            | ToMaster::Watch(..)
            | ToMaster::ReadOutput(..)
            | ToMaster::OutputRead(..) => {
                Err(RequestError::Rule(format!("{} does not change the log", message.kind().name())))
            }
        }
    }
}

impl Cancel {
    fn decode_stamped(from: &mut Reader<'_>) -> Result<Self, RequestError> {
        let ToMaster::CancelJob(fixed, _) = ToMaster::decode(from.string()?)? else {
            return Err(RequestError::Rule("the message is not a cancel_job".into()));
        };
        let count = from.varint()?;
        if count > CANCEL_RUNNING_MAX as u64 {
            return Err(RequestError::Rule(format!("{count} running ranges, the limit is {CANCEL_RUNNING_MAX}")));
        }
        let mut running = Vec::new();
        let mut end = 0;
        for _ in 0..count {
            let range = ChunkRange::new(from.varint32()?, from.varint32()?);
            if range.count == 0 || u64::from(range.first) < end || !range.is_within(u32::MAX) {
                return Err(DecodeError::Body { what: "running ranges overlap or are not sorted" }.into());
            }
            end = range.end();
            let (attempt, worker, started_at) = (from.varint32()?, *from.plain()?, WallTime(from.varint()?));
            running.push(RunningRange { range, attempt, worker, started_at });
        }
        Ok(Self { running, ..Self::parse(&fixed) })
    }

    fn parse(fixed: &CancelJob) -> Self {
        let range = ChunkRange::new(fixed.first, fixed.count);
        Self { job: fixed.job_uuid, range, running: Vec::new() }
    }
}

/// Maximum number of keys that one invitation can register.
const USES_MAX: u32 = 10_000;
/// Maximum size of an access token's note, in bytes.
const NOTE_SIZE_MAX: usize = 100;
/// Unix users with smaller ids belong to the system.
const USER_ID_MIN: u32 = 1_000;

impl AccessChange {
    fn parse(fixed: &ChangeAccess, name: &[u8]) -> Result<Self, RequestError> {
        let rule = |detail: String| Err(RequestError::Rule(detail));
        let ChangeAccess { account, public_key: key, seconds, uses, subject: node, user_id: id, .. } = *fixed;
        let role = Role::from_number(fixed.role);
        let step = match fixed.change {
            ACCESS_INVITE => {
                let Some(role) = role.filter(|role| *role != Role::Gateway) else {
                    return rule(format!("cannot create an invitation with role {}", fixed.role));
                };
                if !(1..=USES_MAX).contains(&uses) {
                    return rule(format!("an invitation must allow 1 to {USES_MAX} uses, not {uses}"));
                }
                Self::Invite(NewInvitation { account, key, role, uses, seconds })
            }
            ACCESS_JOIN => Self::Join { key, node },
            ACCESS_REMOVE if name.is_empty() => Self::Remove { account, heir: 0 },
            ACCESS_REMOVE => match bytes_text(name).parse::<ledger::Name>() {
                Ok(heir) => Self::Remove { account, heir: heir.0 },
                Err(_) => return rule(format!("'{}' is not the name of an account", bytes_text(name))),
            },
            ACCESS_REVOKE => Self::Revoke { key, with_joined: false },
            ACCESS_REVOKE_JOINED => Self::Revoke { key, with_joined: true },
            ACCESS_TOKEN => {
                let Some(scope) = Scope::from_number(fixed.scope) else {
                    return rule(format!("unknown scope {} of an access token", fixed.scope));
                };
                if name.len() > NOTE_SIZE_MAX {
                    return rule(format!("the note has {} bytes, the limit is {NOTE_SIZE_MAX}", name.len()));
                }
                Self::AddToken(NewToken { account, key, scope, seconds, note: bytes_text(name) })
            }
            ACCESS_UNIX_USER => {
                let name = bytes_text(name);
                let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c);
                if name.len() > 32 || !name.chars().all(is_allowed) {
                    return rule(format!("'{name}' is not the name of a Unix user"));
                }
                if !name.is_empty() && id < USER_ID_MIN {
                    return rule(format!(
                        "Unix user {name} has id {id}, but ids below {USER_ID_MIN} belong to the system"
                    ));
                }
                Self::SetUnixUser { account, id, name }
            }
            other => return rule(format!("unknown access change {other}")),
        };
        let needs_account = matches!(step, Self::Remove { .. } | Self::SetUnixUser { .. });
        if needs_account && account == 0 {
            return rule("the name of the account is missing".into());
        }
        if !needs_account && key == ClientKey::default() {
            return rule("the key is missing".into());
        }
        Ok(step)
    }
}

const ADD: u8 = 1;
const PROMOTE: u8 = 2;
const REMOVE: u8 = 3;

impl MasterChange {
    /// Encodes the promotion of a learner, which only a leader proposes.
    pub(super) fn promotion(node: NodeId, leader: NodeId) -> Vec<u8> {
        ChangeMaster { subject: node, change: PROMOTE, ..ChangeMaster::DEFAULT }.frame(leader, b"")
    }

    fn parse(fixed: &ChangeMaster, body: &[u8]) -> Result<Self, RequestError> {
        let node = fixed.subject;
        if node.is_nil() {
            return Err(RequestError::Rule("the uuid of the master is zero".into()));
        }
        let mut from = Reader::new(body);
        let step = match fixed.change {
            ADD => {
                let [name, endpoint, raft_endpoint] = [text(&mut from)?, text(&mut from)?, text(&mut from)?];
                if !raft_endpoint.starts_with("tcp://") {
                    return Err(RequestError::Rule(format!(
                        "invalid address '{raft_endpoint}' for other masters to reach {name}: expected tcp://HOST:PORT"
                    )));
                }
                let record = node_record(node, Role::Master, fixed.public_key, [name, endpoint, raft_endpoint]);
                MasterStep::Add(Box::new(record))
            }
            PROMOTE => MasterStep::Promote,
            REMOVE => MasterStep::Remove,
            other => return Err(RequestError::Rule(format!("unknown master change {other}"))),
        };
        from.end()?;
        Ok(Self { node, step })
    }
}

impl<'a> Submit<'a> {
    fn parse(fixed: &SubmitJob, body: &'a [u8], frame: &'a [u8]) -> Result<Self, RequestError> {
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files)?;
        let spec = JobSpec::decode(body.spec)?;
        let chunk_count = fixed.chunk_count;
        spec.check(&body, chunk_count).map_err(|error| RequestError::Rule(error.to_string()))?;
        let job = fixed.job_uuid;
        if job.is_nil() {
            return Err(RequestError::Rule("the uuid of the job is zero".into()));
        }
        Ok(Self { job, chunk_count, body, spec, frame })
    }

    /// Hash of everything that describes the job. It excludes the sender and the request number, so a repeated request
    /// has the same hash.
    pub fn hash(frame: &[u8]) -> Hash {
        let mut hasher = content::Hasher::default();
        if let Ok(ToMaster::SubmitJob(fixed, body)) = ToMaster::decode(frame) {
            hasher.update(&fixed.job_uuid.0);
            for number in [fixed.program_length, fixed.num_input_files] {
                hasher.update(&number.to_le_bytes());
            }
            for number in [fixed.chunk_count, fixed.flags] {
                hasher.update(&number.to_le_bytes());
            }
            hasher.update(body);
        }
        hasher.finish()
    }
}

impl<'a> SubmittedGraph<'a> {
    fn parse(graph: JobId, body: &[u8], frame: &'a [u8]) -> Result<Self, RequestError> {
        let body = GraphBody::decode(body)?;
        if graph.is_nil() {
            return Err(RequestError::Rule("the uuid of the graph is zero".into()));
        }
        if body.name.len() > wire::limit::NAME_SIZE_MAX {
            return Err(RequestError::Rule("the name of the graph is too long".into()));
        }
        for (position, frame) in (1..).zip(&body.jobs) {
            submit_of(frame).map_err(|error| RequestError::Rule(format!("job {position} of the graph: {error}")))?;
        }
        Ok(Self { graph, body, frame })
    }

    /// The jobs, in order.
    pub fn submits(&self) -> Vec<Submit<'_>> {
        self.body.jobs.iter().map(|frame| submit_of(frame).expect("it was decoded before")).collect()
    }

    /// Hash of everything that describes the jobs.
    pub fn hash(&self) -> Hash {
        let mut hasher = content::Hasher::default();
        self.body.jobs.iter().for_each(|frame| hasher.update(&Submit::hash(frame).0));
        hasher.update(&self.body.name);
        hasher.finish()
    }
}

/// Decodes a `submit_job` that is a part of another request.
pub(super) fn submit_of(frame: &[u8]) -> Result<Submit<'_>, RequestError> {
    let ToMaster::SubmitJob(fixed, body) = ToMaster::decode(frame)? else {
        return Err(DecodeError::Body { what: "a job is not a submit_job" }.into());
    };
    Submit::parse(&fixed, body, frame)
}

impl ResultBatch {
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
        let state = state.ok_or_else(|| RequestError::Rule(format!("state {} is not a result", fixed.state)))?;
        if fixed.num_runs as usize > wire::limit::RESULT_RUNS_MAX {
            let (runs, max) = (fixed.num_runs, wire::limit::RESULT_RUNS_MAX);
            return Err(RequestError::Rule(format!("{runs} runs in a batch, the limit is {max}")));
        }
        let ResultBody { seals, files, runs } = decode_batch(fixed, body)?;
        let seals = seals.to_vec();
        files.iter().try_for_each(check_name)?;
        let WorkerStatus { job_uuid: job, boot, batch, epoch, attempt, .. } = *fixed;
        Ok(Self { job, state, worker: fixed.header.sender(), boot, batch, epoch, attempt, seals, files, runs })
    }
}

/// Decodes a list of uuids that fills a body.
fn files_of(body: &[u8]) -> Result<&[FileId], DecodeError> {
    if !body.len().is_multiple_of(size_of::<FileId>()) {
        return Err(DecodeError::Body { what: "a list of files is incomplete" });
    }
    Reader::new(body).slice(body.len() / size_of::<FileId>())
}

/// Decodes a stored file, whose uuid must match its hash.
fn decode_file(from: &mut Reader<'_>) -> Result<StoredFile, RequestError> {
    let file = StoredFile::decode(from)?;
    check_name(&file)?;
    Ok(file)
}

fn check_name(file: &StoredFile) -> Result<(), RequestError> {
    if file.file.names(file.hash) {
        return Ok(());
    }
    Err(RequestError::Rule(format!("the uuid {} does not match the hash {}", file.file, file.hash)))
}

/// Creates the record of a node. The three strings are its name, endpoint and bulk endpoint.
pub(super) fn node_record(
    node: NodeId,
    role: Role,
    public_key: ClientKey,
    [name, endpoint, bulk_endpoint]: [String; 3],
) -> NodeRecord {
    NodeRecord { public_key, name, endpoint, bulk_endpoint, ..NodeRecord::new(node, role) }
}

fn record_of_hello(fixed: &NodeHello, body: &[u8]) -> Result<NodeRecord, RequestError> {
    let Some(role) = Role::from_number(fixed.role) else {
        return Err(RequestError::Rule(format!("unknown role {}", fixed.role)));
    };
    if fixed.subject.is_nil() {
        return Err(RequestError::Rule("the uuid of the node is zero".into()));
    }
    let Some(sandbox) = SandboxLevel::from_number(fixed.sandbox) else {
        return Err(RequestError::Rule(format!("unknown sandbox level {}", fixed.sandbox)));
    };
    let from = &mut Reader::new(body);
    let names = [text(from)?, text(from)?, text(from)?];
    let failure_domain = if from.is_empty() { String::new() } else { text(from)? };
    Ok(NodeRecord {
        boot: fixed.boot,
        pid: fixed.pid,
        cpus_milli: fixed.cpus_milli,
        memory: fixed.memory,
        sandbox,
        account: if fixed.serves_one_account == 0 { 0 } else { OPERATORS_ONLY },
        placement: Placement { weight: fixed.weight, failure_domain },
        ..node_record(fixed.subject, role, fixed.public_key, names)
    })
}

/// Decodes a name, endpoint or failure domain.
fn text(from: &mut Reader<'_>) -> Result<String, RequestError> {
    let bytes = from.string()?;
    if bytes.len() > wire::limit::NAME_SIZE_MAX {
        let (size, max) = (bytes.len(), wire::limit::NAME_SIZE_MAX);
        return Err(RequestError::Rule(format!(
            "a name, endpoint or failure domain has {size} bytes, the limit is {max}"
        )));
    }
    String::from_utf8(bytes.to_vec())
        .map_err(|_| RequestError::Rule("a name, endpoint or failure domain is not UTF-8".into()))
}

/// Encodes the `node_hello` by which a master registers.
pub(super) fn hello_frame(record: &NodeRecord) -> Vec<u8> {
    let fixed = NodeHello {
        boot: record.boot,
        role: record.role as u8,
        public_key: record.public_key,
        pid: record.pid,
        subject: record.node,
        ..NodeHello::DEFAULT
    };
    let mut body = Writer::new();
    body.string(record.name.as_bytes()).string(record.endpoint.as_bytes()).string(record.bulk_endpoint.as_bytes());
    fixed.frame(record.node, &body.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_grant_is_decoded_as_it_was_encoded() {
        let grant = EpochGrant { load_balancer: NodeId([3; 16]), boot: BootNonce(5), epoch: 7 };
        assert_eq!(LogRequest::decode(&grant.frame()), Ok(LogRequest::GrantEpoch(grant)));
        assert!(LogRequest::decode(&grant.frame()[..10]).is_err());
    }

    #[test]
    fn internal_numbers_are_not_message_types() {
        assert!((INTERNAL_KIND_MIN..=u8::MAX).all(|number| wire::Kind::from_number(number).is_none()));
    }
}
