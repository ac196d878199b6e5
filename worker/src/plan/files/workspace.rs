//! A mounted workspace: a sandbox shows its parts at their original paths, between the worker's own
//! directories.
//!
//! The workspace is in the run's overlay, below `/zg/view`. A cached run has the machine's own
//! directories there too, below `/zg/machine`, and they are mounted over the real ones. The worker's
//! mount then sees what the run reads in them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use job::TMP_DIRECTORIES;
use job::{can_be_covered, is_in_tmp};
use sandbox::{MACHINE, Mount, Source, WorkspaceAreas};
use wire::job::WORK_DIRECTORY;
use wire::workspace::JobWorkspace;

use super::{Layout, areas_of};
use crate::plan::machine::MachineLayout;
use crate::plan::places::{
    in_place_directories, in_place_directory_of, is_inside, own_roots, place_in_workspace,
};
use crate::plan::planner::Planner;

pub(super) struct Mounted;

impl Layout for Mounted {
    fn mounts(&self, planner: &Planner<'_>) -> Vec<Mount> {
        let workspace = planner
            .spec
            .project
            .workspace
            .as_ref()
            .expect("it has this layout");
        let machine = planner.staged.machine;
        let mut mounts = mounts_at(workspace, roots(planner, workspace), machine);

        // The inputs in place of a cached run are compared as a whole, so their reads need not pass
        // through the mount.
        for path in planner.staged.named_inputs {
            if let Some(view) = machine.filter(|view| view.is_native(path)) {
                mounts.push(Mount {
                    masked: view.hidden_in(path).map(Path::to_owned).collect(),
                    ..Mount::new(path, Source::HostInput, path).read_only()
                });
            }
        }
        mounts
    }

    fn areas(&self, planner: &Planner<'_>) -> Option<WorkspaceAreas> {
        let workspace = planner.spec.project.workspace.as_ref()?;
        Some(WorkspaceAreas {
            roots: listed_roots(workspace)
                .into_iter()
                .map(|(path, _)| path.to_owned())
                .collect(),
            ..areas_of(planner, workspace)
        })
    }
}

/// The roots of a workspace, each with its real path. A temporary directory stands for the roots in
/// it, so that programs can remove those.
fn listed_roots(workspace: &JobWorkspace) -> Vec<(&Path, &Path)> {
    let temporary = temporary_directories(workspace);
    let roots = workspace
        .roots
        .iter()
        .map(|root| (&*root.path, &*root.real));
    let apart = roots.filter(|(path, _)| !temporary.clone().any(|tmp| path.starts_with(tmp)));
    apart
        .chain(temporary.clone().map(|tmp| (tmp, tmp)))
        .collect()
}

/// See `JobWorkspace::temporary`. Anybody can write a job, so other paths are ignored.
fn temporary_directories(workspace: &JobWorkspace) -> impl Iterator<Item = &Path> + Clone {
    let known = TMP_DIRECTORIES.map(Path::new).into_iter();
    known.filter(|tmp| workspace.temporary.iter().any(|path| path == *tmp))
}

/// The paths at which programs see the workspace, each with its real path.
fn roots<'a>(planner: &Planner<'a>, workspace: &'a JobWorkspace) -> Vec<(&'a Path, &'a Path)> {
    let mut roots = listed_roots(workspace);

    // Java reads the user database instead of `$HOME`.
    let listed = planner.listed_home();
    let home = workspace
        .home()
        .filter(|home| workspace.root_of(home).is_some());
    let Some((listed, home)) = listed.zip(home) else {
        return roots;
    };

    // The user's computer may have a directory of that name too. It gives way unless the job
    // has files in it.
    let stored = planner.staged.workspace;
    let is_unused =
        !home.starts_with(listed) && !stored.is_some_and(|it| it.has_entries_in(listed));
    let paths = roots.iter().map(|(path, _)| *path);
    let is_taken = paths
        .filter(|path| *path != listed || !is_unused)
        .chain(in_place_directories(workspace))
        .any(|path| path.starts_with(listed) || listed.starts_with(path));
    if !is_taken && can_be_covered(listed) && !job::has_host_options(planner.spec) {
        roots.retain(|(path, _)| *path != listed);
        roots.push((listed, home));
    }
    roots
}

