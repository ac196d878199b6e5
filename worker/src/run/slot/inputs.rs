//! What a slot keeps of a job's inputs from one run to the next.
//!
//! A slot keeps its copy for the next chunk of the job, and its process restores any changed files
//! (`crates/sandbox/src/backend/copies.rs`). The core starts only as many chunks as there is disk
//! space for their copies.

use std::path::PathBuf;
use std::sync::Arc;

use sandbox::{BackendOrder, copy_path};
use wire::JobId;

use super::Slot;
use crate::host::sweep::Sweeper;
use crate::stage::chunk_run::ChunkRun;
use crate::stage::staged::StagedJob;

#[derive(Debug)]
pub(super) enum SlotInputs {
    None,
    /// `/zg` may have the overlay's copies of directories of these inputs, even if it is reset. See
    /// `directories_of`.
    Overlay(JobId),
    /// The working directory has copies, which cleaning leaves there.
    Copies {
        job: JobId,
        /// The staged job that the copy was made from. A job that is staged again may have other
        /// inputs.
        staged: Arc<StagedJob>,
        /// See `ChunkRun::own_paths`.
        own_paths: Vec<PathBuf>,
        /// The copy's disk usage, in bytes.
        size: u64,
    },
}

impl SlotInputs {
    pub(super) fn own_paths(&self) -> &[PathBuf] {
        match self {
            Self::Copies { own_paths, .. } => own_paths,
            Self::None | Self::Overlay(_) => &[],
        }
    }

    /// Records that the slot's directories were replaced.
    pub(super) fn forget_overlay(&mut self) {
        if let Self::Overlay(_) = self {
            *self = Self::None;
        }
    }
}

impl Slot {
    fn run(&self) -> &ChunkRun {
        &self.current.as_ref().expect("the slot has a run").run
    }

    pub(crate) fn has_copy(&self) -> bool {
        matches!(self.inputs, SlotInputs::Copies { .. })
    }

    /// The disk usage of the slot's copy, in bytes.
    pub(crate) fn copy_size(&self) -> u64 {
        match self.inputs {
            SlotInputs::Copies { size, .. } => size,
            SlotInputs::None | SlotInputs::Overlay(_) => 0,
        }
    }

    /// Makes the next cleaning empty the working directory.
    pub(crate) fn forget_copy(&mut self) {
        self.inputs = SlotInputs::None;
        self.is_reset = false;
        self.is_clean = false;
    }

    /// Like `forget_copy`, unless the slot's run can reuse what the slot has.
    pub(crate) fn forget_other_inputs(&mut self) {
        let is_reusable = match &self.inputs {
            SlotInputs::None => true,
            SlotInputs::Overlay(inputs) => *inputs == directories_of(self.run()),
            SlotInputs::Copies { staged, .. } => Arc::ptr_eq(staged, &self.run().staged),
        };
        if !is_reusable {
            self.forget_copy();
        }
    }

    /// The number of bytes that must be written before the slot's run can start.
    pub(crate) fn bytes_to_copy(&self) -> u64 {
        let run = self.run();
        if self.has_copy() {
            run.own_copy_size
        } else {
            whole_size(run)
        }
    }

    /// Records that the slot's run starts with this backend.
    pub(crate) fn note_inputs(&mut self, backend: &BackendOrder) {
        let bytes = self.bytes_to_copy();
        let current = self.current.as_mut().expect("the slot has a run");
        current.bytes_being_copied = bytes;

        let run = &current.run;
        self.inputs = match backend {
            BackendOrder::None => return,
            BackendOrder::Overlay(_) => SlotInputs::Overlay(directories_of(run)),
            BackendOrder::Copies(_) => SlotInputs::Copies {
                job: run.job.id,
                staged: run.staged.clone(),
                own_paths: run.own_paths.clone(),
                size: whole_size(run),
            },
        };
    }

    /// Deletes the copy if no run uses it, and if it belongs to `chosen` or that is `None`.
    pub(crate) fn discard_idle_copy(&mut self, chosen: Option<JobId>, sweeper: &mut Sweeper) {
        if let SlotInputs::Copies { job, .. } = self.inputs
            && self.current.is_none()
            && chosen.is_none_or(|chosen| chosen == job)
        {
            self.forget_copy();
            // The next run in the slot tries again.
            let _ = self.clean(sweeper);
        }
    }
}

/// Identifies the inputs whose directories a run may find or leave in a slot. All runs of a job have
/// the same working directory, unless an input of their own replaces it.
fn directories_of(run: &ChunkRun) -> JobId {
    let directory = copy_path(&run.plan.work_place);
    if run.own_paths.iter().any(|own| directory.starts_with(own)) {
        run.inputs
    } else {
        run.job.id
    }
}

/// It is 0 for a run without copies.
fn whole_size(run: &ChunkRun) -> u64 {
    run.staged.copy_size.saturating_add(run.own_copy_size)
}
