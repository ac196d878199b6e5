//! The primary load balancer's explanation of why a job is waiting.

use crate::quota::QuotaKind;

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Explanation {
    /// Why no further chunk starts now.
    #[bilrost(1)]
    pub obstacle: Obstacle,
    /// Number of accounts with waiting jobs that are served before the job's owner.
    #[bilrost(2)]
    pub accounts_ahead: u64,
    /// Number of the owner's waiting jobs that are served before this one.
    #[bilrost(3)]
    pub jobs_ahead: u64,
    /// The owner's share of the recent usage of all accounts, in billionths.
    #[bilrost(4)]
    pub share: u64,
    /// The owner's weight, in thousandths.
    #[bilrost(5)]
    pub weight: u64,
    /// Number of the job's chunks that hold resources on workers.
    #[bilrost(6)]
    pub holding: u64,
    /// The name of the worker that is reserved for the job's next chunk.
    #[bilrost(7)]
    pub kept_worker: Option<String>,
    /// Time until time limits free enough resources on some worker, in milliseconds. `None` if they
    /// never do, or if another waiting job may get those resources.
    #[bilrost(8)]
    pub capacity_in_ms: Option<u64>,
    /// Workers on which the owner's chunks keep failing, and which get only one chunk at a time.
    #[bilrost(9)]
    pub paused_workers: Vec<PausedWorker>,
    /// Workers that cannot decode the job, and get none of its chunks.
    #[bilrost(10)]
    pub unreadable_on: Vec<String>,
    /// Workers that cannot switch to the job's Unix user, and get none of its chunks.
    #[bilrost(11)]
    pub refused_by: Vec<RefusingWorker>,
    /// Number of the job's running chunks whose time limit cannot be extended.
    #[bilrost(12)]
    pub backfilled: u64,
    /// Workers on which a chunk would fit, but for the programs of other people.
    #[bilrost(13)]
    pub occupied_workers: Vec<OccupiedWorker>,
    /// If no worker is reserved for the job: a worker that is not reserved because its runs without
    /// a time limit are too old to wait for.
    #[bilrost(14)]
    pub open_ended_worker: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Oneof, bilrost::Message)]
pub enum Obstacle {
    /// No chunk waits for a worker, or the next one is about to be sent.
    #[default]
    None,
    /// The load balancer has just taken over, and waits for workers to report their chunks.
    #[bilrost(tag(1), message)]
    TakeOver,
    /// No worker that is up could run a chunk, even if it were idle.
    #[bilrost(tag(2), message)]
    NoWorker { why: String },
    /// The job has reached its own maximum of running chunks.
    #[bilrost(tag(3), message)]
    RunningMax,
    #[bilrost(tag(4), message)]
    Quota {
        kind: QuotaKind,
        held: u64,
        limit: u64,
        /// The amount that one chunk counts against the quota.
        each: u64,
        /// The amount that is reserved for earlier jobs.
        kept: u64,
    },
    #[bilrost(tag(5), message)]
    Pool {
        name: String,
        held: u64,
        size: u64,
        /// The amount that is reserved for earlier jobs.
        kept: u64,
    },
    /// All workers that could run a chunk are busy. `resource` is the resource that most of them
    /// are short of.
    #[bilrost(tag(6), message)]
    Scarce { resource: String },
    /// A worker has free resources, but they are reserved for a chunk that is served earlier.
    #[bilrost(tag(7), message)]
    Kept {
        worker: String,
        /// The longest time limit with which a chunk would start there.
        time_limit_ms: Option<u64>,
    },
    /// The workers with free resources are among `Explanation::paused_workers`.
    #[bilrost(tag(8), message)]
    Paused,
    /// A worker has free resources, but they are reserved for its free GPUs.
    #[bilrost(tag(9), message)]
    KeptForGpus { worker: String },
    /// Other programs leave too little of `resource` for a chunk, even on workers without chunks.
    #[bilrost(tag(10), message)]
    Occupied { resource: String },
}

/// A worker on whose machine other programs occupy resources that a job needs.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct OccupiedWorker {
    #[bilrost(1)]
    pub name: String,
    /// Number of offered GPUs that are occupied, if the job lacks GPUs there.
    #[bilrost(2)]
    pub gpus: Option<u64>,
    /// The bytes that are left for all chunks together, if the job lacks memory there.
    #[bilrost(3)]
    pub memory_left: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct PausedWorker {
    #[bilrost(1)]
    pub name: String,
    #[bilrost(2)]
    pub failures: u32,
    /// True if there is evidence that the worker is at fault.
    #[bilrost(3)]
    pub is_suspect: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RefusingWorker {
    #[bilrost(1)]
    pub name: String,
    /// See `job::user_refusal`.
    #[bilrost(2)]
    pub why: String,
}
