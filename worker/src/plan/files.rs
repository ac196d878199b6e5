//! Turns the files of a job into the table of a run: what is mounted where, and what is collected.
//!
//! Each `Layout` has a file of its own. Nothing that executes a plan knows which one it was.

mod copy;
mod plain;
mod workspace;

use std::path::{Path, PathBuf};

use sandbox::{
    BackendOrder, INPUT_DIRECTORY, Mount, OuterArea, Outputs, OverlayOrder, PROGRAM_DIRECTORY,
    RunFiles, RunInputs, SLOT, Source, WORKSPACE, WorkingDirectory, WorkspaceAreas, Writable,
};
use wire::workspace::JobWorkspace;

use super::job::WorkLayer;
use super::places::{in_place_directories, own_roots};
use super::planner::Planner;

/// Files that programs write to this subdirectory of the home directory are not kept.
const CACHE: &str = ".cache";

/// How the paths of a job's files relate to those on its user's computer.
trait Layout {
    /// What a sandbox mounts for the job.
    fn mounts(&self, planner: &Planner<'_>) -> Vec<Mount>;

    /// The locations in the slot of the files that belong at absolute paths.
    fn areas(&self, planner: &Planner<'_>) -> Option<WorkspaceAreas>;
}

fn layout_of(planner: &Planner<'_>) -> &'static dyn Layout {
    if planner.job_plan.moves_files {
        &copy::Moved
    } else if planner.spec.project.workspace.is_some() {
        &workspace::Mounted
    } else {
        &plain::Plain
    }
}

pub(super) fn table(planner: &Planner<'_>) -> RunFiles {
    RunFiles {
        inputs: RunInputs {
            directory: planner.inputs(),
            backend: backend(planner),
        },
        mounts: mounts(planner),
        host_tmp: planner.spec.host.host_tmp,
        hosts: host_entries(planner),
        home: planner.workspace_home(),
        writable: writable(planner),
    }
}

/// A container has none of the machine's directories, and the job of another account only some of
/// the system's, which are read-only.
fn writable(planner: &Planner<'_>) -> Option<Writable> {
    let of_job = job::writable_directories(planner.spec)?;
    if planner.staged.image.is_some() || planner.chunk.job.is_foreign {
        return None;
    }

    let mut directories = Vec::from_iter(of_job.iter().map(|path| path.to_path_buf()));
    // Without a workspace, programs keep their caches in the home on the worker.
    let home = planner
        .listed_home()
        .filter(|_| planner.workspace_home().is_none());
    directories.extend(home.map(|home| home.join(CACHE)));
    if !planner.is_confined() {
        directories.extend([planner.slot.path.to_owned(), planner.zg.clone()]);
    }
    Some(Writable { directories })
}

fn backend(planner: &Planner<'_>) -> BackendOrder {
    let plan = planner.job_plan;
    match plan.layer {
        None => BackendOrder::None,
        Some(WorkLayer::Copies) => BackendOrder::Copies(copy::order(planner)),
        Some(WorkLayer::Overlay | WorkLayer::MachineOverlay) => {
            let on_machine = plan.machine_overlay(planner.slot.path);
            BackendOrder::Overlay(OverlayOrder {
                at: on_machine.unwrap_or_else(|| SLOT.into()),
                layers: planner.staged.layers.clone(),
                common_directory: plan.has_chunk_inputs.then(|| plan.work_place.clone()),
            })
        }
    }
}

/// A container gets further mounts from its own plan.
fn mounts(planner: &Planner<'_>) -> Vec<Mount> {
    let plan = planner.job_plan;
    let mut mounts = Vec::new();
    if !planner.is_confined() {
        return mounts;
    }

    if let Some(inputs) = planner.inputs() {
        let source = Source::Inputs(inputs);
        mounts.push(Mount::new(INPUT_DIRECTORY, source, &plan.project_place).read_only());
    }
    if let Some(directory) = planner.program_directory() {
        mounts.push(Mount::new(PROGRAM_DIRECTORY, Source::Worker, directory).read_only());
    }
    if !plan.has_sandbox() {
        return mounts;
    }

    let mut own = layout_of(planner).mounts(planner);
    // The jobs of other accounts get nothing of the machine.
    own.retain(|mount| !mount.source.is_of_host() || !planner.chunk.job.is_foreign);
    // Parents come before their children. The other paths of the project directory include whatever
    // is mounted in `WORK_DIRECTORY` by then.
    own.sort_by_key(|mount| (!mount.at.starts_with(SLOT), mount.at.as_os_str().len()));
    mounts.extend(own);
    mounts
}

fn host_entries(planner: &Planner<'_>) -> Vec<(String, String)> {
    let Planner { host, chunk, .. } = planner;
    let entries = match (&chunk.roster, &chunk.hosts[..]) {
        (Some(roster), _) => roster.host_entries(),
        (None, [own]) if planner.spec.is_of_slurm() && own.name != host.machine_name => {
            vec![(host.ip, &*own.name)]
        }
        (None, _) => Vec::new(),
    };

    let entries = entries.into_iter();
    entries
        .map(|(ip, name)| (ip.to_string(), name.into()))
        .collect()
}

pub(super) fn outputs(planner: &Planner<'_>) -> Outputs {
    let chunk = planner.chunk;
    Outputs {
        directory: working_directory(planner),
        patterns: chunk.output_patterns(),
        project_dirs: project_dirs(planner),
        workspace: layout_of(planner).areas(planner),
        shared_inputs: planner.staged.shared_inputs.to_vec(),
        has_agent: chunk.roster.is_some(),
        skips_workspace: planner.spec.inputs.has_live_files,
        has_own_tmp: planner.staged.image.is_some(),
    }
}

fn working_directory(planner: &Planner<'_>) -> WorkingDirectory {
    let directory = &planner.directory;
    if *directory == planner.scratch || planner.job_plan.original_project_dir.is_some() {
        WorkingDirectory::Slot
    } else if planner.staged.image.is_some() {
        WorkingDirectory::Container(directory.clone())
    } else {
        WorkingDirectory::Machine(directory.clone())
    }
}

fn project_dirs(planner: &Planner<'_>) -> Vec<PathBuf> {
    let plan = planner.job_plan;
    let mut paths = Vec::new();
    if !plan.moves_files {
        paths.extend(planner.spec.project.project_dir_paths().map(Path::to_owned));
        if plan.project_place.starts_with(WORKSPACE) {
            paths.push(Path::new(SLOT).join(&plan.project_place));
        }
    }
    paths
}

/// The areas of a workspace, without its roots.
fn areas_of(planner: &Planner<'_>, workspace: &JobWorkspace) -> WorkspaceAreas {
    let plan = planner.job_plan;
    let work = workspace
        .directory()
        .map(|origin| area(&plan.work_place, origin));

    let mut outer = vec![area(WORKSPACE, "/")];
    if let Some(project_dir) = workspace.project_dir().filter(|_| plan.is_project_only) {
        outer.push(area(&plan.project_place, project_dir));
    }
    outer.retain(|outer| Some(outer) != work.as_ref());

    // The sandbox has made mount points for the worker's directories.
    let points = in_place_directories(workspace)
        .filter(|path| !own_roots(workspace).any(|root| root.starts_with(path)));
    let cache = workspace.home().map(|home| home.join(CACHE));

    let homes = planner.staged.machine.iter().map(|view| &view.homes);
    let homes = homes.flat_map(|homes| homes.variable.iter().chain(&homes.listed));

    WorkspaceAreas {
        work,
        outer,
        dropped: points.map(Path::to_owned).chain(cache).collect(),
        roots: Vec::new(),
        hidden: workspace
            .hidden
            .iter()
            .map(|path| path.to_path_buf())
            .collect(),
        homes: homes.cloned().collect(),
    }
}

fn area(place: impl Into<PathBuf>, origin: impl Into<PathBuf>) -> OuterArea {
    OuterArea {
        place: place.into(),
        origin: origin.into(),
    }
}
