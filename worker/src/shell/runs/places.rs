//! Where the files of a job appear for its programs, and where the packer finds what they have
//! written there.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use node::users;
use sandbox::{NulByte, OuterArea, SLOT, ShownDirectory, VIEW, ViewAreas, c_path, c_string};
use wire::job::{JobMount, MountKind, ROOT_PATH, WORK_DIRECTORY, as_path, can_be_covered};
use wire::view::JobView;

use super::chunk_run::ChunkRun;
use super::isolation::{Isolation, ViewMode, place_in_view};
use crate::shell::directory::Directory;

/// Nothing that programs write to this directory of the home is kept.
const CACHE: &str = ".cache";

/// The home of the worker's own user, by the user database.
static OWN_HOME: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| {
    let user = users::by_name(&users::own_name()?).ok()??;
    Some(user.home.into_bytes())
});

/// Shows a path of the sandbox at another.
fn again(source: &Path, at: &Path) -> Result<ShownDirectory, NulByte> {
    Ok(ShownDirectory {
        files: None,
        source: c_path(source)?,
        at: c_path(at)?,
        is_shared: false,
    })
}

impl ChunkRun {
    fn view(&self) -> Option<&JobView> {
        self.job.spec.project.view.as_ref()
    }

    /// The directories to mount in a sandbox, each after those that it lies in.
    pub(super) fn shown_directories(
        &self,
        directory: &Directory,
        isolation: Isolation,
    ) -> Result<Vec<ShownDirectory>, NulByte> {
        let mut shown = match self.view() {
            Some(view) if isolation.view == Some(ViewMode::Whole) => shown_of_view(view)?,
            Some(_) | None => self.shown_inputs(directory, isolation)?,
        };

        shown.extend(self.home_again(&shown)?);

        let folder = self.view().and_then(JobView::folder);
        for path in self
            .job
            .spec
            .project
            .shared_paths()
            .iter()
            .map(|it| as_path(it))
        {
            let inner = folder.and_then(|folder| path.strip_prefix(folder).ok());
            let in_work = inner.map(|inner| Path::new(WORK_DIRECTORY).join(inner));
            for at in [path].into_iter().chain(in_work.as_deref()) {
                shown.push(ShownDirectory {
                    is_shared: true,
                    ..again(path, at)?
                });
            }
        }

        // The paths of the folder get what is mounted in `WORK_DIRECTORY` by then.
        let is_outer = |shown: &ShownDirectory| !as_path(shown.at.to_bytes()).starts_with(SLOT);
        shown.sort_by_key(|shown| (is_outer(shown), shown.at.count_bytes()));
        Ok(shown)
    }

    /// Shows the home also where the user database has it, which Java asks instead of `$HOME`. The
    /// sandbox writes that entry itself for a user that exists only in the cluster.
    fn home_again(&self, shown: &[ShownDirectory]) -> Result<Option<ShownDirectory>, NulByte> {
        let listed = match &self.user {
            Some(user) => Some(&user.home).filter(|_| !user.ids.is_of_cluster),
            None => OWN_HOME.as_ref(),
        };
        let listed = listed.map(|path| as_path(path));
        let Some((listed, home)) = listed.zip(self.view().and_then(JobView::home)) else {
            return Ok(None);
        };

        let at = |shown: &ShownDirectory| as_path(shown.at.to_bytes()).to_owned();
        let is_taken = shown
            .iter()
            .any(|it| at(it).starts_with(listed) || listed.starts_with(at(it)));
        if is_taken || !can_be_covered(listed) || self.job.spec.has_host_options() {
            return Ok(None);
        }

        let mut around = shown.iter().filter(|it| it.files.is_none());
        let source = around.find_map(|it| {
            Some(as_path(it.source.to_bytes()).join(home.strip_prefix(at(it)).ok()?))
        });
        source.map(|source| again(&source, listed)).transpose()
    }

