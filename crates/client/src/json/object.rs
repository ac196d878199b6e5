//! The JSON objects that `zg --json` and the REST API share. Their comments are their descriptions
//! in the OpenAPI document.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use wire::{ChunkState, EntryKind, JobState, NodeState, Role, Scope};

fn words(all: &[impl ToString]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job")]
pub struct JobJson {
    /// UUID
    pub id: String,
    /// Jobs are numbered in the order of their submission
    pub number: u64,
    /// Display name; may be empty
    pub name: String,
    /// State of the job. An ended job is canceled, aborted, failed or finished: the first of these
    /// states that any of its chunks is in
    #[schemars(extend("enum" = words(JobState::ALL)))]
    pub state: &'static str,
    /// 0 if all chunks have finished, otherwise 1. Null until the job has ended
    pub exit: Option<u8>,
    /// Number of chunks in each state
    pub chunks: ChunkCountsJson,
    /// Time of the submission
    #[schemars(extend("format" = "date-time"))]
    pub submitted_at: Option<String>,
    /// Start of the first chunk
    #[schemars(extend("format" = "date-time"))]
    pub started_at: Option<String>,
    /// End of the last chunk
    #[schemars(extend("format" = "date-time"))]
    pub finished_at: Option<String>,
    /// The beginning of the command
    pub command: String,
    /// The numbers of the chunks, such as 1-1000
    pub array: String,
    /// Number of the job's files that have no replica left
    pub files_lost: u64,
    /// Size of the job's inputs and outputs that are still stored. Other jobs may share them.
    /// Null until the job has ended or storage is full
    pub stored_bytes: Option<u64>,
    /// When the job and its files will be deleted. Null until the job has ended, and while it
    /// is kept or waits for its result files to be downloaded
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// True if `zg job keep` exempts the job from expiry
    pub is_kept: bool,
    /// Number of chunks that reused the result of an earlier job; null if the job is not cached
    pub reused: Option<u64>,
    /// The account that submitted the job. Null for the account `operator`
    pub owner: Option<String>,
    /// Why the job waits or was aborted, such as held or dependency
    pub reason: Option<&'static str>,
    /// Numbers of the jobs that this job is still waiting for
    pub waits_for: Vec<u64>,
    /// Higher priorities run first
    pub priority: i32,
    /// Maximum number of chunks that run at the same time
    pub running_max: Option<u32>,
    /// Earliest start time
    #[schemars(extend("format" = "date-time"))]
    pub begin_at: Option<String>,
    /// CPUs per chunk
    pub cpus: f64,
    /// GPUs per chunk
    pub gpus: f64,
    /// True if the job is held. A graph is held if all of its jobs that have not ended are
    pub is_held: bool,
    /// True if the job is scheduled before the jobs of all accounts
    pub is_urgent: bool,
    /// The tags that were set with `tag`
    pub tags: std::collections::BTreeMap<String, String>,
    /// Total resource usage of the job's running chunks. Null if it is not measured
    pub load: Option<LoadJson>,
    /// Memory per chunk; 0 = no limit
    pub memory_bytes: u64,
    /// Maximum run time of a chunk, in seconds
    pub time_limit_s: Option<f64>,
    /// Jobs that have to end first, such as ok:36
    pub after: Vec<String>,
    /// Number of the graph that the job is part of
    pub graph: Option<u64>,
    /// Job numbers of the redundant runs (see `redundancy`) that were kept because their outputs
    /// differed
    pub kept_redundant_runs: Vec<u64>,
    /// For a graph, the number of its jobs
    pub jobs: Option<u64>,
    /// True if the job is known to have run only on workers that belong to the cluster or to the
    /// job's owner
    pub ran_on_own_workers: bool,
    /// Owner of the research protocol that pays
    pub protocol: Option<String>,
    /// The project that the job is charged to
    pub project: Option<String>,
    /// Resources that the job's runs have reserved and used so far, regardless of their outcome
    pub usage: UsageJson,
    /// The request that submits the same job. Only get_job returns it
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<crate::JobRequest>")]
    pub spec: Option<Value>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ChunkCounts")]
pub struct ChunkCountsJson {
    /// All chunks
    pub total: u64,
    /// Chunks that have not started, or wait for a retry
    pub waiting: u64,
    /// Running chunks
    pub running: u64,
    /// Chunks that have succeeded
    pub finished: u64,
    /// Chunks that have failed
    pub failed: u64,
    /// Chunks that were canceled
    pub canceled: u64,
    /// Chunks that were dropped because of other failures
    pub aborted: u64,
    /// Canceled chunks that were running at the time
    pub killed: u64,
    /// Canceled or aborted chunks whose programs are not yet known to have exited
    pub stopping: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "SubmittedJob")]
pub struct SubmittedJobJson {
    /// UUID
    pub id: String,
    /// Number of the job
    pub number: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "CanceledJob")]
