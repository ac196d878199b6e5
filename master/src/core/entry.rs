//! Encoding and decoding of the requests in log entries.
//!
//! Most requests are messages from other nodes, stored as they were received. The leader decodes a request before it
//! proposes it, and every master decodes it again to apply it, with the same code. Requests that only the leader makes
//! begin with a byte that is not a message type, so a peer cannot send them. A request with a field that this version
//! does not know is refused.

mod request;

use raft::eraftpb::{Entry, EntryType};
use wire::change::{
    AccessChange, JobStep, MasterStep, NamedUser, NewInvitation, NewMaster, PinStep,
};
use wire::graph::GraphBody;
use wire::job::JobBody;
use wire::quota::QuotaChange;
use wire::record::{
    AdmittedKey, ChunkItem, NodeRecord, Placement, StoredFile, records, records_bytes, records_of,
};
use wire::run::{ResultBody, decode_batch};
use wire::{
    AccountId, BuildName, ChangeMaster, ChunkRange, ClientKey, DecodeError, FileId, FixedPart,
    Hash, JobId, NodeHello, NodeId, NodeNames, Reader, Record, Role, SandboxLevel, StatusState,
    SubmitJob, ToMaster, WorkerStatus, Writer, choice_record, log,
};

pub use request::*;

/// The first byte of a `LeaderRequest`.
const OF_LEADER: u8 = 200;
/// The first byte of an account's request. Its key (32 bytes) and the request follow.
const FROM_ACCOUNT: u8 = 201;

/// A request that only the leader makes.
#[derive(Clone, Debug, bilrost::Oneof)]
enum LeaderRequest<'a> {
    #[bilrost(1)]
    GrantEpoch(EpochGrant),
    /// A `cancel_job`, with the chunks that were running.
    #[bilrost(2)]
    Cancel(Cancel),
    #[bilrost(3)]
    ArchiveSegment(ArchivedSegment),
    #[bilrost(4)]
    ArchiveShard(ArchivedShard),
    #[bilrost(5)]
    ArchiveDefinition(ArchivedDefinition),
    #[bilrost(6)]
    Expire(Expiry),
    /// An encoded `ledger::Genesis`.
    #[bilrost(tag(7), encoding(plainbytes))]
    FoundLedger(&'a [u8]),
    /// The offered and leased nodes that are up, and the jobs of running reserved containers.
    #[bilrost(tag(8), message)]
    TickLedger {
        alive: Vec<NodeId>,
        running: Vec<JobId>,
    },
    /// A signed command, and the `submit_job` message of its job.
    #[bilrost(tag(9), message)]
    RunTask {
        #[bilrost(encoding(plainbytes))]
        command: &'a [u8],
        #[bilrost(encoding(plainbytes))]
        submit: &'a [u8],
    },
    /// Packed `AdmittedKey`s.
    #[bilrost(tag(10), encoding(plainbytes))]
    ImportKeys(&'a [u8]),
    /// Packed `ChunkItem`s.
    #[bilrost(tag(11), encoding(plainbytes))]
    Survived(&'a [u8]),
    #[bilrost(12)]
    StoreSecret(EncryptedSecret),
    #[bilrost(13)]
    ShareKey(KeyShares),
    #[bilrost(14)]
    Meter(MeterReport),
    #[bilrost(15)]
    ArchiveJournal(StoredFile),
}

choice_record!(LeaderRequest<'a>, 1 - 15);

impl LeaderRequest<'_> {
    fn frame(&self) -> Vec<u8> {
        [&[OF_LEADER][..], &self.to_record()].concat()
    }
}

/// Maximum number of running ranges in a `Cancel`. Further chunks are recorded as if they had been waiting.
pub const CANCEL_RUNNING_MAX: usize = 1024;

/// Reports an entry that this build must neither apply nor skip.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    #[error("log entry {index} belongs to build {build}, and this is build {own}")]
    OtherBuild {
        index: u64,
        build: BuildName,
        own: BuildName,
    },
    #[error("log entry {index} is unreadable")]
    Unreadable { index: u64 },
}

/// Returns the bytes of an entry for `State::apply`. The empty entries of Raft belong to every build.
pub fn payload<'a>(entry: &'a Entry, own: &BuildName) -> Result<&'a [u8], EntryError> {
    // A membership change has them in `context`, because its `data` is protobuf from raft-rs, which is never parsed.
    let data = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => return Ok(&[]),
        EntryType::EntryNormal => &entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
    };

    let index = entry.index;
    match log::split_build(data) {
        Some((build, _)) if build != *own => Err(EntryError::OtherBuild {
            index,
            build,
            own: own.clone(),
        }),
        Some((_, record)) if log::decode_entry(record).is_ok() => Ok(record),
        Some(_) | None => Err(EntryError::Unreadable { index }),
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
    LeaderRequest::FoundLedger(&genesis.encode()).frame()
}

