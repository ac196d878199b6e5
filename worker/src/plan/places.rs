//! Where a job's files appear to its programs, and where the packer finds the files that they have
//! written there.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use node::users;
use sandbox::{
    InPlace, MACHINE, NulByte, OuterArea, SLOT, ShownDirectory, WORKSPACE, WorkspaceAreas, c_path,
    c_string,
};
use wire::job::{
    JobMount, MountKind, ROOT_PATH, WORK_DIRECTORY, as_path, can_be_covered, is_in_tmp,
};
use wire::workspace::JobWorkspace;

use super::chunk_run::ChunkRun;
use super::isolation::{Isolation, place_in_workspace};
use super::user::UnixUser;
use crate::host::directory::Directory;
use crate::mount::MachineView;
use crate::stage::copy_mode::moves_files;

/// Files that programs write to this subdirectory of the home directory are not kept.
const CACHE: &str = ".cache";

/// The home directory of the worker's own user, according to the user database.
static OWN_HOME: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| {
    let user = users::by_name(&users::own_name()?).ok()??;
    Some(user.home.into_bytes())
});

/// The home of a run's user in the user database. `None` for a user that exists only in the
/// cluster, whose entry the sandbox writes itself.
pub(crate) fn listed_home(user: Option<&UnixUser>) -> Option<&Path> {
    let home = match user {
        Some(user) => Some(&user.home).filter(|_| !user.ids.is_of_cluster),
        None => OWN_HOME.as_ref(),
    };
    home.map(|path| as_path(path))
}

/// Mounts a sandbox path at a second path.
fn again(source: &Path, at: &Path) -> Result<ShownDirectory, NulByte> {
    Ok(ShownDirectory {
        files: None,
        source: c_path(source)?,
        at: c_path(at)?,
        in_place: None,
    })
}

/// Shows the input for an absolute path, read-only. `files` is the directory of the inputs.
fn shown_input(files: &Path, path: &Path, at: &Path) -> Result<ShownDirectory, NulByte> {
    Ok(ShownDirectory {
        files: Some(c_path(files)?),
        source: c_string([ROOT_PATH, path.as_os_str().as_encoded_bytes()].concat())?,
        at: c_path(at)?,
        in_place: None,
    })
}

/// The project directory, and the roots that are not aliases.
pub(crate) fn own_roots(workspace: &JobWorkspace) -> impl Iterator<Item = &Path> {
    let roots = workspace.roots.iter().filter(|root| root.path == root.real);
    let roots = roots.map(|root| as_path(&root.real));
    roots.chain(workspace.project_dir())
}

/// The directories that come from the worker's own file system. The project directory never does.
pub(crate) fn in_place_directories(workspace: &JobWorkspace) -> impl Iterator<Item = &Path> {
    let paths = workspace.shared.iter().chain(&workspace.in_place);
    let paths = paths.map(|path| as_path(path));
    paths.filter(|path| Some(*path) != workspace.project_dir())
}

/// Returns the worker's directory that contains a real path, unless a deeper root contains it.
pub(crate) fn in_place_directory_of<'a>(
    workspace: &'a JobWorkspace,
    real: &Path,
) -> Option<&'a Path> {
    let directory = in_place_directories(workspace)
        .filter(|directory| real.starts_with(directory))
        .max_by_key(|directory| directory.as_os_str().len())?;

    let is_deeper = |root: &Path| root != directory && root.starts_with(directory);
    let is_in_root = own_roots(workspace).any(|root| real.starts_with(root) && is_deeper(root));
    (!is_in_root).then_some(directory)
}

/// The hidden paths inside a directory of the worker, relative to it.
fn masked_in<'a>(workspace: &'a JobWorkspace, real: &'a Path) -> impl Iterator<Item = &'a Path> {
    let hidden = workspace.hidden.iter().map(|path| as_path(path));
    hidden
        .filter(|path| in_place_directory_of(workspace, path).is_some())
        .filter_map(move |path| path.strip_prefix(real).ok())
}

/// Shows a real path at `at`: from the workspace, or else from the worker's own file system. A
/// cached run reads that file system through `machine`.
fn shown_path(
    workspace: &JobWorkspace,
    machine: Option<&MachineView>,
    real: &Path,
    at: &Path,
) -> Result<ShownDirectory, NulByte> {
    if let Some(real) = machine.and_then(|view| view.real_path(real)) {
        let source = Path::new(SLOT).join(MACHINE);
        return again(
            &source
                .iter()
                .chain(real.iter().skip(1))
                .collect::<PathBuf>(),
            at,
        );
    }
    let Some(directory) = in_place_directory_of(workspace, real) else {
        return again(&Path::new(SLOT).join(place_in_workspace(real)), at);
    };

    let in_place = Some(InPlace {
        is_optional: !workspace.shared.iter().any(|it| as_path(it) == directory),
        masked: c_paths(masked_in(workspace, real))?,
        is_input: false,
    });
    Ok(ShownDirectory {
        in_place,
        ..again(real, at)?
    })
}

