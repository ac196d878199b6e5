//! The copies of inputs in slots, for copy mode and for machines where no overlay can be mounted.
//!
//! A slot keeps its copy for the next chunk of the job, and its process restores any changed files
//! (`crates/sandbox/src/copy_mode.rs`). The core starts only as many chunks as there is disk space for
//! their copies.

use std::sync::Arc;

use node::disk::free_bytes;
use sandbox::relocation::Relocation;
use sandbox::{CopyOrder, c_string};
use wire::JobId;

use super::chunk_run::ChunkRun;
use crate::core::SlotIndex;
use crate::shell::Shell;
use crate::shell::inputs::stage::StagedJob;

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
    pub(super) fn of(run: &ChunkRun) -> Self {
        Self {
            job: run.job.id,
            staged: run.staged.clone(),
            own_paths: run.own_paths.clone(),
            size: run.staged.copy_size.saturating_add(run.own_copy_size),
        }
    }

    /// True if this run can reuse the copy.
    pub(super) fn serves(&self, run: &ChunkRun) -> bool {
        Arc::ptr_eq(&self.staged, &run.staged)
    }

    /// Returns the command that turns an earlier copy of the job's inputs, if there is one, into
    /// this copy.
    pub(super) fn order(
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

impl Shell {
    /// Disk space available for the copies of all slots, in bytes. Some space is left for outputs.
    pub(crate) fn space_for_copies(&self) -> u64 {
        let cache = self.inputs.counts().cache_bytes;
        let free = free_bytes(self.directory.root());
        let space = free.saturating_add(cache + self.runs.slots.copy_bytes());
        space.saturating_sub(self.disk.free_bytes_min().saturating_mul(2))
    }

    /// Frees space for the copy of a slot's run. Returns false if the run has to wait for more.
    pub(super) fn make_space_for_copy(&mut self, index: SlotIndex) -> bool {
        let slot = self.runs.slots.at(index);
        let run = &slot.current.as_ref().expect("the slot has a run").run;
        let missing = match slot.copy {
            Some(_) => run.own_copy_size,
            None => SlotCopy::of(run).size,
        };
        if missing == 0 {
            return true;
        }

        let promised = self.runs.slots.bytes_being_copied();
        let needed = missing.saturating_add(promised + self.disk.free_bytes_min());
        while free_bytes(self.directory.root()) < needed {
            self.discard_idle_copies(|_| true);
            if self.sweeper.is_busy() {
                return false;
            }
            if !self.inputs.give_way() {
                // If no other run will free space, let the copier find out whether the copy fits.
                return !self.runs.slots.has_other_run_with_copy(index);
            }
        }
        true
    }

    /// Deletes the chosen copies, unless a run uses them.
    pub(crate) fn discard_idle_copies(&mut self, is_chosen: impl Fn(&SlotCopy) -> bool) {
        for slot in self.runs.slots.iter_mut() {
            if slot.current.is_none() && slot.copy.as_ref().is_some_and(&is_chosen) {
                slot.forget_copy();
                // The next run in the slot tries again.
                let _ = slot.clean(&mut self.sweeper);
            }
        }
    }
}
