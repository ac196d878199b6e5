//! Tasks, which are registered container images, and their runs.
//!
//! A run is a job of the engine. The ledger keeps the request, and the result even after the engine
//! has deleted the job.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::Serialize;

use super::id::WorkloadId;
use crate::crypto::sha256;
use crate::word::worded;
use crate::{Digest, Name};

/// Maximum number of executions in one run.
pub const TIMES_MAX: u64 = 1_000_000;
/// Maximum number of runs that are kept. When there are more, the oldest finished run is dropped.
pub(crate) const RUNS_MAX: usize = 100_000;
/// The value of `error` in a READY status that marks the task as a program instead of an image.
pub const PROGRAM: &str = "program";

/// Used instead of `PROGRAM` to mark an image whose import needed a password.
pub const PRIVATE: &str = "private";

worded!(
    /// The state of a task's image. While it is importing, a gateway copies it to the storage
    /// nodes.
    #[derive(Default)]
    TaskStatus {
        #[default]
        Submitted = "SUBMITTED", Importing = "IMPORTING", Ready = "READY", Error = "ERROR"
    }
);

impl TaskStatus {
    pub(crate) fn may_become(self, next: Self) -> bool {
        match self {
            Self::Submitted => matches!(next, Self::Importing | Self::Error),
            Self::Importing => matches!(next, Self::Ready | Self::Error),
            // Another gateway may succeed where the first has failed.
            Self::Error => next == Self::Ready,
            Self::Ready => false,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Task {
    pub repository: String,
    /// The account that registered the task.
    pub owner: Name,
    pub name: String,
    pub status: TaskStatus,
    /// BLAKE3 hash of the stored image. During a refresh, this is still the previous image.
    pub digest: Option<Digest>,
    pub size: u64,
    /// True if the stored file is a program that runs without a container.
    pub is_program: bool,
    /// True if the import needed a password, so that only the owner and operators may run the
    /// image.
    pub is_private: bool,
    pub error: String,
    /// During a refresh, the repository of the previous image. The task reverts to that image if
    /// the import fails.
    pub(crate) previous: Option<String>,
    /// Number of imports requested so far, including retries and refreshes.
    pub imports: u64,
    /// Creation time in seconds since 1970.
    pub created: u64,
    pub updated: u64,
    /// Idempotency key of the request; empty = none.
    pub(crate) key: String,
}

/// A run of a task.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct TaskRun {
    pub task: u64,
    /// The command line. If it is empty, the image's own command is used.
    pub command: Vec<String>,
    pub parameters: Vec<(String, String)>,
    pub times: u64,
    pub researcher: Option<Name>,
    /// Uuid of the job in text order.
    pub job: [u8; 16],
    /// Submission time in microseconds since 1970.
    pub submitted_us: u64,
    pub first_detail: u64,
    /// The result of the run; `None` until its job has ended.
    pub end: Option<TaskRunEnd>,
    pub(crate) key: RequestKey,
}

/// The key by which a repeated request to run a task is recognized.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct RequestKey {
    pub(crate) signer: Name,
    /// The idempotency key that the signer has chosen; empty = none.
    pub(crate) text: String,
}

/// The result of a run: how many executions ended in which state.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize, Serialize,
)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct TaskRunEnd {
    pub finished: u64,
    pub failed: u64,
    pub canceled: u64,
    pub killed: u64,
    /// Start time in microseconds since 1970; 0 if nothing was started.
    pub started_us: u64,
    pub ended_us: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Tasks {
    pub(crate) tasks: BTreeMap<u64, Task>,
    /// Id of the newest task, which may have been removed since.
    pub(crate) last_task: u64,
    pub(crate) runs: BTreeMap<u64, TaskRun>,
    /// Number of the last detail. Each execution of a run is a detail.
    pub(crate) last_detail: u64,
    pub(crate) runs_by_job: BTreeMap<[u8; 16], u64>,
    /// Runs that were requested with an idempotency key.
    pub(crate) runs_by_key: BTreeMap<RequestKey, u64>,
}

impl Tasks {
    /// Adds a run and returns its id.
    pub(crate) fn insert(&mut self, run: TaskRun) -> u64 {
        let id = self.runs.last_key_value().map_or(1, |(last, _)| last + 1);
        self.last_detail += run.times;
        if self.runs.len() >= RUNS_MAX {
            self.forget_oldest();
        }
        self.runs_by_job.insert(run.job, id);
        if !run.key.text.is_empty() {
            self.runs_by_key.insert(run.key.clone(), id);
        }
        self.runs.insert(id, run);
        id
    }

    fn forget_oldest(&mut self) {
        let oldest = self
            .runs
            .iter()
            .find(|(_, run)| run.end.is_some())
            .map(|(id, _)| *id);
        if let Some(run) = oldest.and_then(|id| self.runs.remove(&id)) {
            self.runs_by_job.remove(&run.job);
            self.runs_by_key.remove(&run.key);
        }
    }
}

/// The uuid of the job of a run. It is derived from the command that requests the run.
pub(crate) fn job_of(command: &Digest) -> [u8; 16] {
    job_id(&[b"ZGT1", command])
}

/// The uuid of the job of a reserved container.
pub(crate) fn service_id(id: WorkloadId, seed: &Digest) -> [u8; 16] {
    job_id(&[
        b"ZGR1",
        &id.reservation.to_le_bytes(),
        &id.number.to_le_bytes(),
        seed,
    ])
}

fn job_id(seed: &[&[u8]]) -> [u8; 16] {
    let mut job: [u8; 16] = *sha256(seed).first_chunk().expect("a hash has 32 bytes");
    // Version 8, variant RFC 9562.
    job[6] = job[6] & 0x0f | 0x80;
    job[8] = job[8] & 0x3f | 0x80;
    job
}
