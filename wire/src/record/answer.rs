//! The records in answers to queries: nodes, jobs, chunks, files and the status.

use crate::BuildName;
use crate::health::DiskState;
use std::collections::BTreeMap;

use crate::file_systems::Machine;
use crate::job::{JobControl, Requirements};
use crate::limit::{GPUS_MAX, LABELS_MAX};
use crate::quota::QuotaKind;
use crate::record::{AdmittedKey, Totals};
use crate::resources::{NamedAmounts, Resources, check_word};
use crate::result::ChunkResult;
use crate::usage::{BudgetRecord, MeteredUse};
use crate::{
    AccountId, ArraySpec, BootNonce, ChunkSet, ChunkState, ClientKey, DecodeError, DependencyKind,
    FileClass, FileId, Hash, JobId, JobState, KeyKind, NodeId, NodeState, Reader, Record, Role,
    SandboxLevel, Scope, WallTime,
};

/// The masters' record of a node.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NodeRecord {
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub role: Role,
    #[bilrost(3)]
    pub state: NodeState,
    #[bilrost(4)]
    pub boot: BootNonce,
    #[bilrost(5)]
    pub public_key: ClientKey,
    #[bilrost(6)]
    pub pid: u32,
    /// Thousandths of a cpu.
    #[bilrost(7)]
    pub cpus_milli: u32,
    /// Memory in bytes.
    #[bilrost(8)]
    pub memory: u64,
    #[bilrost(9)]
    pub is_leader: bool,
    #[bilrost(10)]
    pub is_primary: bool,
    /// True for a master that does not vote yet.
    #[bilrost(11)]
    pub is_learner: bool,
    /// Workers: how programs are isolated from the machine.
    #[bilrost(12)]
    pub sandbox: SandboxLevel,
    #[bilrost(13)]
    pub name: String,
    /// Endpoint of the control socket. It may have several hosts, joined by `+`.
    #[bilrost(14)]
    pub endpoint: String,
    /// Endpoint for file transfers. For a master, the endpoint that other masters connect to. Empty
    /// if there is none.
    #[bilrost(15)]
    pub bulk_endpoint: String,
    #[bilrost(16)]
    pub placement: Placement,
    /// Workers: the only account whose jobs the worker runs; `None` if it runs the jobs of all
    /// accounts.
    #[bilrost(17)]
    pub account: Option<AccountId>,
    #[bilrost(18)]
    pub health: NodeHealth,
    #[bilrost(19)]
    pub offer: WorkerOffer,
    /// True for a worker that has shut down and holds no chunks. Only drained workers keep their
    /// record then.
    #[bilrost(20)]
    pub has_left: bool,
    /// The version of the node's program.
    #[bilrost(21)]
    pub version: String,
    /// Masters: the installed build, if it is not the one that runs.
    #[bilrost(22)]
    pub next_build: Option<BuildName>,
    /// Workers: true if this boot finishes its running chunks, and then starts the installed
    /// program.
    #[bilrost(23)]
    pub is_restarting: bool,
    /// Why a master has no copy of a program, or why a worker does not run the installed one.
    #[bilrost(24)]
    pub program_trouble: Option<String>,
    /// For the master of a server: the other keys in the server's directory. They belong to its
    /// load balancer, storage node and gateway, and to the operator who created the cluster there.
    #[bilrost(tag(25), encoding(packed))]
    pub server_keys: Vec<ClientKey>,
}