impl ChunkRun {
    fn workspace(&self) -> Option<&JobWorkspace> {
        self.job.spec.project.workspace.as_ref()
    }

    /// The directories to mount in a sandbox, with parents before their children.
    pub(crate) fn shown_directories(
        &self,
        directory: &Directory,
    ) -> Result<Vec<ShownDirectory>, NulByte> {
        let mut shown = match self.workspace() {
            _ if moves_files(&self.job.spec) => self.shown_beside_copy()?,
            Some(workspace) => self.shown_of_workspace(workspace)?,
            None => self.shown_inputs(directory)?,
        };
        // The jobs of other accounts get nothing of the machine.
        shown.retain(|shown| shown.in_place.is_none() || !self.job.is_foreign);

        // The other paths of the project directory include whatever is mounted in `WORK_DIRECTORY`
        // by then.
        let is_outer = |shown: &ShownDirectory| !as_path(shown.at.to_bytes()).starts_with(SLOT);
        shown.sort_by_key(|shown| (is_outer(shown), shown.at.count_bytes()));
        Ok(shown)
    }

    /// The paths at which programs see the workspace, each with its real path.
    fn roots<'a>(&'a self, workspace: &'a JobWorkspace) -> Vec<(&'a Path, &'a Path)> {
        let roots = workspace.roots.iter();
        let mut roots: Vec<_> = roots
            .map(|root| (as_path(&root.path), as_path(&root.real)))
            .collect();

        // Java reads the user database instead of `$HOME`.
        let listed = listed_home(self.user.as_ref());
        let home = workspace
            .home()
            .filter(|home| workspace.root_of(home).is_some());
        let Some((listed, home)) = listed.zip(home) else {
            return roots;
        };