pub struct CanceledJobJson {
    /// UUID
    pub id: String,
    /// Number of the job
    pub number: u64,
    /// Number of chunks that this request has canceled
    pub canceled: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Explanation")]
pub struct ExplanationJson {
    /// Number of the job
    pub number: u64,
    /// State of the job
    #[schemars(extend("enum" = words(JobState::ALL)))]
    pub state: &'static str,
    /// The job's place in the queue, from the primary load balancer. Null if the reason is known
    /// without it
    pub queue: Option<QueueJson>,
    /// Why the job is waiting, such as held, dependency or resources
    pub reason: Option<&'static str>,
    /// The reason as a sentence
    pub detail: Option<String>,
    /// The failed chunks, grouped by cause and last line. The largest group is first
    pub failures: Vec<FailureGroupJson>,
    /// Number of failed chunks that were examined, if only a sample was; the counts are then
    /// estimates. Null if all were examined
    pub failures_sampled: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Queue")]
pub struct QueueJson {
    /// Number of other accounts that are served first
    pub accounts_ahead: u64,
    /// Number of the owner's jobs that are served first
    pub jobs_ahead: u64,
    /// The owner's share of the recent usage of all accounts, from 0 to 1
    pub share: f64,
    /// The owner's weight
    pub weight: f64,
    /// The resource that most workers lack, such as cpus
    pub scarce: Option<String>,
    /// The worker that is reserved for the job's next chunk
    pub kept_worker: Option<String>,
    /// A worker that is not reserved, because chunks without a time limit have run there too long
    pub open_ended_worker: Option<String>,
    /// Seconds until time limits free enough resources on a worker, provided that no other waiting
    /// job can take them first
    pub capacity_in_s: Option<f64>,
    /// Workers on which the owner's chunks keep failing. They get only one chunk at a time
    pub paused_workers: Vec<String>,
    /// Workers that cannot decode the job, because they run another release
    pub unreadable_on: Vec<String>,
    /// Workers on which other programs occupy the GPUs or the memory that the job lacks
    pub occupied_workers: Vec<String>,
    /// Workers that cannot run as the job's Unix user, each with the reason
    pub refused_by: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Load")]
pub struct LoadJson {
    /// CPUs in use, averaged over about the last second
    pub cpus: f64,
    /// Memory in use, excluding the page cache
    pub memory_bytes: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "MachineUse")]
pub struct MachineUseJson {
    /// CPUs of the machine
    pub cpus: u32,
    /// CPUs that are busy
    pub cpus_used: f64,
    /// Memory of the machine
    pub memory_bytes: u64,
    /// Memory that is not available to new programs
    pub memory_used_bytes: u64,
    /// GPUs of the machine
    pub gpus: u32,
    /// GPUs that the worker's chunks hold, or that other programs occupy
    pub gpus_used: u32,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Held")]
pub struct HeldJson {
    /// CPUs
    pub cpus: f64,
    /// Memory of the chunks that have a limit
    pub memory_bytes: u64,
    /// GPUs
    pub gpus: f64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Pool")]
pub struct PoolJson {
    /// Total size of the pool
    pub size: u64,
    /// The amount that running chunks hold
    pub held: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "FailureGroup")]
pub struct FailureGroupJson {
    /// The worker on which all chunks of this group ran, if it finished no chunk successfully and
    /// other workers did
    pub only_worker: Option<String>,
    /// The cause, such as exit code 1
    pub cause: String,
    /// Number of chunks in this group
    pub count: u64,
    /// Human-readable summary of the count, the message and the shared parameters
    pub summary: String,
    /// Last line of the group's chunks, with N and PATH in place of the numbers and paths that
    /// differ. May be empty
    pub message: String,
    /// Parameter values that all chunks of this group share, but not all chunks of the job
    #[schemars(with = "BTreeMap<String, String>")]
    pub shared: serde_json::Map<String, Value>,
    /// Number of an example chunk
    pub chunk: u64,
    /// The last line of the example chunk's standard error, or else of its standard output
    pub stderr_line: String,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "JobInput")]
pub struct JobInputJson {
    /// Path below $ZG_INPUT_DIR
    pub path: String,
    /// Address of the stored file
    pub file: String,
    /// Bytes
    pub length: u64,
    /// True if the input is a directory tree
    pub is_tree: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Chunk")]
pub struct ChunkJson {
    /// Number in the array
    pub chunk: u64,
    /// State
    #[schemars(extend("enum" = words(ChunkState::ALL)))]
    pub state: &'static str,
    /// Why it failed: exit, signal, oom, timeout, worker_lost, input_missing or policy.
    /// An earlier attempt may also be requeued or interrupted
    pub cause: Option<&'static str>,
    /// Number of the last attempt, from 1
    pub attempt: u32,
    /// Exit code of the program
    pub exit_code: Option<u8>,
    /// Whether the result was reused from an earlier job; null unless the chunk has finished in a
    /// cached job
    pub reused: Option<bool>,
    /// Signal that ended the program
    pub signal: Option<u8>,
    /// UUID of the worker
    pub node: Option<String>,
    /// With `nodes`: the UUIDs of the workers of all members, by rank, if they are still known
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<String>>,
    /// process, crun or docker
    pub executor: Option<&'static str>,
    /// For a process: full, user or none
    pub sandbox: Option<&'static str>,
    /// CPU time in microseconds
    pub cpu_us: Option<u64>,
    /// Peak memory
    pub max_rss_bytes: Option<u64>,
    /// Resource usage of a running chunk. Null if it is not measured
    pub load: Option<LoadJson>,
    /// Start of the last attempt
    #[schemars(extend("format" = "date-time"))]
    pub started_at: Option<String>,
    /// End of the last attempt
    #[schemars(extend("format" = "date-time"))]
    pub finished_at: Option<String>,
    /// Address of the standard output. Null if it is empty
    pub stdout: Option<String>,
    /// Address of the standard error. Null if it is empty
    pub stderr: Option<String>,
    /// Output files of the chunk. Null while storage is not responding
    pub outputs: Option<Vec<OutputFileJson>>,
    /// Number of the job. Only list_node_chunks returns it
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "OutputFile")]
pub struct OutputFileJson {
    /// Relative path
    pub name: String,
    /// Kind of entry
    #[schemars(extend("enum" = words(EntryKind::ALL)))]
    pub kind: &'static str,
    /// Address of the content. Null if there is none, or if the file is sparse
    pub file: Option<String>,
    /// Bytes
    pub length: u64,
    /// Permissions in octal, such as 0644
    pub mode: String,
    /// Time of the last change
    #[schemars(extend("format" = "date-time"))]
    pub modified_at: Option<String>,
    /// Target of a symbolic link
    pub target: Option<String>,
    /// Hash of the content, in hex
    pub blake3: Option<String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "StoredFile")]
pub struct StoredFileJson {
    /// UUID, derived from the content
    pub id: String,
    /// Bytes
    pub length: u64,
    /// Hash of the content, in hex
    pub blake3: String,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "FileRecord")]