/// What a worker offers besides CPUs and memory. Other nodes have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkerOffer {
    /// Number of GPUs.
    #[bilrost(1)]
    pub gpus: u32,
    /// The sizes of the worker's own pools.
    #[bilrost(2)]
    pub pools: NamedAmounts,
    #[bilrost(3)]
    pub labels: BTreeMap<String, String>,
    #[bilrost(4)]
    pub runs_containers: bool,
    /// The memory, in bytes, that is accounted for a chunk without a memory limit.
    #[bilrost(5)]
    pub default_memory: u64,
    /// The time at which the worker stops; `None` if it has no end time.
    #[bilrost(6)]
    pub ends_at: Option<WallTime>,
    /// True if cgroups limit the memory of programs.
    #[bilrost(7)]
    pub limits_memory: bool,
    /// True if cgroups limit the CPU time of programs.
    #[bilrost(8)]
    pub limits_cpus: bool,
    /// The name of the allocation that the worker runs in, if an allocator has started it.
    #[bilrost(9)]
    pub allocation: Option<String>,
    /// True if the worker can build the sandbox for jobs of accounts other than its owner.
    #[bilrost(10)]
    pub isolates: bool,
    /// The name or address at which the ports of the worker's containers are reached.
    #[bilrost(11)]
    pub host: String,
    /// True if the worker has no sandbox, FUSE or overlays, and so cannot mount the workspace of a
    /// job.
    #[bilrost(12)]
    pub copies_workspaces: bool,
    /// See `WorkerKind::worth_milli`. Defaults to the worker's CPUs, plus 16 for each GPU.
    #[bilrost(13)]
    pub worth_milli: Option<u32>,
    /// The CPUs reserved for each free GPU, in thousandths. Defaults to one CPU.
    #[bilrost(14)]
    pub gpu_keeps_cpus_milli: Option<u32>,
    /// The fraction of its memory share that is reserved for each free GPU, in thousandths.
    /// Defaults to half.
    #[bilrost(15)]
    pub gpu_keeps_memory_milli: Option<u32>,
    /// The worker's machine and Unix user, as of its start.
    #[bilrost(16)]
    pub machine: Machine,
}

impl WorkerOffer {
    /// Returns the rule that the offer breaks, if any.
    pub fn check(&self) -> Result<(), String> {
        if self.gpus > GPUS_MAX || self.pools.len() + self.labels.len() > LABELS_MAX {
            return Err(format!(
                "a worker can have at most {GPUS_MAX} GPUs, and {LABELS_MAX} resources and labels"
            ));
        }
        self.machine.check()?;
        self.allocation
            .iter()
            .try_for_each(|name| check_word("the name of an allocation", name))?;
        if !self
            .host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte))
        {
            return Err(format!(
                "'{}' is not a host name or an address",
                crate::bytes_text(self.host.as_bytes())
            ));
        }
        self.pools
            .keys()
            .try_for_each(|name| check_word("the name of a resource", name))?;
        self.labels
            .iter()
            .flat_map(|(key, value)| [key, value])
            .try_for_each(|word| check_word("part of a label", word))
    }
}

/// The CPU time and memory that programs are using.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct RunLoad {
    /// Thousandths of a CPU, as the mean since the last measurement.
    #[bilrost(1)]
    pub cpus_milli: u64,
    /// Memory in bytes, excluding cached files.
    #[bilrost(2)]
    pub memory: u64,
    /// The run's total usage; `None` for a sum of several runs.
    #[bilrost(3)]
    pub totals: Option<RunTotals>,
}

/// The total usage of a run since it was first measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct RunTotals {
    #[bilrost(1)]
    pub cpu_us: u64,
    /// The highest `RunLoad::memory`.
    #[bilrost(2)]
    pub memory_peak: u64,
}

impl RunLoad {
    pub fn plus(self, other: Self) -> Self {
        Self {
            cpus_milli: self.cpus_milli.saturating_add(other.cpus_milli),
            memory: self.memory.saturating_add(other.memory),
            totals: None,
        }
    }
}

/// An account's usage of one of its quotas. `QuotaKind` gives the unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AccountUse {
    #[bilrost(1)]
    pub kind: QuotaKind,
    /// The amount used; `None` for the weight and the time limit.
    #[bilrost(2)]
    pub used: Option<u64>,
    #[bilrost(3)]
    pub limit: Option<u64>,
}

impl NodeRecord {
    /// Returns true if this worker runs the jobs of `owner`.
    pub fn serves(&self, owner: AccountId) -> bool {
        self.account.is_none_or(|only| only == owner)
    }

    /// Returns true if this worker can isolate the jobs of other accounts from its owner.
    pub fn can_be_sold(&self) -> bool {
        self.offer.isolates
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
            account: None,
            health: NodeHealth::default(),
            offer: WorkerOffer::default(),
            has_left: false,
            version: String::new(),
            next_build: None,
            is_restarting: false,
            program_trouble: None,
            server_keys: Vec::new(),
        }
    }
}

/// The settings of a storage node that decide which files it gets. Other nodes have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Placement {
    /// Share of the files that the node gets, relative to the weights of the others; 0 counts as 1.
    #[bilrost(1)]
    pub weight: u32,
    /// Name of a rack or server room that can fail as a whole. Replicas of a file are placed in
    /// different domains. Empty if not set.
    #[bilrost(2)]
    pub failure_domain: String,
}