        // The user's computer may have a directory of that name too. It gives way unless the job
        // has files in it.
        let is_unused = !home.starts_with(listed) && !self.staged.has_entries_in(listed);
        let paths = roots.iter().map(|(path, _)| *path);
        let is_taken = paths
            .filter(|path| *path != listed || !is_unused)
            .chain(in_place_directories(workspace))
            .any(|path| path.starts_with(listed) || listed.starts_with(path));
        if !is_taken && can_be_covered(listed) && !self.job.spec.has_host_options() {
            roots.retain(|(path, _)| *path != listed);
            roots.push((listed, home));
        }
        roots
    }

    fn shown_of_workspace(&self, workspace: &JobWorkspace) -> Result<Vec<ShownDirectory>, NulByte> {
        let machine = self.staged.machine.as_deref();

        let mut tops = self.roots(workspace);
        for path in in_place_directories(workspace) {
            // Any other directory is visible already. Its file server may not respond.
            let needs_mount = is_in_tmp(path)
                || tops.iter().any(|(top, _)| path.starts_with(top))
                || masked_in(workspace, path).next().is_some()
                || workspace.shared.iter().any(|it| as_path(it) == path);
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

        let mut shown = Vec::new();
        for (at, real) in &real_paths {
            if !machine.is_some_and(|view| view.comes_with_parent(real)) {
                shown.push(shown_path(workspace, machine, real, at)?);
            }
        }
        if let Some(view) = machine {
            shown.extend(self.shown_named_inputs(view)?);
        }
        Ok(shown)
    }

    /// The inputs in place of a cached run. They are compared as a whole, so their reads need not
    /// pass through the mount.
    fn shown_named_inputs(&self, view: &MachineView) -> Result<Vec<ShownDirectory>, NulByte> {
        let named = self.miss.iter().flat_map(|miss| &miss.named_inputs);

        let mut shown = Vec::new();
        for path in named.filter(|it| view.is_native(it)) {
            let in_place = Some(InPlace {
                is_optional: false,
                masked: c_paths(view.hidden_in(path))?,
                is_input: true,
            });
            shown.push(ShownDirectory {
                in_place,
                ..again(path, path)?
            });
        }
        Ok(shown)
    }

    /// In copy mode, a sandbox mounts only the shared directories that its `/tmp` would hide.
    fn shown_beside_copy(&self) -> Result<Vec<ShownDirectory>, NulByte> {
        let directories = self.workspace().into_iter().flat_map(|workspace| {
            let paths = workspace.shared.iter().chain(&workspace.in_place);
            paths.map(|path| as_path(path))
        });

        let mut shown = Vec::new();
        for path in directories.filter(|path| is_in_tmp(path)) {
            let in_place = Some(InPlace {
                is_optional: true,
                ..InPlace::default()
            });
            shown.push(ShownDirectory {
                in_place,
                ..again(path, path)?
            });
        }
        Ok(shown)
    }

    /// The mounts of a job without a workspace.
    fn shown_inputs(&self, directory: &Directory) -> Result<Vec<ShownDirectory>, NulByte> {
        let project = &self.job.spec.project;

        let mut shown = Vec::new();
        for mount in &project.mounts {
            let files = match mount.kind {
                MountKind::ProjectDir => continue,
                MountKind::ChunkFiles => self.own_files(directory),
                MountKind::Prefix => self.job_files(directory),
            };
            shown.push(self.shown_mount(mount, &files)?);
        }

        for project_dir in project.project_dir_paths() {
            shown.push(again(Path::new(WORK_DIRECTORY), project_dir)?);
        }
        Ok(shown)
    }

    fn shown_mount(&self, mount: &JobMount, files: &Path) -> Result<ShownDirectory, NulByte> {
        let inner = self.job.spec.project.inner_path(mount);
        let in_work = inner.map(|inner| Path::new(WORK_DIRECTORY).join(inner));
        shown_input(
            files,
            mount.path(),
            in_work.as_deref().unwrap_or(mount.path()),
        )
    }

    /// The directory below `/zg` that receives the new files of the working directory.
    pub(crate) fn work_place(&self, isolation: Isolation) -> PathBuf {
        match self.workspace().and_then(JobWorkspace::directory) {
            Some(_) => self.in_subdirectory(&isolation.project_dir_place(&self.job.spec.project)),
            None => "work".into(),
        }
    }

    /// Returns the locations of the workspace's files in the slot, or `None` if the slot has no
    /// files at absolute paths.
    pub(crate) fn workspace_areas(
        &self,
        isolation: Isolation,
    ) -> Result<Option<WorkspaceAreas>, NulByte> {
        // In copy mode, the files of rows may be in the mirror even without a workspace.
        let is_copy = moves_files(&self.job.spec);
        let empty = JobWorkspace::default();
        let Some(workspace) = self.workspace().or(is_copy.then_some(&empty)) else {
            return Ok(None);
        };
        let project = &self.job.spec.project;
        let area = |place: &Path, origin: &Path| {
            Ok(OuterArea {
                place: c_path(place)?,
                origin: c_path(origin)?,
            })
        };

        let project_dir_place = isolation.project_dir_place(project);
        let work = match workspace.directory() {
            Some(directory) => Some(area(&self.work_place(isolation), &directory)?),
            None => None,
        };

        let mut outer = vec![area(Path::new(WORKSPACE), Path::new("/"))?];
        if let Some(project_dir) = workspace.project_dir().filter(|_| isolation.has_image) {
            outer.push(area(&project_dir_place, project_dir)?);
        }
        outer.retain(|outer| Some(outer) != work.as_ref());

        // The sandbox has made mount points for the worker's directories.
        let cache = workspace.home().map(|home| home.join(CACHE));
        let points = in_place_directories(workspace)
            .filter(|path| !own_roots(workspace).any(|root| root.starts_with(path)));

        let roots = workspace.roots.iter().map(|root| as_path(&root.path));
        let hidden = workspace.hidden.iter().map(|path| as_path(path));

        let homes = self.staged.machine.iter().map(|view| &view.homes);
        let homes = homes.flat_map(|it| [it.variable.as_deref(), it.listed.as_deref()]);

        Ok(Some(WorkspaceAreas {
            homes: c_paths(homes.flatten())?,
            work,
            outer,
            dropped: c_paths(points.chain(cache.as_deref()))?,
            roots: c_paths(roots.filter(|_| !is_copy))?,
            hidden: c_paths(hidden)?,
        }))
    }
}

fn c_paths<'a>(paths: impl Iterator<Item = &'a Path>) -> Result<Vec<CString>, NulByte> {
    paths.map(c_path).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wire::JobId;
    use wire::job::JobSpec;
    use wire::workspace::WorkspaceRoot;

    use super::*;
    use crate::core::JobDetails;

    /// Describes each mount of a job as `AT <- SOURCE`, followed by its masked paths.
    fn mounts_of(workspace: &JobWorkspace) -> Vec<String> {
        let job = JobDetails::of_spec(JobId([1; 16]), 1, JobSpec::default());
        let run = ChunkRun::new(1, Arc::new(job), 0, 1);

        let mut lines = Vec::new();
        for shown in run.shown_of_workspace(workspace).expect("no NUL") {
            let mut words = vec![shown.at, c"<-".into(), shown.source];
            words.extend(shown.in_place.into_iter().flat_map(|it| it.masked));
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
