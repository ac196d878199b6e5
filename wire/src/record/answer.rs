//! The records in answers to queries: nodes, jobs, chunks, files and the status.

use crate::encoding::{Encoding, encode_fields, export_encoding};
use crate::job::JobControl;
use crate::record::{AdmittedKey, Totals};
use crate::result::ChunkResult;
use crate::{
    ArraySpec, BootNonce, ChunkSet, ChunkState, ClientKey, DecodeError, DependencyKind, FileId, Hash, JobId, JobState,
    KeyKind, NodeId, NodeState, Reader, Role, SandboxLevel, Scope, WallTime, Writer,
};

export_encoding!(NodeRecord JobRecord FileRecord StatusRecord StateRecord AccountRecord EventRecord);

encode_fields! {
    NodeRecord: node, role, state, is_leader | is_primary | is_learner, sandbox, boot, public_key, pid, cpus_milli, memory, name,
        endpoint, bulk_endpoint, placement, account, health;
    Placement: weight, failure_domain;
    NodeHealth: silent_ms, entries_behind, chunks_running;
    JobRecord: job, number, state, counts, submitted_at, started_at, finished_at, name, command, array, files_lost, owner,
        control, blocked, waits_for, unmet, cpus_milli, memory, after, graph, num_jobs, payer, covered, copies;
    ChunkCounts: waiting, running, finished, failed, canceled, aborted, killed;
    FileRecord: file, hash, length, class, copies, stored_at, needed_by, pinned_until, name;
    StatusRecord: leader, primary, term, commit_index, epoch, primary_index, jobs_live, jobs_total, chunks_running,
        chunks_waiting, files, log_first_index, snapshot_index, files_short, files_lost, totals,
        clocks_wrong, full;
    StateRecord: state, chunks;
    AccountRecord: account, created_at, user_id, user_name, keys;
    KeyRecord: key, kind, role, scope, added_at, ends_at, uses_left, note, origins;
    EventRecord: at, account, text;
}

/// The masters' record of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    pub node: NodeId,
    pub role: Role,
    pub state: NodeState,
    pub boot: BootNonce,
    pub public_key: ClientKey,
    pub pid: u32,
    /// Thousandths of a cpu.
    pub cpus_milli: u32,
    /// Bytes.
    pub memory: u64,
    pub is_leader: bool,
    pub is_primary: bool,
    /// True for a master that does not vote yet.
    pub is_learner: bool,
    /// Workers: how programs are isolated from the machine.
    pub sandbox: SandboxLevel,
    pub name: String,
    /// Endpoint of the control socket.
    pub endpoint: String,
    /// Endpoint for file transfers. For a master, the endpoint that other masters connect to. Empty = none.
    pub bulk_endpoint: String,
    pub placement: Placement,
    /// Workers: the only account whose jobs the worker runs; 0 = it runs the jobs of all accounts; or
    /// [`OPERATORS_ONLY`].
    pub account: u64,
    pub health: NodeHealth,
}

/// `NodeRecord::account` of a worker that runs only the jobs of operators. No name is packed into this number.
pub const OPERATORS_ONLY: u64 = u64::MAX;

/// True if a worker with this `NodeRecord::account` runs the jobs of `owner`; 0 = the operators.
pub fn serves(account: u64, owner: u64) -> bool {
    account == 0 || account == owner || (account, owner) == (OPERATORS_ONLY, 0)
}

impl NodeRecord {
    /// True if this worker runs the jobs of `owner`; 0 = the operators.
    pub fn serves(&self, owner: u64) -> bool {
        serves(self.account, owner)
    }

    /// Creates the record of a node that is up. All other values are zero or empty.
    pub fn new(node: NodeId, role: Role) -> Self {
        Self {
            node,
            role,
            state: NodeState::Up,
            boot: BootNonce::NONE,
            public_key: ClientKey::default(),
            pid: 0,
            cpus_milli: 0,
            memory: 0,
            is_leader: false,
            is_primary: false,
            is_learner: false,
            sandbox: SandboxLevel::None,
            name: String::new(),
            endpoint: String::new(),
            bulk_endpoint: String::new(),
            placement: Placement::default(),
            account: 0,
            health: NodeHealth::default(),
        }
    }
}

/// The settings of a storage node that decide which files it gets. Other nodes have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    /// Share of the files that the node gets, relative to the weights of the others; 0 counts as 1.
    pub weight: u32,
    /// Name of a rack or room that can fail as a whole. Copies of a file go to different domains. Empty = none.
    pub failure_domain: String,
}

/// Current condition of a node, as the leader sees it. It is not replicated, so all fields are zero in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeHealth {
    /// Lower bound on the time since the last heartbeat, in milliseconds.
    pub silent_ms: u64,
    /// Masters and load balancers: log entries that the node has not received yet.
    pub entries_behind: u64,
    /// Workers: number of running chunks.
    pub chunks_running: u64,
}

