//! Where a job's files appear to its programs, and where the packer finds the files that they have
//! written there.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use node::users;
use sandbox::{
    NulByte, OuterArea, SLOT, ShownDirectory, WORKSPACE, WorkspaceAreas, c_path, c_string,
};
use wire::job::{JobMount, MountKind, ROOT_PATH, WORK_DIRECTORY, as_path, can_be_covered};
use wire::workspace::JobWorkspace;

use super::chunk_run::ChunkRun;
use super::isolation::{Isolation, WorkspaceMode, place_in_workspace};
use crate::shell::directory::Directory;
use crate::shell::inputs::copied_workspace::place_of_copy;

/// Files that programs write to this subdirectory of the home directory are not kept.
pub(crate) const CACHE: &str = ".cache";

/// The home directory of the worker's own user, according to the user database.
static OWN_HOME: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| {
    let user = users::by_name(&users::own_name()?).ok()??;
    Some(user.home.into_bytes())
});

/// Mounts a sandbox path at a second path.
fn again(source: &Path, at: &Path) -> Result<ShownDirectory, NulByte> {
    Ok(ShownDirectory {
        files: None,
        source: c_path(source)?,
        at: c_path(at)?,
        is_shared: false,
    })
}

/// Shows the input for an absolute path, read-only. `files` is the directory of the inputs.
fn shown_input(files: &Path, path: &Path, at: &Path) -> Result<ShownDirectory, NulByte> {
    Ok(ShownDirectory {
        files: Some(c_path(files)?),
        source: c_string([ROOT_PATH, path.as_os_str().as_encoded_bytes()].concat())?,
        at: c_path(at)?,
        is_shared: false,
    })
}

impl ChunkRun {
    fn workspace(&self) -> Option<&JobWorkspace> {
        self.job.spec.project.workspace.as_ref()
    }

    /// The directories to mount in a sandbox, with parents before their children.
    pub(super) fn shown_directories(
        &self,
        directory: &Directory,
        isolation: Isolation,
    ) -> Result<Vec<ShownDirectory>, NulByte> {
        let mut shown = match self.workspace() {
            Some(workspace) if isolation.workspace == Some(WorkspaceMode::Whole) => {
                self.shown_of_workspace(workspace)?
            }
            Some(workspace) => self.shown_of_copy(workspace, directory)?,
            None => self.shown_inputs(directory)?,
        };

        let project_dir = self.workspace().and_then(JobWorkspace::project_dir);
        for path in self
            .job
            .spec
            .project
            .shared_paths()
            .iter()
            .map(|it| as_path(it))
        {
            let inner = project_dir.and_then(|project_dir| path.strip_prefix(project_dir).ok());
            let in_work = inner.map(|inner| Path::new(WORK_DIRECTORY).join(inner));
            for at in [path].into_iter().chain(in_work.as_deref()) {
                shown.push(ShownDirectory {
                    is_shared: true,
                    ..again(path, at)?
                });
            }
        }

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

        // Java reads the user database instead of `$HOME`. The sandbox writes that entry itself for
        // a user that exists only in the cluster.
        let listed = match &self.user {
            Some(user) => Some(&user.home).filter(|_| !user.ids.is_of_cluster),
            None => OWN_HOME.as_ref(),
        };
        let home = workspace
            .home()
            .filter(|home| workspace.root_of(home).is_some());
        if let Some((listed, home)) = listed.map(|path| as_path(path)).zip(home) {
            let mut paths = roots.iter().map(|(path, _)| path);
            let is_taken = paths.any(|path| path.starts_with(listed) || listed.starts_with(path));
            if !is_taken && can_be_covered(listed) && !self.job.spec.has_host_options() {
                roots.push((listed, home));
            }
        }
        roots
    }

    fn shown_of_workspace(&self, workspace: &JobWorkspace) -> Result<Vec<ShownDirectory>, NulByte> {
        let work = workspace
            .project_dir()
            .map(|it| (Path::new(WORK_DIRECTORY), it));

        let mut shown = Vec::new();
        for (path, real) in work.into_iter().chain(self.roots(workspace)) {
            shown.push(again(
                &Path::new(SLOT).join(place_in_workspace(real)),
                path,
            )?);
        }
        Ok(shown)
    }

