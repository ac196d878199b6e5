//! The requests that log entries contain.

use std::collections::{BTreeMap, BTreeSet};

use wire::change::{AccessChange, JobStep, MasterStep, NodeStep, PinStep, Sharing};
use wire::gang::MemberReport;
use wire::graph::GraphBody;
use wire::job::{JobAdditions, JobBody, JobSpec};
use wire::record::{AdmittedKey, ChunkItem, NodeRecord, Seal, StoredFile};
use wire::run::Run;
use wire::suspicion::Suspicion;
use wire::workspace::WorkspaceUpload;
use wire::{
    BootNonce, ChunkRange, ClientKey, DecodeError, DropFiles, FileId, Hash, JobId, Lost, NodeId,
    StatusState, WallTime,
};

/// A request in a log entry.
#[derive(Clone, PartialEq, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a request is decoded, applied and dropped at once"
)]
pub enum LogRequest<'a> {
    Submit(Box<Submit<'a>>),
    SubmitGraph(Box<SubmittedGraph<'a>>),
    Cancel(Cancel),
    RecordFile(RecordedFile<'a>),
    Results(ResultBatch),
    Register(Box<NodeRecord>),
    /// A load balancer's report that a boot of a worker is lost, and the chunks that it held.
    Lost(Lost, &'a [ChunkItem]),
    GrantEpoch(EpochGrant),
    ArchiveSegment(ArchivedSegment),
    ArchiveShard(ArchivedShard),
    ArchiveDefinition(ArchivedDefinition),
    /// A stored file with the next part of the ledger's journal.
    ArchiveJournal(StoredFile),
    ChangeMaster(MasterChange),
    /// Switches to the given build, to which all later entries belong.
    SwitchBuild(wire::BuildName),
    /// Replicas that a storage node wants to delete, or has lost.
    DropFiles(DropFiles, &'a [FileId]),
    Pin(FileId, PinStep),
    Forget(JobId),
    Expire(Expiry),
    /// Runs of this worker that continue, although the worker was declared lost or another worker
    /// has started the same chunks. Each item is one chunk.
    Survived(NodeId, &'a [ChunkItem]),
    Lease(LeaseList<'a>),
    Abandon(Abandon),
    ChangeNode(NodeChange),
    ChangeAccess(AccessChange),
    Share(JobShare),
    ChangeJob(JobChange),
    AddFileRequests(NewFileRequests),
    ExtendWorkspace(JobId, WorkspaceUpload),
    /// Times out the file requests that this job's chunks are waiting for.
    AbandonFileRequests(JobId),
    Adopt(Adoption),
    StoreSecret(Box<EncryptedSecret>),
    ShareKey(KeyShares),
    Meter(MeterReport),
    /// Imports the keys of the first nodes and operators.
    ImportKeys(&'a [AdmittedKey]),
    /// A signed command for the ledger.
    Command(&'a [u8]),
    /// A signed command that starts a task, and the job that runs it.
    RunTask(&'a [u8], Box<Submit<'a>>),
    FoundLedger(Box<ledger::Genesis>),
    /// Adds a block to the ledger.
    TickLedger {
        /// The nodes that the ledger watches and that are up.
        alive: Vec<NodeId>,
        /// The jobs of running reserved containers.
        running: BTreeSet<JobId>,
    },
}

/// A job to accept.
#[derive(Clone, PartialEq, Debug)]
pub struct Submit<'a> {
    pub job: JobId,
    pub chunk_count: u32,
    pub body: JobBody<'a>,
    /// The job's spec, with the overrides from `additions` applied.
    pub spec: JobSpec,
    pub additions: JobAdditions,
    /// The whole `submit_job` message.
    pub frame: &'a [u8],
}

/// Jobs to accept together.
#[derive(Clone, PartialEq, Debug)]
pub struct SubmittedGraph<'a> {
    pub graph: JobId,
    pub body: GraphBody,
    /// The whole `submit_graph` message.
    pub frame: &'a [u8],
}

/// Chunks to cancel.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Cancel {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub range: ChunkRange,
    /// The chunks that were running according to the leader, sorted and without repetitions.
    #[bilrost(3)]
    pub running: Vec<RunningRange>,
}

/// Chunks of a job that run on a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RunningRange {
    #[bilrost(1)]
    pub range: ChunkRange,
    #[bilrost(2)]
    pub attempt: u32,
    #[bilrost(3)]
    pub worker: NodeId,
    /// Start time of the runs; `None` if unknown.
    #[bilrost(4)]
    pub started_at: Option<WallTime>,
    /// How long the worker may be silent before the canceled run is abandoned. `None` = nothing
    /// waits for the run to end.
    #[bilrost(5)]
    pub wait_ms: Option<u64>,
}

/// The chunks that a boot of a worker wants to start or to keep. See `wire::LeaseRequest`.
#[derive(Clone, PartialEq, Debug)]
pub struct LeaseList<'a> {
    pub worker: NodeId,
    pub boot: BootNonce,
    /// The number of the request. It increases with each request of the boot.
    pub number: u64,
    pub items: &'a [ChunkItem],
    pub members: Vec<MemberReport>,
    /// How long the worker may be silent before the runs that this request starts are abandoned.
    /// The leader fills this in.
    pub wait_ms: u64,
}

/// Abandons the runs of a worker's boot whose timeout is at most `silence_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Abandon {
    #[bilrost(1)]
    pub worker: NodeId,
    #[bilrost(2)]
    pub boot: BootNonce,
    /// The length of the worker's silence in milliseconds; `u64::MAX` if a newer boot has
    /// registered.
    #[bilrost(3)]
    pub silence_ms: u64,
}

/// Results of one job with the same attempt and state.
#[derive(Clone, PartialEq, Debug)]
pub struct ResultBatch {
    pub job: JobId,
    /// `Succeeded`, `Failed` or `Canceled`, or `WritingBack` for the saved output of programs that
    /// still run.
    pub state: StatusState,
    pub worker: NodeId,
    pub boot: BootNonce,
    pub batch: u64,
    /// Epoch of the load balancer that assigned the chunks.
    pub epoch: u64,
    pub attempt: u32,
    /// Proof that the chunks were assigned to the worker. Only the leader checks the seals.
    pub seals: Vec<Seal>,
    pub files: Vec<StoredFile>,
    /// Files of earlier jobs, which hold the reused results. For a save, the files of the earlier
    /// checkpoints that it refers to.
    pub references: Vec<FileId>,
    pub runs: Vec<Run>,
}

/// Usage and other data that the leader has collected from heartbeats since its last report.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MeterReport {
    #[bilrost(1)]
    pub runs: Vec<RunProgress>,
    /// Workers of sellers that have become suspect for a buyer.
    #[bilrost(3)]
    pub suspicions: Vec<Suspicion>,
    /// The leader's half-life of recent use, if it differs from the value in the state.
    #[bilrost(4)]
    pub half_life_ms: Option<u64>,
    #[bilrost(5)]
    pub covers: Vec<JobCover>,
}

/// A new value of `AcceptedJob::covered`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JobCover {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub covered: Option<u32>,
    /// True if a budget stops the job's running chunks, so that the job has to be held.
    #[bilrost(3)]
    pub is_stopped: bool,
}