impl NodeRecord {
    /// Reads the body of a `node_welcome`: nodes, then `num_keys` keys.
    pub fn decode_all(body: &[u8], num_keys: u32) -> Result<(Vec<Self>, Vec<AdmittedKey>), DecodeError> {
        let keys_size = num_keys as usize * size_of::<AdmittedKey>();
        let incomplete = DecodeError::Body { what: "a list of keys is incomplete" };
        let (nodes, keys) = body.split_at(body.len().checked_sub(keys_size).ok_or(incomplete)?);
        let mut from = Reader::new(nodes);
        let mut records = Vec::new();
        while !from.is_empty() {
            records.push(Self::decode(&mut from)?);
        }
        Ok((records, Reader::new(keys).slice(num_keys as usize)?.to_vec()))
    }
}

/// Number of chunks of a job in each state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ChunkCounts {
    pub waiting: u64,
    pub running: u64,
    pub finished: u64,
    pub failed: u64,
    pub canceled: u64,
    pub aborted: u64,
    /// Canceled chunks that were running; also counted in `canceled`.
    pub killed: u64,
}

impl ChunkCounts {
    pub fn total(&self) -> u64 {
        self.waiting + self.running + self.ended()
    }

    pub fn ended(&self) -> u64 {
        self.finished + self.failed + self.canceled + self.aborted
    }

    pub fn plus(&self, other: &Self) -> Self {
        Self {
            waiting: self.waiting + other.waiting,
            running: self.running + other.running,
            finished: self.finished + other.finished,
            failed: self.failed + other.failed,
            canceled: self.canceled + other.canceled,
            aborted: self.aborted + other.aborted,
            killed: self.killed + other.killed,
        }
    }

    /// The state of a job whose chunks are in these states.
    pub fn job_state(&self) -> JobState {
        if self.waiting + self.running > 0 {
            return if self.running == 0 && self.ended() == 0 { JobState::Waiting } else { JobState::Running };
        }
        match self {
            Self { canceled: 1.., .. } => JobState::Canceled,
            Self { aborted: 1.., .. } => JobState::Aborted,
            Self { failed: 1.., .. } => JobState::Failed,
            Self { .. } => JobState::Finished,
        }
    }
}

/// A job in the answer to a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobRecord {
    pub job: JobId,
    pub number: u64,
    pub state: JobState,
    pub counts: ChunkCounts,
    pub submitted_at: WallTime,
    /// Earliest start of a chunk that has a result; zero = none yet.
    pub started_at: WallTime,
    /// End of the last chunk; zero = the job has not ended.
    pub finished_at: WallTime,
    pub name: Vec<u8>,
    pub array: ArraySpec,
    /// The first words of the command, for lists.
    pub command: Vec<u8>,
    /// Files of the job, inputs or results, that no storage node has any more.
    pub files_lost: u64,
    /// Name of the account that submitted it; 0 = an operator.
    pub owner: u64,
    pub control: JobControl,
    /// Number of chunks that wait for other jobs.
    pub blocked: u64,
    /// Numbers of the jobs that those chunks wait for.
    pub waits_for: Vec<u64>,
    /// If chunks were aborted because an `--after` condition was not met: the number of the job that did not meet it.
    /// Otherwise 0.
    pub unmet: u64,
    /// Thousandths of a CPU that each chunk needs.
    pub cpus_milli: u32,
    /// Bytes that each chunk needs; 0 = not specified.
    pub memory: u64,
    /// Numbers of the jobs that this job depends on, except deleted ones.
    pub after: Vec<(DependencyKind, u64)>,
    /// Number of the graph that it belongs to; 0 = none.
    pub graph: u64,
    /// If this record describes a graph: the number of its jobs, which the other fields then summarize. 0 for a single
    /// job.
    pub num_jobs: u64,
    /// Owner of the ledger protocol that pays for the job; 0 = the job is not paid for.
    pub payer: u64,
    /// Number of chunks that may run because the protocol's fund covers them. `None` = there is no such limit.
    pub covered: Option<u32>,
    /// Numbers of this job's copies. The copies run instead of the job, and their outputs are compared.
    pub copies: Vec<u64>,
}

impl JobRecord {
    /// Creates the record of a job with these chunk counts and default options.
    pub fn new(job: JobId, number: u64, counts: ChunkCounts) -> Self {
        Self {
            job,
            number,
            state: counts.job_state(),
            counts,
            submitted_at: WallTime(0),
            started_at: WallTime(0),
            finished_at: WallTime(0),
            name: Vec::new(),
            array: ArraySpec::plain(u32::try_from(counts.total()).unwrap_or(u32::MAX)),
            command: Vec::new(),
            files_lost: 0,
            owner: 0,
            control: JobControl::default(),
            blocked: 0,
            waits_for: Vec::new(),
            unmet: 0,
            cpus_milli: 1_000,
            memory: 0,
            after: Vec::new(),
            graph: 0,
            num_jobs: 0,
            payer: 0,
            covered: None,
            copies: Vec::new(),
        }
    }
}

