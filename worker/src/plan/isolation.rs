//! How the runs of a job are isolated from the machine and from each other.

use std::path::{Path, PathBuf};

use sandbox::{SLOT, WORKSPACE};
use wire::SandboxLevel;
use wire::job::Project;

use super::chunk_run::ChunkRun;
use crate::stage::copy_mode::{moves_files, project_place};

/// The mechanism that gives a run with inputs its own working directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum WorkLayer {
    /// An overlay in the namespace of its sandbox or of its container.
    #[default]
    Overlay,
    /// An overlay on the machine, at `overlay_of`. For a run without a sandbox, and for a Docker
    /// Engine, which mounts only the machine's directories.
    MachineOverlay,
    /// Copies in the slot.
    Copies,
}

/// How programs access their job's workspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WorkspaceMode {
    /// The whole workspace is mounted below `/zg/view`.
    Whole,
    /// Only the project directory is mounted, as `/zg/work`. Used for jobs with an image.
    ProjectDir,
    /// The stored files become plain inputs, and no file requests are made. A job that is not in
    /// copy mode is refused instead.
    Copied,
}

/// How the runs of a job are isolated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Isolation {
    /// The sandbox level of the runs' slot processes.
    pub(crate) level: SandboxLevel,
    pub(crate) has_image: bool,
    pub(crate) layer: WorkLayer,
    /// How programs access the workspace; `None` if the job has no workspace.
    pub(crate) workspace: Option<WorkspaceMode>,
}

impl Isolation {
    /// For a run that has neither a sandbox nor inputs.
    pub(crate) const NONE: Self = Self {
        level: SandboxLevel::None,
        has_image: false,
        layer: WorkLayer::Overlay,
        workspace: None,
    };

    pub(crate) fn has_sandbox(self) -> bool {
        self.level != SandboxLevel::None
    }

    /// True if programs have a root directory of their own.
    pub(crate) fn is_confined(self) -> bool {
        self.has_sandbox() || self.has_image
    }

    /// True if each chunk of this run's job has inputs of its own.
    pub(crate) fn has_inputs_for_each(self, run: &ChunkRun) -> bool {
        let project = &run.job.spec.project;
        let has_own_rows = moves_files(&run.job.spec) && run.staged.has_rows_layer();
        let has_all_rows = self.workspace.is_some() && !has_own_rows;

        let mut results = run.job.spec.inputs.results.iter();
        let mut inputs = project.chunk_inputs.iter();
        // The mount can only trace a run's reads if the run has its own directory there.
        let is_mounted = matches!(
            self.workspace,
            Some(WorkspaceMode::Whole | WorkspaceMode::ProjectDir)
        );
        is_mounted && run.job.spec.cache.is_some()
            || run.job.spec.has_objects()
            || run.job.spec.write_order().is_some()
            || results.any(|result| result.varies(&run.job.spec.template_names()))
            || inputs.any(|it| it.to.is_some() || !has_all_rows)
    }

    /// The project directory, relative to `/zg`.
    pub(crate) fn project_dir_place(self, project: &Project) -> PathBuf {
        if self.has_image {
            "work".into()
        } else {
            project_place(project)
        }
    }

    /// The path at which programs see the subdirectory `zg` of the slot at `slot`.
    pub(crate) fn zg_directory(self, slot: &Path) -> PathBuf {
        if self.is_confined() {
            PathBuf::from(SLOT)
        } else {
            self.machine_overlay(slot)
                .unwrap_or_else(|| slot.join("zg"))
        }
    }

    /// The directory of the machine at which the overlay of the slot at `slot` is mounted.
    pub(crate) fn machine_overlay(self, slot: &Path) -> Option<PathBuf> {
        (self.layer == WorkLayer::MachineOverlay).then(|| crate::host::directory::overlay_of(slot))
    }
}

/// The location of a path from the user's machine, relative to `/zg`.
pub(crate) fn place_in_workspace(path: &Path) -> PathBuf {
    Path::new(WORKSPACE)
        .iter()
        .chain(path.iter().skip(1))
        .collect()
}