/// A run that has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RunProgress {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub chunk: u32,
    #[bilrost(3)]
    pub attempt: u32,
    #[bilrost(4)]
    pub worker: NodeId,
    /// Time since the start of the run, in microseconds.
    #[bilrost(5)]
    pub age_us: u64,
    /// CPU time since the start of the run, in microseconds.
    #[bilrost(6)]
    pub cpu_us: u64,
    /// The memory that the run currently uses, in bytes.
    #[bilrost(7)]
    pub memory: u64,
}

/// Starts a new epoch, in which this boot of a load balancer is the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct EpochGrant {
    #[bilrost(1)]
    pub load_balancer: NodeId,
    #[bilrost(2)]
    pub boot: BootNonce,
    #[bilrost(3)]
    pub epoch: u64,
}

/// A segment of a job that has been written to a file on storage.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ArchivedSegment {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub range: ChunkRange,
    #[bilrost(3)]
    pub file: StoredFile,
}

/// An ended job's `submit_job` message that has been written to a file on storage.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ArchivedDefinition {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub file: StoredFile,
}

/// A stored shard of the ledger's table of recorded work, with all rows that were in memory.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ArchivedShard {
    #[bilrost(1)]
    pub shard: u16,
    #[bilrost(2)]
    pub file: StoredFile,
}

