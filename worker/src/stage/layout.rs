//! All inputs of a job or of a chunk at their final paths, ready to be shown.

use std::path::{Path, PathBuf};

use sandbox::copy_path;
use wire::job::{InputRole, MountKind};
use wire::path::RelativePath;
use wire::workspace::JobWorkspace;

use super::input_file::{InputFile, input_path};
use crate::core::JobDetails;
use crate::host::directory::WORK_PLACE;
use crate::mount::PublishedInput;
use crate::plan::copy_paths::moves_files;
use crate::plan::places::place_in_workspace;

/// Inputs with their paths relative to `Chunk::job_files`.
pub(super) struct InputLayout {
    /// The job's workspace, if it is mounted.
    pub(super) workspace: Option<PublishedInput>,
    pub(super) files: Vec<InputFile>,
    /// Directories that must exist, because something is mounted there or from there.
    pub(super) directories: Vec<RelativePath>,
}

impl InputLayout {
    pub(super) fn new(job: &JobDetails, files: Vec<InputFile>) -> Self {
        let project = &job.spec.project;
        let mut layout = Self {
            workspace: None,
            files,
            directories: vec![WORK_PLACE.into()],
        };
        if moves_files(&job.spec) {
            let home = project.workspace.as_ref().and_then(JobWorkspace::home);
            let place = home.map(|home| input_path(&place_in_workspace(home)));
            layout.directories.extend(place);
            return layout;
        }
        if project.workspace.is_some() {
            return layout;
        }

        let directories = &mut layout.directories;
        let inner = project
            .mounts
            .iter()
            .filter_map(|mount| project.inner_path(mount));
        directories.extend(inner.map(|path| Path::new(WORK_PLACE).join(path).into()));
        let paths = project
            .mounts
            .iter()
            .map(|mount| &mount.path)
            .chain(&project.project_dir);
        directories.extend(paths.map(|path| InputRole::Mount(path).path()));

        // A mount may be a single file.
        let is_file = |path: &RelativePath| {
            layout
                .files
                .iter()
                .any(|it| !it.is_tree && it.path == *path)
        };
        directories.retain(|path| !is_file(path));
        layout
    }

    /// The layout of the inputs that only one chunk has.
    pub(super) fn of_chunk(job: &JobDetails, files: Vec<InputFile>) -> Self {
        let mut layout = Self::new(job, files);
        let mounts = &job.spec.project.mounts;
        layout.directories.retain(|path| {
            let InputRole::Mount(path) = InputRole::of(path.as_bytes()) else {
                return true;
            };
            let mut own = mounts
                .iter()
                .filter(|mount| mount.kind == MountKind::ChunkFiles);
            own.any(|mount| *mount.path == *path)
        });
        layout
    }

    /// The inputs that a slot copies if it has no overlay, each with its `copy_path`.
    pub(super) fn in_slot(&self) -> impl Iterator<Item = (PathBuf, &InputFile)> {
        self.files.iter().filter_map(|input| {
            let place = input.path.strip_prefix("zg").ok()?;
            Some((copy_path(place), input))
        })
    }
}