/// Encodes a request to import the keys of the first nodes and operators.
pub fn import_frame(seeds: &[AdmittedKey]) -> Vec<u8> {
    let mut to = Writer::new();
    to.plain(seeds);
    LeaderRequest::ImportKeys(&to.bytes).frame()
}

/// Encodes a request to forgive the crashes that these runs have survived.
pub fn survived_frame(items: &[ChunkItem]) -> Vec<u8> {
    LeaderRequest::Survived(records_bytes(items)).frame()
}

/// Encodes a request to add a block to the ledger.
pub fn tick_frame(alive: &[NodeId], running: &[JobId]) -> Vec<u8> {
    LeaderRequest::TickLedger {
        alive: alive.to_vec(),
        running: running.to_vec(),
    }
    .frame()
}

/// Encodes a request to move the next part of the ledger's journal to a stored file.
pub fn journal_frame(file: StoredFile) -> Vec<u8> {
    LeaderRequest::ArchiveJournal(file).frame()
}

/// Encodes a request to start a task.
pub(super) fn run_task_frame(command: &[u8], submit: &[u8]) -> Vec<u8> {
    LeaderRequest::RunTask { command, submit }.frame()
}

impl EpochGrant {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::GrantEpoch(*self).frame()
    }
}

impl MeterReport {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Meter(self.clone()).frame()
    }
}

impl Expiry {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Expire(*self).frame()
    }
}

impl EncryptedSecret {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::StoreSecret(self.clone()).frame()
    }
}

impl KeyShares {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ShareKey(self.clone()).frame()
    }
}

impl ArchivedSegment {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ArchiveSegment(self.clone()).frame()
    }
}

impl ArchivedShard {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ArchiveShard(self.clone()).frame()
    }
}

impl ArchivedDefinition {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ArchiveDefinition(self.clone()).frame()
    }
}

impl<'a> LogRequest<'a> {
    /// Decodes a request of an entry.
    pub fn decode(frame: &'a [u8]) -> Result<Self, RequestError> {
        let Some((&OF_LEADER, record)) = frame.split_first() else {
            return Self::decode_message(frame);
        };
        Ok(match LeaderRequest::from_record(record)? {
            LeaderRequest::GrantEpoch(grant) => Self::GrantEpoch(grant),
            LeaderRequest::Cancel(cancel) => {
                cancel.check()?;
                Self::Cancel(cancel)
            }
            LeaderRequest::ArchiveSegment(archived) => {
                check_name(&archived.file)?;
                Self::ArchiveSegment(archived)
            }
            LeaderRequest::ArchiveShard(archived) => {
                check_name(&archived.file)?;
                Self::ArchiveShard(archived)
            }
            LeaderRequest::ArchiveDefinition(archived) => {
                check_name(&archived.file)?;
                Self::ArchiveDefinition(archived)
            }
            LeaderRequest::ArchiveJournal(file) => {
                check_name(&file)?;
                Self::ArchiveJournal(file)
            }
            LeaderRequest::Expire(expiry) => Self::Expire(expiry),
            LeaderRequest::FoundLedger(bytes) => {
                let genesis = ledger::Genesis::decode(bytes).ok_or(DecodeError::Body {
                    what: "invalid genesis",
                })?;
                Self::FoundLedger(Box::new(genesis))
            }
            LeaderRequest::TickLedger { alive, running } => Self::TickLedger {
                alive,
                running: running.into_iter().collect(),
            },
            LeaderRequest::RunTask { command, submit } => {
                Self::RunTask(command, Box::new(submit_of(submit)?))
            }
            LeaderRequest::ImportKeys(bytes) => {
                let mut from = Reader::new(bytes);
                let keys = from.slice(bytes.len() / size_of::<AdmittedKey>())?;
                from.end()?;
                Self::ImportKeys(keys)
            }
            LeaderRequest::Survived(bytes) => Self::Survived(records(bytes)?),
            LeaderRequest::StoreSecret(secret) => Self::StoreSecret(Box::new(secret)),
            LeaderRequest::ShareKey(shares) => Self::ShareKey(shares),
            LeaderRequest::Meter(report) => Self::Meter(report),
        })
    }