pub struct FileRecordJson {
    /// UUID, derived from the content
    pub id: String,
    /// Bytes
    pub length: u64,
    /// Hash of the content, in hex
    pub blake3: String,
    /// Display name
    pub name: Option<String>,
    /// input, result, temp, tree or segment
    pub class: &'static str,
    /// Number of replicas on storage nodes
    pub replicas: u32,
    /// Time of the upload
    #[schemars(extend("format" = "date-time"))]
    pub stored_at: Option<String>,
    /// Number of jobs, directories and tasks that use the file
    pub needed_by: u64,
    /// The file is kept until this time, even if unused
    #[schemars(extend("format" = "date-time"))]
    pub pinned_until: Option<String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PartialUpload")]
pub struct PartialUploadJson {
    /// Bytes received so far
    pub received: u64,
    /// Bytes of the whole file
    pub length: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "DeletedFile")]
pub struct DeletedFileJson {
    /// UUID
    pub id: String,
    /// False if the file is still in use. It is deleted later
    pub deleted: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Node")]
pub struct NodeJson {
    /// UUID
    pub id: String,
    /// Role
    #[schemars(extend("enum" = words(Role::ALL)))]
    pub role: &'static str,
    /// Name that the node's owner has chosen
    pub name: String,
    /// State
    #[schemars(extend("enum" = words(NodeState::ALL)))]
    pub state: &'static str,
    /// Address for other nodes
    pub endpoint: Option<String>,
    /// Process ID on the node's machine
    pub pid: Option<u32>,
    /// True for the leading master
    pub is_leader: bool,
    /// True for the primary load balancer
    pub is_primary: bool,
    /// True for a master that does not vote yet
    pub is_learner: bool,
    /// CPUs that a worker offers
    pub cpus: f64,
    /// Memory that a worker offers
    pub memory_bytes: u64,
    /// Seconds since the node's last heartbeat
    pub silent_s: f64,
    /// Number of log entries that the node has not received yet
    pub entries_behind: u64,
    /// Chunks running on the node
    pub chunks_running: u64,
    /// If set, the node serves only this account
    pub account: Option<String>,
    /// Name that is the same for all accounts: OWNER/NAME, or just NAME for a node of the cluster
    pub full_name: String,
    /// For a worker: full, user or none
    pub sandbox: Option<&'static str>,
    /// GPUs that a worker offers
    pub gpus: u32,
    /// The sizes of a worker's own pools
    pub resources: BTreeMap<String, u64>,
    /// The labels of a worker
    pub labels: BTreeMap<String, String>,
    /// The time at which a worker stops. Null if it has no end time
    #[schemars(extend("format" = "date-time"))]
    pub ends_at: Option<String>,
    /// Resources that the running chunks of a worker have requested
    pub held: HeldJson,
    /// Resources that the running chunks of a worker actually use. Null if this is not measured
    pub load: Option<LoadJson>,
    /// Total use of a worker's machine, including other people's programs. Null if it is unknown
    pub machine_use: Option<MachineUseJson>,
    /// True if chunks keep failing on this worker but not on others
    pub is_suspect: bool,
    /// The error that makes a worker unhealthy. The worker then accepts no new work
    pub health_failure: Option<String>,
    /// `ok`, `full` or `stalled`; a node accepts new work only if its disk is ok
    pub disk: &'static str,
    /// Size of the disk of a worker or storage node. Null until the node has reported it
    pub disk_bytes: Option<u64>,
    /// Free disk space of a worker or storage node
    pub disk_free_bytes: Option<u64>,
    /// Version of the node's binary
    pub version: Option<String>,
    /// The build that is installed on a master, if it differs from the running build
    pub next_build: Option<String>,
    /// True if a worker is finishing its chunks before a restart
    pub is_restarting: bool,
    /// Descriptions of the restrictions that a worker cannot enforce
    pub not_enforced: Vec<&'static str>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "DrainedNode")]
pub struct DrainedNodeJson {
    /// UUID
    pub id: String,
    /// False if the node was in that state already
    pub changed: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ClusterStatus")]
pub struct ClusterStatusJson {
    /// UUID of the leading master
    pub leader: Option<String>,
    /// Raft term; grows with each election
    pub term: u64,
    /// Index of the last committed log entry
    pub commit_index: u64,
    /// Grows with each new primary load balancer
    pub epoch: u64,
    /// UUID of the primary load balancer
    pub primary: Option<String>,
    /// Index of the last log entry that the primary load balancer has applied
    pub primary_index: u64,
    /// Numbers of jobs
    pub jobs: JobTotalsJson,
    /// Numbers of chunks
    pub chunks: ChunkTotalsJson,
    /// Number of stored files
    pub files: u64,
    /// Files with fewer replicas than required
    pub under_replicated_files: u64,
    /// Files without any replica
    pub files_lost: u64,
    /// Masters whose clocks differ from the leader's clock
    pub clocks_wrong: Vec<WrongClockJson>,
    /// Names of nodes whose disks are almost full
    pub nodes_full: Vec<String>,
    /// Names of lost nodes
    pub nodes_lost: Vec<String>,
    /// Names of drained nodes
    pub nodes_draining: Vec<String>,
    /// Names of workers on which chunks keep failing while they succeed elsewhere
    pub nodes_suspect: Vec<String>,
    /// The pools that all workers share
    pub pools: BTreeMap<String, PoolJson>,
    /// Largest lag of a node, in log entries
    pub entries_behind_max: u64,
    /// Index of the oldest entry in the log
    pub log_first_index: u64,
    /// Index of the last snapshot
    pub snapshot_index: u64,
    /// The build that the masters run
    pub build: Option<String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "JobTotals")]
pub struct JobTotalsJson {
    /// Jobs that have not ended
    pub live: u64,
    /// All jobs
    pub total: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ChunkTotals")]
pub struct ChunkTotalsJson {
    /// Running chunks
    pub running: u64,
    /// Waiting chunks
    pub waiting: u64,
    /// Chunks that have ended
    pub ended: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "WrongClock")]
pub struct WrongClockJson {
    /// UUID of the master
    pub node: Option<String>,
    /// Seconds by which the master's clock is ahead; negative if it is behind
    pub ahead_s: i32,
}

/// Resources that runs reserved from start to end, and how much of them they used
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Usage")]
pub struct UsageJson {
    /// CPUs reserved, or the share of a worker reserved by memory, multiplied by hours. Budgets and
    /// payments are based on this
    pub cpu_hours: f64,
    /// User and system time, in hours
    pub cpu_hours_used: f64,
    /// GiB of memory reserved, multiplied by hours
    pub memory_gib_hours: f64,
    /// Peak memory in GiB, multiplied by hours
    pub memory_gib_hours_used: f64,
    /// GPUs reserved, multiplied by hours
    pub gpu_hours: f64,
    /// Number of chunks that have finished
    pub chunks_finished: u64,
    /// The amount that funds pay for this usage, in ZIG
    pub cost: f64,
}

/// The usage of one user, project, node or day
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "UsageRow")]
pub struct UsageRowJson {
    /// Name of the user, project or node, a day such as 2026-12-27, or a past month such as
    /// 2026-09. Empty for work without a project, and for nodes that are not counted by name
    pub name: String,
    /// The owner of a node; null for the cluster's nodes
    pub owner: Option<String>,
    /// Total usage
    pub usage: UsageJson,
}