/// Current condition of a node, as the leader sees it. It is not replicated, so all fields are zero
/// in the log.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct NodeHealth {
    /// Lower bound on the time since the last heartbeat, in milliseconds.
    #[bilrost(1)]
    pub silent_ms: u64,
    /// Masters and load balancers: log entries that the node has not received yet.
    #[bilrost(2)]
    pub entries_behind: u64,
    /// Workers: number of running chunks.
    #[bilrost(3)]
    pub chunks_running: u64,
    /// Workers: the resources that the running chunks have requested.
    #[bilrost(4)]
    pub held: Resources,
    /// Workers: the actual usage of the running chunks; `None` if it is not measured.
    #[bilrost(5)]
    pub load: Option<RunLoad>,
    /// Workers: true if chunks keep failing on this worker, but not on others.
    #[bilrost(6)]
    pub is_suspect: bool,
    #[bilrost(7)]
    pub disk: DiskState,
    /// Workers and storage nodes: the disk space; `None` if it has not been reported.
    #[bilrost(8)]
    pub space: Option<crate::health::DiskSpace>,
    /// Workers: see `CapabilityReport::health_failure`.
    #[bilrost(9)]
    pub failure: Option<String>,
}

/// The nodes in a `node_welcome`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct NodeList {
    #[bilrost(1)]
    pub nodes: Vec<NodeRecord>,
}

impl NodeRecord {
    /// Reads the body of a `node_welcome`: nodes, then `num_keys` keys.
    pub fn decode_all(
        body: &[u8],
        num_keys: u32,
    ) -> Result<(Vec<Self>, Vec<AdmittedKey>), DecodeError> {
        let keys_size = num_keys as usize * size_of::<AdmittedKey>();
        let incomplete = DecodeError::Body {
            what: "a list of keys is incomplete",
        };
        let (nodes, keys) = body.split_at(body.len().checked_sub(keys_size).ok_or(incomplete)?);
        let records = NodeList::from_record_lenient(nodes)?.nodes;
        Ok((
            records,
            Reader::new(keys).slice(num_keys as usize)?.to_vec(),
        ))
    }
}

/// Number of chunks of a job in each state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ChunkCounts {
    #[bilrost(1)]
    pub waiting: u64,
    #[bilrost(2)]
    pub running: u64,
    #[bilrost(3)]
    pub finished: u64,
    #[bilrost(4)]
    pub failed: u64,
    #[bilrost(5)]
    pub canceled: u64,
    #[bilrost(6)]
    pub aborted: u64,
    /// Canceled chunks that were running; also counted in `canceled`.
    #[bilrost(7)]
    pub killed: u64,
    /// Chunks whose runs are not yet known to have exited; also counted in `canceled` or `aborted`.
    #[bilrost(8)]
    pub stopping: u64,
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
            stopping: self.stopping + other.stopping,
        }
    }

    /// Returns the state of a job whose chunks are in these states.
    pub fn job_state(&self) -> JobState {
        if self.waiting + self.running > 0 {
            return if self.running == 0 && self.ended() == 0 {
                JobState::Waiting
            } else {
                JobState::Running
            };
        }
        match self {
            Self { stopping: 1.., .. } => JobState::Stopping,
            Self { canceled: 1.., .. } => JobState::Canceled,
            Self { aborted: 1.., .. } => JobState::Aborted,
            Self { failed: 1.., .. } => JobState::Failed,
            Self { .. } => JobState::Finished,
        }
    }
}