/// A change of the group of masters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MasterChange {
    pub node: NodeId,
    pub step: MasterStep,
}

/// A change of a node that is not a master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeChange {
    pub node: NodeId,
    pub step: NodeStep,
}

/// Grants or withdraws an account's read access to the command, logs and files of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobShare {
    pub job: JobId,
    pub sharing: Sharing,
}

/// A change of how the chunks of a job are started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobChange {
    pub job: JobId,
    pub step: JobStep,
}

/// File requests: the paths in a job's workspace that a worker is waiting for.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NewFileRequests {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(tag(2), encoding(plainbytes))]
    pub paths: Vec<Vec<u8>>,
}

/// Results of an earlier job that become the results of the same chunks of `job`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adoption {
    pub job: JobId,
    /// Records of the earlier job. Only the records of finished chunks are adopted.
    pub earlier: content::segment::Segment,
    /// Number of the job that has computed the results.
    pub origin: Option<u64>,
}

/// A secret of the sender's account, as stored in the log.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct EncryptedSecret {
    #[bilrost(1)]
    pub name: String,
    #[bilrost(tag(2), encoding(plainbytes))]
    pub ciphertext: Vec<u8>,
    /// See `NewSecret::nodes`.
    #[bilrost(tag(3), encoding(packed))]
    pub nodes: Vec<NodeId>,
    /// The key with which the secret was encrypted.
    #[bilrost(4)]
    pub key: KeyShares,
}

/// The key that encrypts secrets, for the masters that do not have it yet.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct KeyShares {
    #[bilrost(1)]
    pub key_hash: Hash,
    #[bilrost(2)]
    pub shares: BTreeMap<NodeId, KeyShare>,
}

/// The key that encrypts secrets, itself encrypted by one master for another master or for itself.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct KeyShare {
    #[bilrost(1)]
    pub sender: ClientKey,
    #[bilrost(2)]
    pub receiver: ClientKey,
    #[bilrost(tag(3), encoding(plainbytes))]
    pub ciphertext: Vec<u8>,
}

/// A file that was uploaded or replicated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordedFile<'a> {
    pub file: StoredFile,
    /// The files that the file contains, if it is a tree.
    pub parts: &'a [FileId],
    /// The sender of the request.
    pub by: NodeId,
}

/// Deletes old jobs and unused files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Expiry {
    /// Deletes jobs that ended before this time.
    #[bilrost(1)]
    pub jobs_before: WallTime,
    /// Deletes files that have been unused since before this time.
    #[bilrost(3)]
    pub files_before: WallTime,
    /// Deletes the contents of results that were written to a store.
    #[bilrost(4)]
    pub drops_written: bool,
    /// Deletes unused files of this total size in bytes, whatever their age.
    #[bilrost(5)]
    pub free_bytes: u64,
    /// Spares the jobs with result files that their owners have never downloaded.
    #[bilrost(6)]
    pub awaits_downloads: bool,
}

/// Reports why a request is invalid. The text is sent to the client.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Malformed(#[from] DecodeError),
    /// The request can be decoded, but breaks a rule.
    #[error("{0}")]
    Rule(String),
    /// The sender may not make this request.
    #[error("{0}")]
    NotAllowed(String),
}