/// The maximum usage of an account or a project in each period
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Budget")]
pub struct BudgetJson {
    /// The account or project
    pub name: String,
    /// cpu-hours or gpu-hours
    pub unit: String,
    /// day, week, month or year
    pub per: String,
    /// The budget, in its unit
    pub limit: f64,
    /// Usage in the current period
    pub used: f64,
}

/// The owner of the token with which a request was sent
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Caller")]
pub struct CallerJson {
    /// The name of the account, as in the owner of a job. Null for the account `operator`
    pub account: Option<String>,
    /// The account's id in the ledger, as in the owner of a task
    pub ledger_id: String,
    /// What the token allows
    #[schemars(extend("enum" = words(Scope::ALL)))]
    pub scope: &'static str,
}

/// The share of the cluster that an account currently holds
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "AccountShare")]
pub struct AccountShareJson {
    /// The name of the account. Null for the account `operator`
    pub account: Option<String>,
    /// Resources that the account's running chunks have requested
    pub held: HeldJson,
    /// The account's largest share of the total CPUs, memory or GPUs of all workers, from 0 to 1
    pub share: f64,
    /// The account's weight. Visible only to the account itself and to operators
    pub weight: Option<f64>,
    /// Running chunks
    pub chunks_running: u64,
    /// Waiting chunks
    pub chunks_waiting: u64,
}