/// A job in the answer to a query.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JobRecord {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub number: u64,
    #[bilrost(3)]
    pub state: JobState,
    #[bilrost(4)]
    pub counts: ChunkCounts,
    #[bilrost(5)]
    pub submitted_at: WallTime,
    /// Earliest start of a chunk that has a result.
    #[bilrost(6)]
    pub started_at: Option<WallTime>,
    /// End of the last chunk; `None` if the job has not ended.
    #[bilrost(7)]
    pub finished_at: Option<WallTime>,
    #[bilrost(tag(8), encoding(plainbytes))]
    pub name: Vec<u8>,
    #[bilrost(9)]
    pub array: ArraySpec,
    /// The first arguments of the command, for job lists.
    #[bilrost(tag(10), encoding(plainbytes))]
    pub command: Vec<u8>,
    /// Files of the job, inputs or results, that no storage node has any more.
    #[bilrost(11)]
    pub files_lost: u64,
    /// Total size in bytes of the stored files that the job keeps. Only set while storage is full.
    #[bilrost(35)]
    pub stored: Option<u64>,
    #[bilrost(12)]
    pub owner: AccountId,
    #[bilrost(13)]
    pub control: JobControl,
    /// Number of chunks that wait for other jobs.
    #[bilrost(14)]
    pub blocked: u64,
    /// Numbers of the jobs that the blocked chunks wait for.
    #[bilrost(tag(15), encoding(packed))]
    pub waits_for: Vec<u64>,
    /// If chunks were aborted because an `--after` condition was not met: the number of the job
    /// that did not meet it.
    #[bilrost(16)]
    pub unmet: Option<u64>,
    /// Thousandths of a CPU that each chunk needs.
    #[bilrost(17)]
    pub cpus_milli: u32,
    /// The jobs that this job depends on, except deleted ones.
    #[bilrost(18)]
    pub after: Vec<Awaited>,
    /// Number of the graph that the job belongs to.
    #[bilrost(19)]
    pub graph: Option<u64>,
    /// If this record describes a graph: the number of its jobs, which the other fields then
    /// summarize.
    #[bilrost(20)]
    pub num_jobs: Option<u64>,
    /// Owner of the ledger protocol that pays for the job; `None` if the job is not paid for.
    #[bilrost(21)]
    pub payer: Option<AccountId>,
    /// Number of chunks that may run because the protocol's fund covers them. `None` if there is no
    /// such limit.
    #[bilrost(22)]
    pub covered: Option<u32>,
    /// Job numbers of this job's redundant runs. They run instead of the job, and their outputs are
    /// compared.
    #[bilrost(tag(23), encoding(packed))]
    pub redundant_runs: Vec<u64>,
    #[bilrost(24)]
    pub requirements: Requirements,
    /// The total usage of the job's running chunks; `None` if it is not measured.
    #[bilrost(25)]
    pub load: Option<RunLoad>,
    /// Number of finished chunks that have reused an earlier job's result; `None` if the job is not
    /// cached.
    #[bilrost(26)]
    pub reused: Option<u64>,
    /// The project that the job is charged to.
    #[bilrost(27)]
    pub project: Option<AccountId>,
    /// The resources that the job's runs have held and used so far, including redundant runs.
    #[bilrost(28)]
    pub used: MeteredUse,
    /// The exhausted budget that keeps the job's chunks waiting.
    #[bilrost(29)]
    pub over_budget: Option<BudgetRecord>,
    /// Job numbers of an ended job's redundant runs that were kept because their outputs differed.
    #[bilrost(tag(30), encoding(packed))]
    pub kept_redundant_runs: Vec<u64>,
    #[bilrost(31)]
    pub tags: crate::job::Tags,
    /// For a kept redundant run: the index of the first chunk whose output the other runs have
    /// outvoted.
    #[bilrost(32)]
    pub wrong_chunk: Option<u32>,
    /// True if it is certain that the job has so far run only on workers of the cluster and of its
    /// owner.
    #[bilrost(33)]
    pub ran_on_own_workers: bool,
    /// Number of open file requests: workspace files and directories that workers are waiting for.
    #[bilrost(34)]
    pub open_file_requests: u32,
    /// True if the job is held because a budget has stopped its chunks.
    #[bilrost(36)]
    pub is_held_by_budget: bool,
    /// A budget that has less left than one chunk can use within its time limit.
    #[bilrost(37)]
    pub short_budget: Option<BudgetRecord>,
    /// True if the job numbers after this job's number are reserved for its chunks; see
    /// `job::chunk_id`.
    #[bilrost(38)]
    pub has_chunk_ids: bool,
}

/// A dependency of a job. It is displayed in the syntax of `--after`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Awaited {
    #[bilrost(1)]
    pub kind: DependencyKind,
    /// Number of the other job.
    #[bilrost(2)]
    pub job: u64,
    /// See `Dependency::chunk`.
    #[bilrost(3)]
    pub chunk: Option<u64>,
}

