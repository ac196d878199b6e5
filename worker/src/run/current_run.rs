//! The run in a slot, and its progress.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use image::Port;
use sandbox::relocation::Relocation;
use sandbox::{Credentials, WorkspaceAreas};
use wire::record::RunTotals;

use crate::core::Take;
use crate::plan::chunk_run::ChunkRun;
use crate::plan::isolation::Isolation;
use crate::stage::images::UnpackedImage;

/// The run that occupies a slot.
#[derive(Debug)]
pub(crate) struct CurrentRun {
    pub(crate) run: ChunkRun,
    /// The user that the program was started as; `None` = the worker's user.
    pub(crate) ids: Option<Credentials>,
    /// Which outputs are collected. Set once the program has ended.
    pub(crate) take: Option<Take>,
    /// True once the run was sent SIGTERM or SIGKILL.
    pub(crate) is_ending: bool,
    /// The container image that the program runs in.
    pub(crate) image: Option<Arc<UnpackedImage>>,
    /// Working directory of the program, unless it is the slot's own; for a container, the path
    /// inside it.
    pub(crate) foreign_directory: Option<PathBuf>,
    /// The open port of a reserved container.
    pub(crate) port: Option<Port>,
    /// The reason why the program could not be started.
    pub(crate) not_started: Option<String>,
    /// A message to append to the program's standard error.
    pub(crate) note: Option<String>,
    /// True while a stager prepares the run's files.
    pub(crate) is_staging: bool,
    /// The reason for killing the run, if it filled the disk.
    pub(crate) overfull: Option<String>,
    /// True once the program has started: from then on the spool files contain its output.
    pub(crate) has_started: bool,
    /// The run's accumulated resource usage; `None` until it is first measured.
    pub(crate) totals: Option<RunTotals>,
    /// The number of the mount that has the run's inputs; see `Mount::current`.
    pub(crate) mount: Option<u64>,
    pub(crate) isolation: Isolation,
    /// The locations of the workspace's files in the slot, if the job has a workspace.
    pub(crate) workspace_areas: Option<WorkspaceAreas>,
    /// Number of bytes that the run's copier has to write. Applies only until the program has
    /// started.
    pub(crate) bytes_being_copied: u64,
    /// The CPUs that the run may use.
    pub(crate) cpus: Vec<u32>,
    /// See `StartProgram::lease_end`.
    pub(crate) lease_end: Option<u64>,
    /// Lengths of the standard output and error that were last saved, in bytes.
    pub(crate) saved: (u64, u64),
    /// The number of the save that is being uploaded, and the stream lengths that it covers.
    pub(crate) saving: Option<(u64, (u64, u64))>,
    /// True once the run is written to the slot's `RunRecord`.
    pub(crate) is_recorded: bool,
}

impl CurrentRun {
    pub(crate) fn new(run: ChunkRun, isolation: Isolation) -> Self {
        let workspace_areas = run.workspace_areas(isolation);
        Self {
            workspace_areas: workspace_areas.expect("the paths of a workspace were checked"),
            run,
            ids: None,
            take: None,
            is_ending: false,
            image: None,
            foreign_directory: None,
            port: None,
            not_started: None,
            note: None,
            is_staging: false,
            overfull: None,
            has_started: false,
            totals: None,
            mount: None,
            isolation,
            bytes_being_copied: 0,
            cpus: Vec::new(),
            lease_end: None,
            saved: (0, 0),
            saving: None,
            is_recorded: false,
        }
    }

    /// Adds a note that lists the hidden files that the job has looked for, because they may
    /// explain its failure.
    pub(crate) fn note_hidden_paths(&mut self) {
        let workspace = self.run.staged.mounted_workspace();
        let hidden = workspace
            .map(|workspace| workspace.hidden_paths())
            .unwrap_or_default();
        if hidden.is_empty() || self.note.is_some() {
            return;
        }

        let paths: Vec<_> = hidden.iter().map(|path| path.to_string_lossy()).collect();
        self.note = Some(format!(
            "the job has looked for hidden files: {}. See: zg allow --help",
            paths.join(", ")
        ));
    }

    /// Returns the relocation if the job's files have other paths, in the slot at `slot`.
    pub(crate) fn relocation(&self, slot: &Path) -> Option<Relocation> {
        let zg = self.isolation.zg_directory(slot);
        self.run.copy_paths().relocation(&zg)
    }
}
