//! All inputs of a job or of a chunk at their final paths, ready to be shown.

use std::os::unix::ffi::OsStrExt;

use wire::job::{MountKind, ROOT_PATH};
use wire::path::as_path;
use wire::workspace::JobWorkspace;

use super::input_file::{InputFile, input_path};
use crate::core::JobDetails;
use crate::host::directory::{WORK_PLACE, WORKSPACE_PLACE};
use crate::mount::PublishedInput;
use crate::plan::files::copy::moves_files;
use crate::plan::places::place_in_workspace;

/// Inputs with their paths relative to `Chunk::job_files`.
pub(super) struct InputLayout {
    /// The job's workspace, if it is mounted.
    pub(super) workspace: Option<PublishedInput>,
    pub(super) files: Vec<InputFile>,
    /// Directories that must exist, because something is mounted there or from there.
    pub(super) directories: Vec<Vec<u8>>,
}

impl InputLayout {
    pub(super) fn new(job: &JobDetails, files: Vec<InputFile>) -> Self {
        let project = &job.spec.project;
        let mut layout = Self {
            workspace: None,
            files,
            directories: vec![WORK_PLACE.to_vec()],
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
        directories
            .extend(inner.map(|path| [WORK_PLACE, b"/", path.as_os_str().as_bytes()].concat()));
        let paths = project
            .mounts
            .iter()
            .map(|mount| &mount.path)
            .chain(&project.project_dir);
        directories.extend(paths.map(|path| [ROOT_PATH, path].concat()));

        // A mount may be a single file.
        let is_file = |path: &Vec<u8>| {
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
        let is_own = |path: &[u8]| {
            let mut own = mounts.iter().filter(|it| it.kind == MountKind::ChunkFiles);
            own.any(|it| path.strip_prefix(ROOT_PATH) == Some(&it.path))
        };
        layout
            .directories
            .retain(|path| !path.starts_with(ROOT_PATH) || is_own(path));
        layout
    }

    /// The inputs in the working directory, each with its path relative to that directory.
    fn in_work(&self) -> impl Iterator<Item = (&[u8], &InputFile)> {
        self.files.iter().filter_map(|input| {
            let inner = as_path(&input.path)
                .strip_prefix(as_path(WORK_PLACE))
                .ok()?;
            Some((inner.as_os_str().as_bytes(), input))
        })
    }

    /// The inputs that a slot copies if it has no overlay. Inputs in the working directory have
    /// relative paths, and inputs in the rest of the workspace have absolute paths.
    pub(super) fn in_slot(&self) -> impl Iterator<Item = (&[u8], &InputFile)> {
        let in_workspace = self.files.iter().filter_map(|input| {
            let path = input.path.strip_prefix(WORKSPACE_PLACE)?;
            Some((if path.is_empty() { b"/" } else { path }, input))
        });
        self.in_work().chain(in_workspace)
    }
}