    fn decode_message(frame: &'a [u8]) -> Result<Self, RequestError> {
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
                check_access_change(&change).map_err(RequestError::Rule)?;
                Ok(Self::ChangeAccess(change))
            }
            ToMaster::ShareJob(fixed, body) => Ok(Self::Share(JobShare {
                job: fixed.job_uuid,
                sharing: Record::from_record(body)?,
            })),
            ToMaster::ChangeJob(fixed, body) => {
                JobChange::parse(fixed.job_uuid, body).map(Self::ChangeJob)
            }
            ToMaster::AdoptResults(fixed, body) => {
                Adoption::parse(fixed.job_uuid, body).map(Self::Adopt)
            }
            ToMaster::WorkerStatus(fixed, body) => {
                ResultBatch::parse(&fixed, body).map(Self::Results)
            }
            ToMaster::NodeHello(fixed, body) => {
                Ok(Self::Register(Box::new(record_of_hello(&fixed, body)?)))
            }
            ToMaster::Lost(fixed, body) => {
                Ok(Self::Lost(fixed, records_of(body, fixed.num_items)?))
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
            | ToMaster::Query(..)
            | ToMaster::Watch(..)
            | ToMaster::ReadOutput(..)
            | ToMaster::RequeueChunk(..)
            | ToMaster::ChunkRequeued(..)
            | ToMaster::SignalChunk(..)
            | ToMaster::ChunkSignaled(..)
            | ToMaster::SessionRequest(..)
            | ToMaster::SessionReply(..)
            | ToMaster::ExplainJob(..)
            | ToMaster::JobExplained(..)
            | ToMaster::OutputRead(..) => Err(RequestError::Rule(format!(
                "{} does not change the log",
                message.kind().name()
            ))),
        }
    }
}

/// Decodes a message whose fixed part uses no unknown fields. A newer sender leaves them zero until it needs them.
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

impl Cancel {
    /// Encodes the request with its running chunks, at most `CANCEL_RUNNING_MAX` ranges.
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Cancel(self.clone()).frame()
    }

    fn check(&self) -> Result<(), RequestError> {
        let count = self.running.len();
        if count > CANCEL_RUNNING_MAX {
            return Err(RequestError::Rule(format!(
                "{count} running ranges, the limit is {CANCEL_RUNNING_MAX}"
            )));
        }

        let mut end = 0;
        for RunningRange { range, .. } in &self.running {
            if range.count == 0 || u64::from(range.first) < end || !range.is_within(u32::MAX) {
                return Err(DecodeError::Body {
                    what: "running ranges overlap or are not sorted",
                }
                .into());
            }
            end = range.end();
        }
        Ok(())
    }
}

/// Maximum number of keys that one invitation can register.
const USES_MAX: u32 = 1_000_000_000;
/// Maximum size of an access token's note, in bytes.
const NOTE_SIZE_MAX: usize = 100;
/// Maximum size of the address of a gateway, in bytes.
const URL_SIZE_MAX: usize = 512;
/// Unix users with smaller ids belong to the system.
const USER_ID_MIN: u32 = 1_000;

/// Returns the rule that the change breaks, if any.
fn check_access_change(change: &AccessChange) -> Result<(), String> {
    let key = match change {
        AccessChange::Invite(invited) => {
            check_invitation(invited)?;
            invited.key
        }
        AccessChange::AddToken(token) => {
            if token.note.len() > NOTE_SIZE_MAX {
                return Err(format!(
                    "the note has {} bytes, the limit is {NOTE_SIZE_MAX}",
                    token.note.len()
                ));
            }
            token.key
        }
        AccessChange::AddGateway { url } => {
            let is_plain =
                url.len() <= URL_SIZE_MAX && url.bytes().all(|byte| byte.is_ascii_graphic());
            return if is_plain && url.starts_with("http") {
                Ok(())
            } else {
                Err("the address is not a URL".into())
            };
        }
        AccessChange::SetQuotas { changes } => {
            return changes.iter().try_for_each(QuotaChange::check);
        }
        AccessChange::SetAllocator(plan) => return plan.check(),
        AccessChange::SetSecret(secret) => return secret.check(),
        AccessChange::RemoveSecret { name } => return wire::secret::check_secret_name(name),
        AccessChange::RemoveAllocator { .. }
        | AccessChange::ResumeDeletion
        | AccessChange::NoteBackup => return Ok(()),
        AccessChange::Join { key, .. } | AccessChange::Revoke { key, .. } => *key,
        AccessChange::Remove { account, .. }
        | AccessChange::SetUnixUser { account, .. }
        | AccessChange::SetBudget {
            holder: account, ..
        }
        | AccessChange::ChangeProject { name: account, .. }
            if account.is_operators() =>
        {
            return Err("the name of the account is missing".into());
        }
        AccessChange::SetUnixUser {
            user: Some(user), ..
        } => return check_unix_user(user),
        AccessChange::Remove { .. }
        | AccessChange::SetUnixUser { user: None, .. }
        | AccessChange::SetBudget { .. }
        | AccessChange::ChangeProject { .. } => return Ok(()),
    };

    if key == ClientKey::default() {
        Err("the key is missing".into())
    } else {
        Ok(())
    }
}

