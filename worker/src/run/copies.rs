//! The copies of inputs in slots, for copy mode and for machines where no overlay can be mounted.
//!
//! A slot keeps its copy for the next chunk of the job, and its process restores any changed files
//! (`crates/sandbox/src/copy_mode.rs`). The core starts only as many chunks as there is disk space
//! for their copies.

use std::sync::Arc;

use sandbox::relocation::Relocation;
use sandbox::{CopyOrder, c_string};
use wire::JobId;

use crate::plan::chunk_run::ChunkRun;
use crate::stage::stage::StagedJob;

/// The copy in the working directory of a slot.
#[derive(Debug)]
pub(crate) struct SlotCopy {
    pub(crate) job: JobId,
    /// The staged job that the copy was made from. A job that is staged again may have other
    /// inputs.
    staged: Arc<StagedJob>,
    /// See `ChunkRun::own_paths`.
    own_paths: Vec<Vec<u8>>,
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

    /// Returns the command that turns an earlier copy of the job's inputs, if there is one, into
    /// this copy.
    pub(crate) fn order(
        &self,
        earlier: Option<&Self>,
        relocation: Option<Relocation>,
    ) -> CopyOrder {
        let of_earlier = earlier.into_iter().flat_map(|copy| &copy.own_paths);
        let paths = self.own_paths.iter().chain(of_earlier);
        let renewed = paths.map(|path| c_string(&**path).expect("the path was checked"));
        CopyOrder {
            renewed: renewed.collect(),
            relocation,
        }
    }
}