/// The mounts of a workspace that is seen at `tops`, and of the worker's directories around it.
fn mounts_at<'a>(
    workspace: &'a JobWorkspace,
    mut tops: Vec<(&'a Path, &'a Path)>,
    machine: Option<&'a MachineLayout>,
) -> Vec<Mount> {
    for path in in_place_directories(workspace) {
        // Any other directory is visible already. Its file server may not respond.
        let needs_mount = is_in_tmp(path)
            || tops.iter().any(|(top, _)| path.starts_with(top))
            || masked_in(workspace, path).next().is_some()
            || workspace.shared.iter().any(|it| it == path);
        if needs_mount {
            tops.push((path, path));
        }
    }
    for path in machine.iter().flat_map(|view| view.mounted_paths()) {
        if tops.iter().all(|(top, _)| *top != path) {
            tops.push((path, path));
        }
    }
    let project_dir = workspace.project_dir();
    tops.extend(project_dir.map(|real| (Path::new(WORK_DIRECTORY), real)));

    // These are the places at which the workspace and the worker's file system alternate.
    let is_in_place = |path: &Path| in_place_directory_of(workspace, path).is_some();
    let borders: Vec<&Path> = own_roots(workspace)
        .chain(in_place_directories(workspace))
        .filter(|path| is_in_place(path) != path.parent().is_some_and(is_in_place))
        .collect();

    // Each alias of a directory needs its own mounts for the borders inside it.
    let mut real_paths = BTreeMap::new();
    for (top, real) in tops {
        real_paths.insert(top.to_owned(), real);
        for border in &borders {
            if let Ok(inner) = border.strip_prefix(real) {
                real_paths.insert(top.iter().chain(inner).collect(), border);
            }
        }
    }

    let mut mounts = Vec::new();
    for (at, real) in real_paths {
        if !machine.is_some_and(|view| view.comes_with_parent(real)) {
            mounts.push(mount_of(workspace, machine, real, at));
        }
    }
    mounts
}

/// Shows a real path at `at`: from the workspace, or else from the worker's own file system. A
/// cached run reads that file system through `machine`.
fn mount_of(
    workspace: &JobWorkspace,
    machine: Option<&MachineLayout>,
    real: &Path,
    at: PathBuf,
) -> Mount {
    if let Some(real) = machine.and_then(|view| view.real_path(real)) {
        let place = Path::new(MACHINE).iter().chain(real.iter().skip(1));
        return Mount::new(at, Source::Slot, PathBuf::from_iter(place));
    }
    let Some(directory) = in_place_directory_of(workspace, real) else {
        return Mount::new(at, Source::Slot, place_in_workspace(real));
    };

    let is_declared = workspace.shared.iter().any(|shared| shared == directory);
    let source = if is_declared {
        Source::Host
    } else {
        Source::OptionalHost
    };
    Mount {
        masked: masked_in(workspace, real).map(Path::to_owned).collect(),
        ..Mount::new(at, source, real)
    }
}

/// The hidden paths inside a directory of the worker, relative to it.
fn masked_in<'a>(workspace: &'a JobWorkspace, real: &'a Path) -> impl Iterator<Item = &'a Path> {
    // This runs for each directory of the worker at each start, so the cheap test comes first.
    let hidden = workspace.hidden.iter().map(|path| &**path);
    hidden
        .filter(move |path| is_inside(path, real))
        .filter(|path| in_place_directory_of(workspace, path).is_some())
        .filter_map(move |path| path.strip_prefix(real).ok())
}

#[cfg(test)]
mod tests {
    use wire::workspace::WorkspaceRoot;

    use super::*;

    /// Describes each mount of a job as `AT <- SOURCE`, followed by its masked paths.
    fn mounts_of(workspace: &JobWorkspace) -> Vec<String> {
        let mounts = mounts_at(workspace, listed_roots(workspace), None);

        let mut lines = Vec::new();
        for mount in mounts {
            let mut words = vec![mount.at, "<-".into(), Path::new("/zg").join(mount.path)];
            words.extend(mount.masked);
            let words: Vec<_> = words.iter().map(|it| it.to_string_lossy()).collect();
            lines.push(words.join(" "));
        }
        lines
    }

    fn root(path: &str, real: &str) -> WorkspaceRoot {
        WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        }
    }

    #[test]
    fn a_directory_of_the_worker_is_mounted_only_if_something_would_hide_it() {
        let workspace = JobWorkspace {
            roots: vec![root("/data", "/data")],
            in_place: vec!["/data/nfs".into(), "/gpfs".into(), "/tmp/s".into()],
            ..JobWorkspace::default()
        };

        assert_eq!(
            mounts_of(&workspace),
            [
                "/data <- /zg/view/data",
                "/data/nfs <- /data/nfs",
                "/tmp/s <- /tmp/s"
            ]
        );
    }

    #[test]
    fn a_project_in_a_shared_home_stays_private_under_each_alias() {
        let workspace = JobWorkspace {
            project_dir: Some("/gpfs/ann/p".into()),
            roots: vec![root("/gpfs/ann/p", "/gpfs/ann/p"), root("/h", "/gpfs/ann")],
            in_place: vec!["/gpfs".into()],
            hidden: vec!["/gpfs/ann/.ssh".into(), "/gpfs/ann/p/key".into()],
            ..JobWorkspace::default()
        };

        assert_eq!(
            mounts_of(&workspace),
            [
                "/gpfs <- /gpfs ann/.ssh",
                "/gpfs/ann/p <- /zg/view/gpfs/ann/p",
                "/h <- /gpfs/ann .ssh",
                "/h/p <- /zg/view/gpfs/ann/p",
                "/zg/work <- /zg/view/gpfs/ann/p"
            ]
        );
    }
}
