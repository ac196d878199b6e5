//! Decides which cached jobs reuse results, and which parts of a workspace are in their keys.

use wire::job::JobSpec;
use wire::workspace::{JobWorkspace, WorkspaceOrigin};

use crate::path::is_in_tmp;

/// False in copy mode, where a program can read the worker's files without a record of it. A
/// program in an image cannot.
pub fn can_reuse(spec: &JobSpec) -> bool {
    !spec.project.is_copy || spec.inputs.image.is_some()
}

/// Returns the part of the workspace's description that is in the keys.
///
/// Roots and directories in place come and go with unrelated directories, rows and workers, and
/// the reads of a run cover those that it has used. A root counts if it gives files another
/// path, or if it is in a private `/tmp`, where a run's failure to find it is not recorded. Such
/// a root is left out if it may be there for another row's input.
pub fn keyed_workspace(spec: &JobSpec) -> Option<JobWorkspace> {
    let project = &spec.project;
    let mut workspace = project.workspace.clone()?;
    workspace.origin = WorkspaceOrigin::default();
    workspace.shared.clear();
    workspace.in_place.clear();

    workspace.roots.retain(|root| {
        let is_private = is_in_tmp(&root.path) && project.chunk_inputs.is_empty();
        project.is_copy || root.path != root.real || is_private
    });
    Some(workspace)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::workspace::WorkspaceRoot;

    #[test]
    fn only_aliases_and_roots_in_tmp_are_in_the_key() {
        let root = |path: &str, real: &str| WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        };
        let named = root("/tmp/data", "/tmp/data");
        let alias = root("/scratch", "/disk/scratch");

        let mut spec = JobSpec::default();
        spec.project.workspace = Some(JobWorkspace {
            roots: vec![
                named.clone(),
                root("/media/usb", "/media/usb"),
                alias.clone(),
            ],
            shared: vec!["/nfs".into()],
            in_place: vec!["/gpfs".into()],
            ..JobWorkspace::default()
        });

        let keyed = JobWorkspace {
            roots: vec![named, alias],
            ..JobWorkspace::default()
        };
        assert_eq!(keyed_workspace(&spec), Some(keyed));
    }
}
