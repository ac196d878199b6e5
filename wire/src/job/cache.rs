//! Cached jobs: a chunk whose work was done before reuses the earlier result.
//!
//! There is no global index. A job names some earlier jobs, and each result of a cached job has a
//! key and a list of the files that it read (`content::reads`). See
//! `doc/internals/decisions/0023-reusing-results.md`.

use crate::{Hash, JobId};

/// Maximum number of earlier jobs whose results a job may reuse.
pub const EARLIER_JOBS_MAX: usize = 32;

/// The settings of a job that reuses results, and whose results can be reused.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobCache {
    /// Cached jobs of the same owner, newest first. They cannot be deleted before this job has
    /// ended.
    #[bilrost(tag(1), encoding(packed))]
    pub earlier: Vec<JobId>,
    /// True if the owner has chosen `earlier`, and false if they are the newest jobs with the same
    /// name or command.
    #[bilrost(2)]
    pub is_chosen: bool,
    /// The absolute paths of the inputs that all chunks use in place. A worker compares their
    /// names, sizes and times. `Project::chunk_inputs` has the inputs of single chunks.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub in_place_inputs: Vec<Vec<u8>>,
}

impl JobCache {
    /// Returns true if the job reuses no result, but its own can be reused.
    pub fn is_refresh(&self) -> bool {
        self.is_chosen && self.earlier.is_empty()
    }
}

/// The part of a result that only cached jobs have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct CacheMark {
    /// Hash of the chunk's command, environment variables and inputs, but not of its workspace.
    #[bilrost(1)]
    pub key: Hash,
    /// True if no program ran: the outputs come from an earlier job's chunk with the same key.
    #[bilrost(2)]
    pub is_reused: bool,
}
