//! Where the paths of the user's computer are on this worker: in the slot, or in place.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sandbox::WORKSPACE;
use wire::job::Project;
use wire::path::is_within;
use wire::workspace::JobWorkspace;

/// The project directory of a job without an image, relative to `/zg`.
pub(crate) fn project_place(project: &Project) -> PathBuf {
    let workspace = project.workspace.as_ref();
    let project_dir = workspace.and_then(JobWorkspace::project_dir);
    project_dir.map_or("work".into(), place_in_workspace)
}

/// The location of a path from the user's machine, relative to `/zg`.
pub(crate) fn place_in_workspace(path: &Path) -> PathBuf {
    Path::new(WORKSPACE)
        .iter()
        .chain(path.iter().skip(1))
        .collect()
}

/// The working directory, given the path of the project directory.
pub(super) fn in_subdirectory(project: &Project, project_dir: &Path) -> PathBuf {
    project_dir.iter().chain(project.subdirectory()).collect()
}

/// The project directory, and the roots that are not aliases.
pub(crate) fn own_roots(workspace: &JobWorkspace) -> impl Iterator<Item = &Path> {
    let roots = workspace.roots.iter().filter(|root| root.path == root.real);
    let roots = roots.map(|root| &*root.real);
    roots.chain(workspace.project_dir())
}

/// The directories that come from the worker's own file system. The project directory never does.
pub(crate) fn in_place_directories(workspace: &JobWorkspace) -> impl Iterator<Item = &Path> {
    let paths = workspace.shared.iter().chain(&workspace.in_place);
    let paths = paths.map(|path| &**path);
    paths.filter(|path| Some(*path) != workspace.project_dir())
}

/// Returns the worker's directory that contains a real path, unless a deeper root contains it.
pub(crate) fn in_place_directory_of<'a>(
    workspace: &'a JobWorkspace,
    real: &Path,
) -> Option<&'a Path> {
    let directory = in_place_directories(workspace)
        .filter(|directory| is_inside(real, directory))
        .max_by_key(|directory| directory.as_os_str().len())?;

    let is_deeper = |root: &Path| root != directory && root.starts_with(directory);
    let is_in_root = own_roots(workspace).any(|root| real.starts_with(root) && is_deeper(root));
    (!is_in_root).then_some(directory)
}

/// Like `Path::starts_with` for real paths, and many times faster.
pub(super) fn is_inside(path: &Path, directory: &Path) -> bool {
    is_within(
        path.as_os_str().as_bytes(),
        directory.as_os_str().as_bytes(),
    )
}
