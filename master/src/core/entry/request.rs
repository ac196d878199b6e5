//! The requests that log entries contain.

use std::collections::BTreeSet;

use wire::graph::GraphBody;
use wire::job::{JobBody, JobControl, JobSpec};
use wire::record::{AdmittedKey, ChunkItem, NodeRecord, Seal, StoredFile};
use wire::run::Run;
use wire::{
    BootNonce, ChunkRange, ClientKey, DecodeError, DropFiles, FileId, JobId, Lost, NodeId, PinFile, Role, Scope,
    StatusState, WallTime,
};

/// A request in a log entry.
#[derive(Clone, PartialEq, Debug)]
pub enum LogRequest<'a> {
    Submit(Box<Submit<'a>>),
    SubmitGraph(Box<SubmittedGraph<'a>>),
    Cancel(Cancel),
    RecordFile(RecordedFile<'a>),
    Results(ResultBatch),
    Register(NodeRecord),
    /// A load balancer's report that a boot of a worker is lost, and the chunks that it held.
    Lost(Lost, &'a [ChunkItem]),
    GrantEpoch(EpochGrant),
    ArchiveSegment(ArchivedSegment),
    ArchiveShard(ArchivedShard),
    ArchiveDefinition(ArchivedDefinition),
    ChangeMaster(MasterChange),
    /// Copies that a storage node wants to delete, or has lost.
    DropFiles(DropFiles, &'a [FileId]),
    /// A file to keep, and its new name.
    Pin(PinFile, &'a [u8]),
    Forget(JobId),
    Expire(Expiry),
    /// Runs that go on although their worker was declared lost; one chunk in each item.
    Survived(&'a [ChunkItem]),
    ChangeNode(NodeChange),
    ChangeAccess(AccessChange),
    Share(JobShare),
    ChangeJob(JobChange),
    /// Imports the keys of the first nodes and operators.
    ImportKeys(&'a [AdmittedKey]),
    /// A signed command for the ledger.
    Command(&'a [u8]),
    /// A signed command that starts a task, and the job that runs it.
    RunTask(&'a [u8], Box<Submit<'a>>),
    FoundLedger(Box<ledger::Genesis>),
    /// Adds a block to the ledger.
    TickLedger {
        /// The workers of the market that are up.
        alive: Vec<ledger::Name>,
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
    pub spec: JobSpec,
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
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cancel {
    pub job: JobId,
    pub range: ChunkRange,
    /// The chunks that were running according to the leader, sorted and without repetitions.
    pub running: Vec<RunningRange>,
}

/// Chunks of a job that run on a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunningRange {
    pub range: ChunkRange,
    pub attempt: u32,
    pub worker: NodeId,
    /// Zero if unknown.
    pub started_at: WallTime,
}

/// Results of one job with the same attempt and state.
#[derive(Clone, PartialEq, Debug)]
pub struct ResultBatch {
    pub job: JobId,
    /// `Succeeded`, `Failed` or `Canceled`, or `WritingBack` for the saved output of programs that still run.
    pub state: StatusState,
    pub worker: NodeId,
    pub boot: BootNonce,
    pub batch: u64,
    /// Epoch of the load balancer that assigned the chunks.
    pub epoch: u64,
    pub attempt: u32,
    /// Proof that the chunks were assigned to the worker. Only the leader checks them.
    pub seals: Vec<Seal>,
    pub files: Vec<StoredFile>,
    pub runs: Vec<Run>,
}

/// Starts a new epoch, in which this boot of a load balancer is the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochGrant {
    pub load_balancer: NodeId,
    pub boot: BootNonce,
    pub epoch: u64,
}

/// A segment of a job that has been written to a file on storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchivedSegment {
    pub job: JobId,
    pub range: ChunkRange,
    pub file: StoredFile,
}

/// An ended job's `submit_job` message that has been written to a file on storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchivedDefinition {
    pub job: JobId,
    pub file: StoredFile,
}

/// A stored shard of the ledger's table of recorded work, with all rows that were in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchivedShard {
    pub shard: u16,
    pub file: StoredFile,
}

/// A change of the group of masters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MasterChange {
    pub node: NodeId,
    pub step: MasterStep,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MasterStep {
    /// Adds a learner. The record is used until the master registers itself.
    Add(Box<NodeRecord>),
    /// Promotes a learner that has caught up to a voter.
    Promote,
    Remove,
}

/// A change of a node that is not a master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeChange {
    pub node: NodeId,
    pub step: NodeStep,
}

/// An invitation to create.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewInvitation {
    /// The account to join; 0 = the operators, which also covers nodes that serve all accounts.
    pub account: u64,
    pub key: ClientKey,
    pub role: Role,
    pub uses: u32,
    pub seconds: u64,
}

/// An access token to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewToken {
    /// 0 = the operators.
    pub account: u64,
    pub key: ClientKey,
    pub scope: Scope,
    /// 0 = it never expires.
    pub seconds: u64,
    pub note: String,
}

/// A change of who may use the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AccessChange {
    /// Creates an invitation, and the account if there is none.
    Invite(NewInvitation),
    /// Registers a key of the invited person or node.
    Join {
        key: ClientKey,
        node: NodeId,
    },
    /// Removes an account and cancels its jobs. Its files go to `heir`; if that is 0, only operators can use them.
    Remove {
        account: u64,
        heir: u64,
    },
    Revoke {
        key: ClientKey,
        /// Also revokes the keys that joined through it, except those of masters.
        with_joined: bool,
    },
    AddToken(NewToken),
    /// Sets the Unix user that runs the programs of an account. An empty name removes it.
    SetUnixUser {
        account: u64,
        id: u32,
        name: String,
    },
}

/// Grants or withdraws an account's read access to the command, logs and files of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobShare {
    pub job: JobId,
    /// 0 = all accounts.
    pub account: u64,
    pub is_shared: bool,
}