    /// A copied workspace consists of parts: the project directory, each software environment, and
    /// the rest. Each root shows the part that contains it, and the parts that it contains.
    fn shown_of_copy(
        &self,
        workspace: &JobWorkspace,
        directory: &Directory,
    ) -> Result<Vec<ShownDirectory>, NulByte> {
        let software = self
            .staged
            .copied_workspace()
            .map_or(&[][..], |it| &it.software);
        let files = self.job_files(directory);
        let show = |real: &Path, at: &Path| {
            if software.iter().any(|it| real.starts_with(it)) {
                shown_input(&files, real, at)
            } else {
                again(&Path::new(SLOT).join(place_of_copy(workspace, real)), at)
            }
        };

        let work = workspace
            .project_dir()
            .map(|it| (Path::new(WORK_DIRECTORY), it));
        let mut shown = Vec::new();
        for (path, real) in work.into_iter().chain(self.roots(workspace)) {
            if Some((path, real)) != work {
                shown.push(show(real, path)?);
            }

            let parts = software
                .iter()
                .map(PathBuf::as_path)
                .chain(workspace.project_dir());
            for part in parts.filter(|part| *part != real) {
                if let Ok(inner) = part.strip_prefix(real) {
                    shown.push(show(part, &path.join(inner))?);
                }
            }
        }

        let mounts = self.job.spec.project.mounts.iter();
        for built in mounts.filter(|mount| mount.kind == MountKind::Prefix) {
            shown.push(self.shown_mount(built, &files)?);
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
                MountKind::Software | MountKind::Prefix => self.job_files(directory),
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

    /// The path of the copy of a workspace path, for a program without a sandbox. `zg` is the
    /// slot's directory.
    pub(super) fn moved(&self, path: &Path, isolation: Isolation, zg: &Path) -> Option<PathBuf> {
        let has_moved = !isolation.is_confined() && !self.job.spec.host.no_sandbox;
        let workspace = self
            .workspace()
            .filter(|_| has_moved && path.is_absolute())?;

        let real = self.staged.real_path(path)?;
        workspace.root_of(&real)?;
        Some(zg.join(place_of_copy(workspace, &real)))
    }

    /// Translates a path in an environment variable to the path that the program needs. Software
    /// stays at its own path.
    pub(super) fn in_variable(&self, path: &[u8], isolation: Isolation, zg: &Path) -> Vec<u8> {
        let project = &self.job.spec.project;
        let mut mounts = project.mounts.iter();
        let is_software = mounts.any(|mount| {
            mount.kind != MountKind::ChunkFiles && as_path(path).starts_with(mount.path())
        });

        let is_in_rest = !is_software && project.in_project_dir(as_path(path)).is_none();
        match self.moved(as_path(path), isolation, zg) {
            Some(moved) if is_in_rest => moved.into_os_string().into_encoded_bytes(),
            Some(_) | None => self.relocated(path, zg),
        }
    }

    /// The directory below `/zg` that receives the new files of the working directory.
    pub(super) fn work_place(&self, isolation: Isolation) -> PathBuf {
        match self.workspace().and_then(JobWorkspace::directory) {
            Some(_) => self.in_subdirectory(&isolation.project_dir_place(&self.job.spec.project)),
            None => "work".into(),
        }
    }

    /// Returns the locations of the workspace's files in the slot, or `None` if the job has no
    /// workspace.
    pub(super) fn workspace_areas(
        &self,
        isolation: Isolation,
    ) -> Result<Option<WorkspaceAreas>, NulByte> {
        let Some(workspace) = self.workspace() else {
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
        if let Some(project_dir) = workspace
            .project_dir()
            .filter(|_| isolation.workspace != Some(WorkspaceMode::Whole))
        {
            outer.push(area(&project_dir_place, project_dir)?);
        }
        outer.retain(|outer| Some(outer) != work.as_ref());

        // The sandbox has made mount points for the shared paths.
        let mut dropped: Vec<PathBuf> = workspace
            .home()
            .iter()
            .map(|home| home.join(CACHE))
            .collect();
        dropped.extend(workspace.shared.iter().map(|path| as_path(path).to_owned()));

        let roots = workspace.roots.iter().map(|root| as_path(&root.path));
        Ok(Some(WorkspaceAreas {
            work,
            outer,
            dropped: c_paths(dropped.iter().map(PathBuf::as_path))?,
            roots: c_paths(roots)?,
            has_sparse_files: self.staged.withholds_rows(),
            has_used_placeholder: false,
        }))
    }
}

fn c_paths<'a>(paths: impl Iterator<Item = &'a Path>) -> Result<Vec<CString>, NulByte> {
    paths.map(c_path).collect()
}
