//! The records of jobs and of their chunks.

use std::collections::BTreeMap;

use crate::job::{JobControl, JobStudy, Requirements, Tags};
use crate::result::ChunkResult;
use crate::usage::{BudgetRecord, MeteredUse};
use crate::{
    AccountId, ArraySpec, ChunkSet, ChunkState, DependencyKind, FileId, JobId, JobState, NodeId,
    WallTime,
};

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
    /// Total size in bytes of the job's inputs and outputs that are still stored. Other jobs may
    /// share them. Counting takes long, so it is `None` until the job has ended or storage is full.
    #[bilrost(35)]
    pub stored: Option<u64>,
    /// True while a storage node is full.
    #[bilrost(40)]
    pub is_storage_full: bool,
    /// When the job and its files will be deleted; `None` if the job has not ended, or stays.
    #[bilrost(41)]
    pub expires_at: Option<WallTime>,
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
    /// If chunks were aborted because a dependency was not met: the number of the job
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
    pub tags: Tags,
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
    /// True if `zg job keep` exempts the job from expiry.
    #[bilrost(42)]
    pub is_kept: bool,
    /// True if the job has ended with result files, which its owner has never downloaded completely.
    #[bilrost(43)]
    pub awaits_download: bool,
    /// True if the job, or a job of the graph, has resumed earlier jobs. See `query::GetStudy`.
    #[bilrost(44)]
    pub is_resumed: bool,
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
            is_storage_full: false,
            expires_at: None,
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
            tags: Tags::new(),
            wrong_chunk: None,
            ran_on_own_workers: false,
            has_chunk_ids: false,
            open_file_requests: 0,
            is_kept: false,
            awaits_download: false,
            is_resumed: false,
        }
    }
}

/// What a job has taken over from earlier jobs.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct StudyRecord {
    #[bilrost(1)]
    pub study: JobStudy,
    /// The kept results, by the number of the job that has computed them.
    #[bilrost(2)]
    pub origins: BTreeMap<u64, KeptResults>,
}

/// The results that a job has from one earlier job, which may have been deleted since.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct KeptResults {
    #[bilrost(1)]
    pub chunks: ChunkSet,
    /// The layers with the code of that job, in their order.
    #[bilrost(tag(2), encoding(packed))]
    pub layers: Vec<FileId>,
}

impl KeptResults {
    /// Returns the number of the job that has computed a chunk, if `origins` has the chunk.
    pub fn origin_of(origins: &BTreeMap<u64, Self>, chunk: u32) -> Option<u64> {
        let found = origins.iter().find(|(_, kept)| kept.chunks.contains(chunk));
        found.map(|(number, _)| *number)
    }
}

/// A dependency of a job. It is displayed as `KIND:JOB` or `KIND:JOB.CHUNK`.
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

/// The chunks of a job in one state.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StateRecord {
    #[bilrost(1)]
    pub state: ChunkState,
    #[bilrost(2)]
    pub chunks: ChunkSet,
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
