//! A job without a workspace has only its inputs, which a sandbox mounts at their original paths.

use std::path::Path;

use sandbox::{Mount, Source, WorkspaceAreas};
use wire::job::{InputRole, MountKind, WORK_DIRECTORY};

use super::Layout;
use crate::plan::planner::Planner;

pub(super) struct Plain;

impl Layout for Plain {
    fn mounts(&self, planner: &Planner<'_>) -> Vec<Mount> {
        let project = &planner.spec.project;
        let directory = &planner.host.directory;

        let mut mounts = Vec::new();
        for mount in &project.mounts {
            let files = match mount.kind {
                MountKind::ProjectDir => continue,
                MountKind::ChunkFiles => planner.chunk.own_files(directory),
                MountKind::Prefix => planner.chunk.job_files(directory),
            };
            let at = match project.inner_path(mount) {
                Some(inner) => Path::new(WORK_DIRECTORY).join(inner),
                None => mount.path.to_path_buf(),
            };
            let input = InputRole::Mount(&mount.path).path();
            mounts.push(Mount::new(at, Source::Inputs(files), &input).read_only());
        }

        for project_dir in project.project_dir_paths() {
            mounts.push(Mount::new(project_dir, Source::Slot, "work"));
        }
        mounts
    }

    fn areas(&self, _: &Planner<'_>) -> Option<WorkspaceAreas> {
        None
    }
}
