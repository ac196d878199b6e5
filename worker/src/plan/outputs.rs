//! What the packer collects after a run, and where it finds the files that the program has written.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use sandbox::relocation::Relocation;
use sandbox::{
    Credentials, NulByte, OuterArea, SLOT, SharedInputs, WORKSPACE, WorkingDirectory,
    WorkspaceAreas, c_path,
};
use wire::path::as_path;
use wire::workspace::JobWorkspace;

use super::job::WorkLayer;
use super::mounts::{Mounts, c_paths};
use super::places::{in_place_directories, moves_files, own_roots};
use super::planner::{Planner, original_project_dir};

/// Files that programs write to this subdirectory of the home directory are not kept.
const CACHE: &str = ".cache";

/// The fields of `PackOrder` describe these in detail. The default is for a run without inputs.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    /// The user that the packer runs as; `None` = the worker's user.
    pub(crate) user: Option<Credentials>,
    /// The patterns of `--output`.
    pub(crate) patterns: Vec<Vec<u8>>,
    /// The working directory, unless it is the slot's own. Only declared outputs are collected from
    /// it.
    pub(crate) foreign_directory: Option<WorkingDirectory>,
    /// The files that `/zg` began with.
    pub(crate) inputs: Option<PathBuf>,
    /// The other paths at which the program saw `/zg/work`.
    pub(crate) project_dirs: Vec<CString>,
    /// True if the working directory began with copies of the inputs.
    pub(crate) has_copies: bool,
    pub(crate) machine_overlay: Option<PathBuf>,
    /// The locations of the workspace's files in the slot; `None` if the slot has no files at
    /// absolute paths.
    pub(crate) workspace: Option<WorkspaceAreas>,
    /// The input directories that must be unchanged after the run.
    pub(crate) shared_inputs: Vec<SharedInputs>,
    /// Set if the program saw the job's files at other paths.
    pub(crate) relocation: Option<Relocation>,
    /// True if everything that the packer would read is in the slot, which the slot process sees as
    /// `/zg`. The files of other accounts are always left to a process without privileges.
    pub(crate) may_pack_in_slot: bool,
    /// True for a member of a gang, whose agent has files in the slot.
    pub(crate) has_agent: bool,
    /// True if only the streams and `$ZG_OUTPUT_DIR` are collected.
    pub(crate) skips_workspace: bool,
    /// True if the job has `--checkpoint`.
    pub(crate) has_checkpoints: bool,
}

impl Outputs {
    pub(super) fn new(
        planner: &Planner<'_>,
        mounts: &Mounts,
        user: Option<Credentials>,
    ) -> Result<Self, NulByte> {
        let Planner {
            job_plan, chunk, ..
        } = planner;
        let foreign_directory = foreign_directory(planner)?;
        let may_pack_in_slot = job_plan.has_sandbox()
            && job_plan.layer == WorkLayer::Overlay
            && foreign_directory.is_none()
            && !chunk.job.is_foreign;

        Ok(Self {
            user,
            patterns: chunk.output_patterns(),
            foreign_directory,
            inputs: mounts.inputs.clone(),
            project_dirs: project_dirs(planner)?,
            has_copies: mounts.copy.is_some(),
            machine_overlay: mounts.machine_overlay.clone(),
            workspace: workspace_areas(planner)?,
            shared_inputs: planner.staged.shared_inputs.to_vec(),
            relocation: mounts.copy.as_ref().and_then(|it| it.relocation.clone()),
            may_pack_in_slot,
            has_agent: chunk.roster.is_some(),
            skips_workspace: planner.spec.inputs.has_live_files,
            has_checkpoints: chunk.has_checkpoints(),
        })
    }
}

fn foreign_directory(planner: &Planner<'_>) -> Result<Option<WorkingDirectory>, NulByte> {
    if planner.directory == planner.scratch || original_project_dir(planner.chunk).is_some() {
        return Ok(None);
    }

    let directory = c_path(&planner.directory)?;
    Ok(Some(match planner.staged.image {
        Some(_) => WorkingDirectory::Container(directory),
        None => WorkingDirectory::Machine(directory),
    }))
}

fn project_dirs(planner: &Planner<'_>) -> Result<Vec<CString>, NulByte> {
    if moves_files(planner.spec) {
        return Ok(Vec::new());
    }

    let place = &planner.job_plan.project_place;
    let in_workspace = place
        .starts_with(WORKSPACE)
        .then(|| Path::new(SLOT).join(place));
    let paths = planner.spec.project.project_dir_paths();
    c_paths(paths.chain(in_workspace.as_deref()))
}

fn workspace_areas(planner: &Planner<'_>) -> Result<Option<WorkspaceAreas>, NulByte> {
    let Planner { spec, job_plan, .. } = planner;

    // In copy mode, the files of rows may be in the mirror even without a workspace.
    let is_copy = moves_files(spec);
    let empty = JobWorkspace::default();
    let Some(workspace) = spec
        .project
        .workspace
        .as_ref()
        .or(is_copy.then_some(&empty))
    else {
        return Ok(None);
    };
    let area = |place: &Path, origin: &Path| {
        Ok(OuterArea {
            place: c_path(place)?,
            origin: c_path(origin)?,
        })
    };

    let work = match workspace.directory() {
        Some(directory) => Some(area(&job_plan.work_place, &directory)?),
        None => None,
    };

    let mut outer = vec![area(Path::new(WORKSPACE), Path::new("/"))?];
    if let Some(project_dir) = workspace.project_dir().filter(|_| job_plan.is_project_only) {
        outer.push(area(&job_plan.project_place, project_dir)?);
    }
    outer.retain(|outer| Some(outer) != work.as_ref());

    // The sandbox has made mount points for the worker's directories.
    let cache = workspace.home().map(|home| home.join(CACHE));
    let points = in_place_directories(workspace)
        .filter(|path| !own_roots(workspace).any(|root| root.starts_with(path)));

    let roots = workspace.roots.iter().map(|root| as_path(&root.path));
    let hidden = workspace.hidden.iter().map(|path| as_path(path));

    let homes = planner.staged.machine.iter().map(|view| &view.homes);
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