/// A person who may use the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccountRecord {
    /// The account name, packed as a number.
    pub account: u64,
    pub created_at: WallTime,
    /// Unix user id under which the account's programs run, on workers that run as root.
    pub user_id: u32,
    /// Name of this Unix user. Empty = the cluster allocated the id to the account, and no such user has to exist on
    /// the machine.
    pub user_name: String,
    /// Its keys and open invitations.
    pub keys: Vec<KeyRecord>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRecord {
    pub key: ClientKey,
    pub kind: KeyKind,
    /// Role of the key's holder, or of the processes that an invitation admits.
    pub role: Role,
    /// Permissions of an access token.
    pub scope: Scope,
    pub added_at: WallTime,
    /// When an invitation or a token expires; zero = never.
    pub ends_at: WallTime,
    /// Number of keys that can still be registered with an invitation.
    pub uses_left: u32,
    /// The owner's description of a token.
    pub note: String,
    /// The keys through which this one was made, nearest first: its invitation, the key that made that, and so on.
    pub origins: Vec<ClientKey>,
}

/// An administrative change, or a refused request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventRecord {
    pub at: WallTime,
    /// The account that made the request; 0 = an operator.
    pub account: u64,
    pub text: String,
}

/// A chunk in the answer to a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkRecord {
    /// Index of the chunk. The job's array gives its number.
    pub chunk: u32,
    pub state: ChunkState,
    pub attempt: u32,
    /// Waiting chunks: number of failed attempts that count towards the retry limit.
    pub failures: u32,
    /// The worker that runs the chunk, sent its result, or ran it when it was canceled; nil = none.
    pub node: NodeId,
    /// Zero = the chunk has not started, or its start is not known.
    pub started_at: WallTime,
    /// Zero = the chunk has not ended.
    pub finished_at: WallTime,
    /// The accepted result, if there is one. `started_at` and `finished_at` are then those of the result.
    pub result: Option<ChunkResult>,
}

impl ChunkRecord {
    pub fn encode(&self, to: &mut Writer) {
        to.varint(self.chunk.into()).raw(&[self.state as u8, u8::from(self.result.is_some())]);
        to.varint(self.attempt.into()).plain(&self.node);
        let Some(result) = &self.result else {
            return (self.started_at, (self.finished_at, self.failures)).put(to);
        };
        result.encode_alike(1, WallTime(0), to);
        if let Some(bundle) = &result.bundle {
            to.plain(&bundle.file);
        }
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (chunk, state, has_result) = (from.varint32()?, ChunkState::take(from)?, from.raw(1)?[0] == 1);
        let (attempt, node) = Encoding::take(from)?;
        if !has_result {
            let (started_at, (finished_at, failures)) = Encoding::take(from)?;
            return Ok(Self { chunk, state, attempt, failures, node, started_at, finished_at, result: None });
        }
        let (1, mut result) = ChunkResult::decode_alike(WallTime(0), &[], from)? else {
            return Err(DecodeError::Body { what: "expected one result, found several" });
        };
        if let Some(bundle) = &mut result.bundle {
            bundle.file = *from.plain()?;
        }
        let (started_at, finished_at) = (result.started_at, result.finished_at());
        Ok(Self { chunk, state, attempt, failures: 0, node, started_at, finished_at, result: Some(result) })
    }
}

/// The masters' record of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileRecord {
    pub file: FileId,
    pub hash: Hash,
    pub length: u64,
    /// 0 input, 1 result, 2 temp, 3 tree, 4 segment.
    pub class: u8,
    /// Number of durable copies.
    pub copies: u32,
    pub stored_at: WallTime,
    /// Number of jobs and trees that need the file.
    pub needed_by: u64,
    /// Zero = the file was never pinned.
    pub pinned_until: WallTime,
    /// Name under which a person stored it; empty = the cluster stored it for a job.
    pub name: Vec<u8>,
}

/// The state of the cluster, as shown by `zg status`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StatusRecord {
    pub leader: NodeId,
    pub term: u64,
    pub commit_index: u64,
    pub epoch: u64,
    /// The primary load balancer; nil = none.
    pub primary: NodeId,
    /// Index of the last log entry that the primary has processed.
    pub primary_index: u64,
    pub jobs_live: u64,
    pub jobs_total: u64,
    pub chunks_running: u64,
    pub chunks_waiting: u64,
    pub files: u64,
    pub log_first_index: u64,
    pub snapshot_index: u64,
    /// Files with fewer copies than configured, although there are enough storage nodes.
    pub files_short: u64,
    /// Files without any copy.
    pub files_lost: u64,
    pub totals: Totals,
    /// Masters whose clocks are wrong, and by how many seconds they are ahead of the others.
    pub clocks_wrong: Vec<(NodeId, i32)>,
    /// Workers and storage nodes whose disks have no room for new work or files.
    pub full: Vec<NodeId>,
}

/// The chunks of a job in one state.
#[derive(Clone, PartialEq, Debug)]
pub struct StateRecord {
    pub state: ChunkState,
    pub chunks: ChunkSet,
}