/// A change of how the chunks of a job are started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobChange {
    pub job: JobId,
    pub step: JobStep,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobStep {
    Hold,
    Release,
    SetPriority(i32),
    /// 0 = no limit.
    SetRunningMax(u32),
    /// Zero = now.
    BeginAt(WallTime),
    /// In milliseconds; 0 = no limit.
    SetTimeLimit(u64),
    /// In bytes.
    SetMemory(u64),
}

impl JobStep {
    pub fn apply(self, control: &mut JobControl) {
        match self {
            Self::Hold => control.is_held = true,
            Self::Release => control.is_held = false,
            Self::SetPriority(priority) => control.priority = priority,
            Self::SetRunningMax(running_max) => control.running_max = running_max,
            Self::BeginAt(at) => control.begin_at = at,
            Self::SetTimeLimit(limit_ms) => control.time_limit_ms = limit_ms,
            Self::SetMemory(memory) => control.memory = memory,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeStep {
    /// The node gets no new work or files.
    Drain,
    /// The node gets work and files again.
    Undrain,
    /// Removes the node. Refused if it has the only copy of a file, unless `are_lost` accepts the loss of such files.
    Forget { are_lost: bool },
    /// A worker has shut down and holds no chunks. It may come back.
    Leave,
}

/// A file that was uploaded or copied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordedFile<'a> {
    pub file: StoredFile,
    /// The files that it contains, if it is a tree.
    pub parts: &'a [FileId],
    /// The sender of the request.
    pub by: NodeId,
}

/// Deletes old jobs, their remains (outputs of failed and canceled attempts), and unused files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiry {
    /// Deletes jobs that ended before this time.
    pub jobs_before: WallTime,
    /// Deletes the remains of jobs that ended before this time.
    pub remains_before: WallTime,
    /// Deletes files that have been unused since before this time.
    pub files_before: WallTime,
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