impl std::fmt::Display for Awaited {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.kind, self.job)?;
        self.chunk.map_or(Ok(()), |chunk| write!(f, ".{chunk}"))
    }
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
            started_at: None,
            finished_at: None,
            name: Vec::new(),
            array: ArraySpec::plain(u32::try_from(counts.total()).unwrap_or(u32::MAX)),
            command: Vec::new(),
            files_lost: 0,
            stored: None,
            owner: AccountId::First,
            control: JobControl::default(),
            blocked: 0,
            waits_for: Vec::new(),
            unmet: None,
            cpus_milli: 1_000,
            after: Vec::new(),
            graph: None,
            num_jobs: None,
            payer: None,
            covered: None,
            redundant_runs: Vec::new(),
            requirements: Requirements::default(),
            load: None,
            reused: None,
            project: None,
            used: MeteredUse::default(),
            over_budget: None,
            is_held_by_budget: false,
            short_budget: None,
            kept_redundant_runs: Vec::new(),
            tags: crate::job::Tags::new(),
            wrong_chunk: None,
            ran_on_own_workers: false,
            has_chunk_ids: false,
            open_file_requests: 0,
        }
    }
}

/// A person who may use the cluster.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AccountRecord {
    #[bilrost(1)]
    pub account: AccountId,
    /// When the account was created; `None` for the first account.
    #[bilrost(2)]
    pub created_at: Option<WallTime>,
    /// Unix user id under which the account's programs run, on workers that run as root.
    #[bilrost(3)]
    pub user_id: u32,
    /// Name of this Unix user. `None` if the cluster allocated the id to the account, and no such
    /// user has to exist on the machine.
    #[bilrost(4)]
    pub user_name: Option<String>,
    /// The account's keys and open invitations.
    #[bilrost(5)]
    pub keys: Vec<KeyRecord>,
    #[bilrost(6)]
    pub uses: Vec<AccountUse>,
    /// True if the account was granted the rights of an operator. See `is_operator`.
    #[bilrost(7)]
    pub is_granted_operator: bool,
    /// True if the named user runs only the jobs with host options.
    #[bilrost(8)]
    pub is_user_for_host_options: bool,
}

impl AccountRecord {
    pub fn is_operator(&self) -> bool {
        self.is_granted_operator || self.account.is_first()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct KeyRecord {
    #[bilrost(1)]
    pub key: ClientKey,
    #[bilrost(2)]
    pub kind: KeyKind,
    /// Role of the key's owner, or of the processes that an invitation admits.
    #[bilrost(3)]
    pub role: Role,
    /// Permissions of an access token.
    #[bilrost(4)]
    pub scope: Scope,
    #[bilrost(5)]
    pub added_at: WallTime,
    /// When an invitation or a token expires; `None` means never.
    #[bilrost(6)]
    pub ends_at: Option<WallTime>,
    /// Number of keys that can still be registered with an invitation.
    #[bilrost(7)]
    pub uses_left: u32,
    /// The owner's description of a token, or the name of the allocation that an invitation is for.
    #[bilrost(8)]
    pub note: String,
    /// The keys through which this key was created, nearest first: its invitation, the key that
    /// created the invitation, and so on.
    #[bilrost(tag(9), encoding(packed))]
    pub origins: Vec<ClientKey>,
}

/// An administrative change, or a refused request.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct EventRecord {
    #[bilrost(1)]
    pub at: WallTime,
    /// The account that made the request.
    #[bilrost(2)]
    pub account: AccountId,
    #[bilrost(3)]
    pub text: String,
}

/// A chunk in the answer to a query.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ChunkRecord {
    /// Index of the chunk. The job's array gives its number.
    #[bilrost(1)]
    pub chunk: u32,
    #[bilrost(2)]
    pub state: ChunkState,
    #[bilrost(3)]
    pub attempt: u32,
    /// Waiting chunks: number of failed attempts that count towards the retry limit.
    #[bilrost(4)]
    pub failures: u32,
    /// The worker that runs the chunk, sent its result, or ran it when it was canceled.
    #[bilrost(5)]
    pub node: Option<NodeId>,
    /// When the chunk started; `None` if it has not started, or its start is not known.
    #[bilrost(6)]
    pub started_at: Option<WallTime>,
    /// When the chunk ended; `None` if it has not ended, or ended without starting.
    #[bilrost(7)]
    pub finished_at: Option<WallTime>,
    /// The accepted result, if there is one. `started_at` and `finished_at` then come from the
    /// result.
    #[bilrost(8)]
    pub result: Option<ChunkResult>,
    /// The usage of a running chunk; `None` if it is not measured.
    #[bilrost(9)]
    pub load: Option<RunLoad>,
    /// Chunks that have not ended: number of attempts that were requeued, preempted or interrupted.
    #[bilrost(10)]
    pub stops: u32,
    /// The workers of the chunk's members, by rank. Empty if it has no members, or they are no
    /// longer known.
    #[bilrost(tag(11), encoding(packed))]
    pub members: Vec<NodeId>,
}