    /// The mounts of a job whose folder and software are plain inputs.
    fn shown_inputs(
        &self,
        directory: &Directory,
        isolation: Isolation,
    ) -> Result<Vec<ShownDirectory>, NulByte> {
        let project = &self.job.spec.project;
        let work = Path::new(WORK_DIRECTORY);

        let mut shown = Vec::new();
        for mount in &project.mounts {
            let files = match mount.kind {
                MountKind::Folder => continue,
                MountKind::ChunkFiles => self.own_files(directory),
                MountKind::Software | MountKind::Prefix => self.job_files(directory),
            };
            let inner = project.inner_path(mount).map(|inner| work.join(inner));
            shown.push(ShownDirectory {
                files: Some(c_path(&files)?),
                source: c_string([ROOT_PATH, &mount.path].concat())?,
                at: c_path(inner.as_deref().unwrap_or(mount.path()))?,
                is_shared: false,
            });
        }

        for folder in project.folder_paths() {
            shown.push(again(work, folder)?);
        }
        let home = self.view().and_then(JobView::home);
        if let Some((source, home)) = self.private_home(isolation, Path::new(SLOT)).zip(home) {
            shown.push(again(&source, home)?);
        }
        Ok(shown)
    }

    /// The empty directory that stands for the home if the view is copied, so that what programs
    /// write there is kept. `zg` is the slot's directory as the program sees it.
    pub(super) fn private_home(&self, isolation: Isolation, zg: &Path) -> Option<PathBuf> {
        let spec = &self.job.spec;
        let home = self.view()?.home()?;

        let is_shown = spec.project.in_folder(home).is_some() || spec.host.no_sandbox;
        let is_copied = isolation.view == Some(ViewMode::Copied) && !isolation.has_image;
        (is_copied && !is_shown).then(|| zg.join(place_in_view(home)))
    }

    /// `None` if the job has no view.
    pub(super) fn view_areas(&self, isolation: Isolation) -> Result<Option<ViewAreas>, NulByte> {
        let Some(view) = self.view() else {
            return Ok(None);
        };
        let project = &self.job.spec.project;
        let area = |place: &Path, origin: &Path| {
            Ok(OuterArea {
                place: c_path(place)?,
                origin: c_path(origin)?,
            })
        };

        let folder_place = isolation.folder_place(project);
        let work = match view.directory() {
            Some(directory) => Some(area(&self.in_subdirectory(&folder_place), &directory)?),
            None => None,
        };

        let mut outer = vec![area(Path::new(VIEW), Path::new("/"))?];
        if let Some(folder) = view
            .folder()
            .filter(|_| isolation.view != Some(ViewMode::Whole))
        {
            outer.push(area(&folder_place, folder)?);
        }
        outer.retain(|outer| Some(outer) != work.as_ref());

        // The sandbox has made mount points for the mounts and the shared paths.
        let mut dropped: Vec<PathBuf> = view.home().iter().map(|home| home.join(CACHE)).collect();
        dropped.extend(view.shared.iter().map(|path| as_path(path).to_owned()));
        if isolation.view == Some(ViewMode::Copied) && isolation.has_sandbox() {
            dropped.extend(
                project
                    .mounts
                    .iter()
                    .map(JobMount::path)
                    .map(Path::to_owned),
            );
        }

        let roots = view.roots.iter().map(|root| as_path(&root.path));
        Ok(Some(ViewAreas {
            work,
            outer,
            dropped: c_paths(dropped.iter().map(PathBuf::as_path))?,
            roots: c_paths(roots)?,
        }))
    }
}

fn c_paths<'a>(paths: impl Iterator<Item = &'a Path>) -> Result<Vec<CString>, NulByte> {
    paths.map(c_path).collect()
}

fn shown_of_view(view: &JobView) -> Result<Vec<ShownDirectory>, NulByte> {
    let source = |real: &Path| Path::new(SLOT).join(place_in_view(real));

    let mut shown = Vec::new();
    if let Some(folder) = view.folder() {
        shown.push(again(&source(folder), Path::new(WORK_DIRECTORY))?);
    }
    for root in &view.roots {
        shown.push(again(&source(as_path(&root.real)), as_path(&root.path))?);
    }
    Ok(shown)
}
