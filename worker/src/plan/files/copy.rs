//! The layout of copy mode, in which files are at other paths. See `CopyPaths`.

use job::is_in_tmp;
use sandbox::{CopyOrder, Mount, Source, WorkspaceAreas};
use wire::workspace::JobWorkspace;

use super::{Layout, areas_of};
use crate::plan::planner::Planner;

pub(super) struct Moved;

impl Layout for Moved {
    /// Only the shared directories that the sandbox's `/tmp` would hide.
    fn mounts(&self, planner: &Planner<'_>) -> Vec<Mount> {
        let workspace = planner.spec.project.workspace.iter();
        let paths =
            workspace.flat_map(|workspace| workspace.shared.iter().chain(&workspace.in_place));
        paths
            .filter(|path| is_in_tmp(path))
            .map(|path| Mount::new(path, Source::OptionalHost, path))
            .collect()
    }

    /// The files of rows may be in the mirror even without a workspace.
    fn areas(&self, planner: &Planner<'_>) -> Option<WorkspaceAreas> {
        let workspace = planner.spec.project.workspace.as_ref();
        Some(areas_of(
            planner,
            workspace.unwrap_or(&JobWorkspace::default()),
        ))
    }
}

/// Turns the slot's earlier copy of the job's inputs, if there is one, into the copy of this run.
pub(super) fn order(planner: &Planner<'_>) -> CopyOrder {
    CopyOrder {
        renewed: [planner.staged.own_paths, planner.slot.earlier_paths].concat(),
        relocation: planner.paths.relocation(&planner.zg),
    }
}