impl ChunkRecord {
    /// Returns `members` if they are known, or else `node`.
    pub fn workers(&self) -> &[NodeId] {
        if self.members.is_empty() {
            self.node.as_slice()
        } else {
            &self.members
        }
    }
}

/// The masters' record of a file.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct FileRecord {
    #[bilrost(1)]
    pub file: FileId,
    #[bilrost(2)]
    pub hash: Hash,
    #[bilrost(3)]
    pub length: u64,
    #[bilrost(4)]
    pub class: FileClass,
    /// Number of durable replicas.
    #[bilrost(5)]
    pub replicas: u32,
    #[bilrost(6)]
    pub stored_at: WallTime,
    /// Number of jobs and trees that need the file.
    #[bilrost(7)]
    pub needed_by: u64,
    /// The time until which the file is pinned; `None` if it is not pinned.
    #[bilrost(8)]
    pub pinned_until: Option<WallTime>,
    /// Name under which a user stored the file; empty if the cluster stored it for a job.
    #[bilrost(tag(9), encoding(plainbytes))]
    pub name: Vec<u8>,
    /// For a tree, the total length of the stored files that it lists, in bytes.
    #[bilrost(10)]
    pub parts_length: Option<u64>,
}

/// The state of the cluster, as shown by `zg status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct StatusRecord {
    #[bilrost(1)]
    pub leader: NodeId,
    #[bilrost(2)]
    pub term: u64,
    #[bilrost(3)]
    pub commit_index: u64,
    #[bilrost(4)]
    pub epoch: u64,
    /// The primary load balancer.
    #[bilrost(5)]
    pub primary: Option<NodeId>,
    /// Index of the last log entry that the primary has processed.
    #[bilrost(6)]
    pub primary_index: u64,
    #[bilrost(7)]
    pub jobs_live: u64,
    #[bilrost(8)]
    pub jobs_total: u64,
    #[bilrost(9)]
    pub chunks_running: u64,
    #[bilrost(10)]
    pub chunks_waiting: u64,
    #[bilrost(11)]
    pub files: u64,
    #[bilrost(12)]
    pub log_first_index: u64,
    #[bilrost(13)]
    pub snapshot_index: u64,
    /// Files with fewer replicas than configured, although there are enough storage nodes.
    #[bilrost(14)]
    pub files_short: u64,
    /// Files without any replica.
    #[bilrost(15)]
    pub files_lost: u64,
    #[bilrost(16)]
    pub totals: Totals,
    /// Masters whose clocks are wrong, and by how many seconds they are ahead of the others.
    #[bilrost(17)]
    pub clocks_wrong: Vec<(NodeId, i32)>,
    /// Nodes with too little disk space for new work or files.
    #[bilrost(tag(18), encoding(packed))]
    pub full: Vec<NodeId>,
    /// The pools of the cluster: the size of each, and the amount that running chunks hold.
    #[bilrost(20)]
    pub pools: BTreeMap<String, (u64, u64)>,
    /// The quotas of accounts that have no settings of their own.
    #[bilrost(21)]
    pub default_quotas: BTreeMap<QuotaKind, u64>,
    /// Number of workers on which chunks keep failing although they succeed on other workers.
    #[bilrost(22)]
    pub workers_suspect: u64,
    /// The restores in the history of the cluster, oldest first.
    #[bilrost(23)]
    pub restores: Vec<RestoreRecord>,
    /// True from a restore until an operator resumes deletion.
    #[bilrost(24)]
    pub is_deletion_paused: bool,
    /// The build that the masters run.
    #[bilrost(25)]
    pub build: Option<BuildName>,
}

/// A restore of the masters, from a backup or from one survivor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RestoreRecord {
    /// The time of the restore in seconds since 1970, raised if necessary to exceed the previous
    /// generation. A new cluster has generation 0.
    #[bilrost(1)]
    pub generation: u64,
    /// The time up to which the state was kept. Everything after it was lost.
    #[bilrost(2)]
    pub kept_until: WallTime,
    /// Number of the last record of the ledger's journal that was kept.
    #[bilrost(3)]
    pub journal_record: u64,
}

/// The chunks of a job in one state.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StateRecord {
    #[bilrost(1)]
    pub state: ChunkState,
    #[bilrost(2)]
    pub chunks: ChunkSet,
}