/// The results of a job, with a row for each chunk
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ResultTable")]
pub struct ResultTableJson {
    /// The columns, in order
    pub columns: Vec<ResultColumnJson>,
    /// Each row has a member for each column, which is null if it has no value. Parameters are
    /// strings, and so are NaN, Infinity and integers of more than 64 bits
    pub rows: Vec<serde_json::Map<String, Value>>,
    /// With details: the chunk of each row. Otherwise empty
    pub chunks: Vec<ChunkJson>,
    /// Numbers of the chunks whose output cannot be read, so that their rows lack values
    pub unreadable: Vec<u64>,
    /// True if there are too many fields, so that some are only in last_line
    pub omits_fields: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ResultColumn")]
pub struct ResultColumnJson {
    /// Name of the column, unique in the table
    pub name: String,
    /// job and stage (in a table of several jobs), chunk, parameter, field (of a finished chunk's
    /// last JSON object), last_field (of any other chunk's), computed_by, left_out, state, exit_code, seconds, memory_bytes or last_line
    pub kind: &'static str,
    /// True for a parameter whose strings can all be parsed as JSON numbers without loss. False if
    /// one of them is text, or is padded like 007 or 3.10
    pub numeric: bool,
}

macro_rules! into_value {
    ($($object:ident),*) => { $(
        impl From<$object> for Value {
            fn from(object: $object) -> Self {
                json!(object)
            }
        }
    )* };
}

into_value!(
    JobJson,
    UsageRowJson,
    BudgetJson,
    ExplanationJson,
    ChunkJson,
    OutputFileJson,
    StoredFileJson,
    FileRecordJson,
    NodeJson,
    ClusterStatusJson
);