fn check_invitation(invited: &NewInvitation) -> Result<(), String> {
    if let Some(name) = &invited.allocation {
        wire::resources::check_word("the name of an allocation", name)?;
        if invited.role != Role::Worker {
            return Err(format!(
                "an allocation runs a worker, not a {}",
                invited.role
            ));
        }
    }

    if !(1..=USES_MAX).contains(&invited.uses) {
        return Err(format!(
            "an invitation must allow 1 to {USES_MAX} uses, not {}",
            invited.uses
        ));
    }
    Ok(())
}

fn check_unix_user(NamedUser { id, name }: &NamedUser) -> Result<(), String> {
    if name.parse::<AccountId>().is_err() {
        return Err(format!(
            "'{}' is not the name of a Unix user",
            wire::bytes_text(name.as_bytes())
        ));
    }
    if *id < USER_ID_MIN {
        return Err(format!(
            "Unix user {name} has id {id}, but ids below {USER_ID_MIN} belong to the system"
        ));
    }
    Ok(())
}

impl MasterChange {
    /// Encodes the promotion of a learner, which only a leader proposes.
    pub(super) fn promotion(node: NodeId, leader: NodeId) -> Vec<u8> {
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
    fn parse(job: JobId, body: &[u8]) -> Result<Self, RequestError> {
        let earlier = wire::segment::Segment::decode(body)?;
        let (count, max) = (earlier.records.len(), wire::limit::RESULTS_MAX);
        if count > max {
            return Err(RequestError::Rule(format!(
                "{count} results to adopt, the limit is {max}"
            )));
        }
        Ok(Self { job, earlier })
    }
}

impl<'a> Submit<'a> {
    fn parse(fixed: &SubmitJob, body: &'a [u8], frame: &'a [u8]) -> Result<Self, RequestError> {
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files)?;
        let (spec, additions) = body.read()?;
        let chunk_count = fixed.chunk_count;
        spec.check(&body, chunk_count)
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

    /// Hash of everything that describes the job. It excludes the sender and the request number, so a repeated request
    /// has the same hash.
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
        self.body
            .jobs
            .iter()
            .for_each(|frame| hasher.update(&Submit::hash(frame).0));
        hasher.update(&self.body.name);
        hasher.finish()
    }
}

/// Decodes a `submit_job` that is a part of another request.
pub(super) fn submit_of(frame: &[u8]) -> Result<Submit<'_>, RequestError> {
    let ToMaster::SubmitJob(fixed, body) = decode_known(frame)? else {
        return Err(DecodeError::Body {
            what: "a job is not a submit_job",
        }
        .into());
    };
    Submit::parse(&fixed, body, frame)
}

impl ResultBatch {
    /// False if the batch has the saved output of programs that still run.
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
            let (runs, max) = (fixed.num_runs, wire::limit::RESULT_RUNS_MAX);
            return Err(RequestError::Rule(format!(
                "{runs} runs in a batch, the limit is {max}"
            )));
        }

        let ResultBody { seals, files, runs } = decode_batch(fixed, body)?;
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

fn check_name(file: &StoredFile) -> Result<(), RequestError> {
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
    } = Record::from_record(body)?;
    offer.check().map_err(RequestError::Rule)?;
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
        account: fixed.serves_one_account.then_some(AccountId::Operators),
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
        ..NodeRecord::new(fixed.subject, role)
    })
}

fn check_length(what: &str, text: &[u8]) -> Result<(), RequestError> {
    let (size, max) = (text.len(), wire::limit::NAME_SIZE_MAX);
    if size > max {
        return Err(RequestError::Rule(format!(
            "{what} of {size} bytes exceeds the limit of {max}"
        )));
    }
    Ok(())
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

    let names = NodeNames {
        name: record.name.clone(),
        endpoint: record.endpoint.clone(),
        bulk_endpoint: record.bulk_endpoint.clone(),
        version: record.version.clone(),
        next_build: record.next_build.clone(),
        program_trouble: record.program_trouble.clone(),
        ..NodeNames::default()
    };
    fixed.frame(record.node, &names.to_record())
}

#[cfg(test)]
mod tests {
    use wire::BootNonce;

    use super::*;

    #[test]
    fn an_epoch_grant_is_decoded_as_it_was_encoded() {
        let grant = EpochGrant {
            load_balancer: NodeId([3; 16]),
            boot: BootNonce(5),
            epoch: 7,
        };
        assert_eq!(
            LogRequest::decode(&grant.frame()),
            Ok(LogRequest::GrantEpoch(grant))
        );
        assert!(LogRequest::decode(&grant.frame()[..10]).is_err());
    }

    #[test]
    fn internal_numbers_are_not_message_types() {
        assert!(
            [OF_LEADER, FROM_ACCOUNT]
                .into_iter()
                .all(|number| wire::Kind::from_number(number).is_none())
        );
    }
}
