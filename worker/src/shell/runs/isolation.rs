//! How the runs of a job are separated from the machine and from each other.

use std::path::{Path, PathBuf};

use sandbox::{SLOT, VIEW};
use wire::SandboxLevel;
use wire::job::{MountKind, Project};
use wire::view::JobView;

use super::chunk_run::ChunkRun;

/// What gives a run with inputs a working directory of its own.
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

/// How programs get the view of their job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ViewMode {
    /// All of it is mounted, below `/zg/view`.
    Whole,
    /// Its folder is mounted as `/zg/work`. For an image.
    Folder,
    /// What is stored becomes plain inputs, and nothing is asked for later.
    Copied,
}

/// How the runs of a job are separated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Isolation {
    /// The sandbox of their slot processes.
    pub(crate) level: SandboxLevel,
    pub(crate) has_image: bool,
    pub(crate) layer: WorkLayer,
    /// `None` = the job has no view.
    pub(crate) view: Option<ViewMode>,
}

impl Isolation {
    /// For a run that has neither a sandbox nor inputs.
    pub(crate) const NONE: Self = Self {
        level: SandboxLevel::None,
        has_image: false,
        layer: WorkLayer::Overlay,
        view: None,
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
        let withholds_rows = run.staged.withholds_rows();
        // Without a sandbox, the machine must have the rows that lie outside the folder.
        let mut mounts = project.mounts.iter();
        let checks_rows = !self.is_confined() && mounts.any(|it| it.kind == MountKind::ChunkFiles);
        let has_all_rows = self.view.is_some() && !withholds_rows && !checks_rows;

        let mut results = run.job.spec.inputs.results.iter();
        let mut inputs = project.chunk_inputs.iter();
        // Only a directory of its own in the mount tells what a run reads.
        let is_mounted = matches!(self.view, Some(ViewMode::Whole | ViewMode::Folder));
        is_mounted && run.job.spec.cache.is_some()
            || run.job.spec.has_objects()
            || run.job.spec.write_order().is_some()
            || results.any(|result| result.is_same_chunk)
            || inputs.any(|it| it.to.is_some() || !has_all_rows)
    }

    /// The directory of the job's folder, relative to `/zg`.
    pub(crate) fn folder_place(self, project: &Project) -> PathBuf {
        let view = project.view.as_ref();
        match view.and_then(JobView::folder) {
            Some(folder) if self.view == Some(ViewMode::Whole) => place_in_view(folder),
            Some(_) | None => "work".into(),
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
        (self.layer == WorkLayer::MachineOverlay).then(|| crate::shell::directory::overlay_of(slot))
    }
}

/// The software inside a job's folder, by its paths in there.
pub(crate) fn environments_in(project: &Project) -> impl Iterator<Item = &Path> {
    let mounts = project.mounts.iter();
    mounts
        .filter(|mount| matches!(mount.kind, MountKind::Software | MountKind::Prefix))
        .filter_map(|mount| project.inner_path(mount))
}

/// The place of a path of the user's machine, relative to `/zg`.
pub(crate) fn place_in_view(path: &Path) -> PathBuf {
    Path::new(VIEW).iter().chain(path.iter().skip(1)).collect()
}
