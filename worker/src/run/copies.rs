//! The copies of inputs in slots, for copy mode and for machines where no overlay can be mounted.
//!
//! A slot keeps its copy for the next chunk of the job, and its process restores any changed files
//! (`crates/sandbox/src/copy_mode.rs`). The core starts only as many chunks as there is disk space
//! for their copies.

use std::sync::Arc;

use wire::JobId;

use crate::stage::chunk_run::ChunkRun;
use crate::stage::staged::StagedJob;

/// The copy in the working directory of a slot.
#[derive(Debug)]
pub(crate) struct SlotCopy {
    pub(crate) job: JobId,
    /// The staged job that the copy was made from. A job that is staged again may have other
    /// inputs.
    staged: Arc<StagedJob>,
    /// See `ChunkRun::own_paths`.
    pub(super) own_paths: Vec<Vec<u8>>,
    /// The copy's disk usage, in bytes.
    pub(crate) size: u64,
}

impl SlotCopy {
    pub(crate) fn of(run: &ChunkRun) -> Self {
        Self {
            job: run.job.id,
            staged: run.staged.clone(),
            own_paths: run.own_paths.clone(),
            size: run.staged.copy_size.saturating_add(run.own_copy_size),
        }
    }

    /// True if this run can reuse the copy.
    pub(crate) fn serves(&self, run: &ChunkRun) -> bool {
        Arc::ptr_eq(&self.staged, &run.staged)
    }
}
