//! The directories that a program sees: its inputs, and what a sandbox mounts at other paths.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::path::{Path, PathBuf};

use job::{can_be_covered, is_in_tmp};
use sandbox::{CopyOrder, InPlace, MACHINE, NulByte, SLOT, ShownDirectory, c_path, c_string};
use wire::job::{JobMount, MountKind, Project, ROOT_PATH, WORK_DIRECTORY};
use wire::path::as_path;
use wire::workspace::JobWorkspace;

use super::job::LiveFiles;
use super::machine::MachineLayout;
use super::places::{
    in_place_directories, in_place_directory_of, is_inside, moves_files, own_roots,
    place_in_workspace,
};
use super::planner::Planner;

/// Paths are paths on the machine. The fields of `StartProgram` describe them in detail.
#[derive(Debug)]
pub(crate) struct Mounts {
    /// The files that `/zg` begins with. They become the lower layer of an overlay, or are copied.
    pub(crate) inputs: Option<PathBuf>,
    /// Directories that together have the same content as `inputs`, but are faster to read.
    pub(crate) layers: Vec<PathBuf>,
    /// Set if the inputs are copied.
    pub(crate) copy: Option<CopyOrder>,
    /// Set if the overlay is mounted on the machine.
    pub(crate) machine_overlay: Option<PathBuf>,
    /// The directory below `inputs` that the program sees as `/zg/in`.
    pub(crate) project_place: PathBuf,
    /// The directory that the program sees as `/zg/bin`.
    pub(crate) program_directory: Option<PathBuf>,
    /// The directory with the checkpoint that the program starts in.
    pub(crate) checkpoint: Option<PathBuf>,
    /// Further directories to mount in the sandbox, in this order.
    pub(crate) shown: Vec<ShownDirectory>,
    /// True if the program sees the machine's `/tmp`.
    pub(crate) host_tmp: bool,
    /// Addresses and their host names, for the sandbox's `/etc/hosts`.
    pub(crate) hosts: Vec<(String, String)>,
    /// The home directory for the sandbox's `/etc/passwd`.
    pub(crate) home: Option<Vec<u8>>,
    /// True if a container gets the project directory read-only.
    pub(crate) is_read_only: bool,
}

impl Mounts {
    pub(super) fn new(planner: &Planner<'_>) -> Result<Self, NulByte> {
        let job_plan = planner.job_plan;
        let shown = if job_plan.has_sandbox() {
            shown_directories(planner)?
        } else {
            Vec::new()
        };

        Ok(Self {
            inputs: planner.inputs(),
            layers: planner.staged.layers.clone(),
            copy: job_plan.copies_inputs().then(|| copy_order(planner)),
            machine_overlay: job_plan.machine_overlay(planner.slot.path),
            project_place: job_plan.project_place.clone(),
            program_directory: planner.program_directory(),
            checkpoint: planner.checkpoint(),
            shown,
            host_tmp: planner.spec.host.host_tmp,
            hosts: host_entries(planner),
            home: planner.workspace_home(),
            is_read_only: job_plan.live_files == LiveFiles::ReadOnlyCopy,
        })
    }
}

/// Turns the slot's earlier copy of the job's inputs, if there is one, into the copy of this run.
fn copy_order(planner: &Planner<'_>) -> CopyOrder {
    let own = planner.staged.own_paths.iter();
    let paths = own.chain(planner.slot.earlier_paths);
    let renewed = paths.map(|path| c_string(&**path).expect("the path was checked"));
    CopyOrder {
        renewed: renewed.collect(),
        relocation: planner.copy_paths.relocation(&planner.zg),
    }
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

/// The directories to mount in a sandbox, with parents before their children.
fn shown_directories(planner: &Planner<'_>) -> Result<Vec<ShownDirectory>, NulByte> {
    let Planner {
        chunk,
        spec,
        staged,
        ..
    } = planner;

    let mut shown = match &spec.project.workspace {
        workspace if moves_files(spec) => shown_beside_copy(workspace.as_ref())?,
        Some(workspace) => {
            shown_of_workspace(workspace, roots(planner, workspace), staged.machine)?
        }
        None => shown_inputs(planner)?,
    };
    if let Some(machine) = staged.machine {
        shown.extend(shown_named_inputs(staged.named_inputs, machine)?);
    }
    // The jobs of other accounts get nothing of the machine.
    shown.retain(|shown| shown.in_place.is_none() || !chunk.job.is_foreign);

    // The other paths of the project directory include whatever is mounted in `WORK_DIRECTORY` by
    // then.
    let is_outer = |shown: &ShownDirectory| !as_path(shown.at.to_bytes()).starts_with(SLOT);
    shown.sort_by_key(|shown| (is_outer(shown), shown.at.count_bytes()));

    Ok(shown)
}

/// The roots of a workspace, each with its real path.
fn listed_roots(workspace: &JobWorkspace) -> Vec<(&Path, &Path)> {
    let roots = workspace.roots.iter();
    roots
        .map(|root| (as_path(&root.path), as_path(&root.real)))
        .collect()
}

/// The paths at which programs see the workspace, each with its real path.
fn roots<'a>(planner: &Planner<'a>, workspace: &'a JobWorkspace) -> Vec<(&'a Path, &'a Path)> {
    let mut roots = listed_roots(workspace);

    // Java reads the user database instead of `$HOME`.
    let listed = match &planner.chunk.user {
        Some(user) => user.listed_home(),
        None => planner.host.listed_home.as_deref(),
    };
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
fn shown_of_workspace<'a>(
    workspace: &'a JobWorkspace,
    mut tops: Vec<(&'a Path, &'a Path)>,
    machine: Option<&'a MachineLayout>,
) -> Result<Vec<ShownDirectory>, NulByte> {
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
    Ok(shown)
}

/// Shows a real path at `at`: from the workspace, or else from the worker's own file system. A
/// cached run reads that file system through `machine`.
fn shown_path(
    workspace: &JobWorkspace,
    machine: Option<&MachineLayout>,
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

/// The hidden paths inside a directory of the worker, relative to it.
fn masked_in<'a>(workspace: &'a JobWorkspace, real: &'a Path) -> impl Iterator<Item = &'a Path> {
    // This runs for each directory of the worker at each start, so the cheap test comes first.
    let hidden = workspace.hidden.iter().map(|path| as_path(path));
    hidden
        .filter(move |path| is_inside(path, real))
        .filter(|path| in_place_directory_of(workspace, path).is_some())
        .filter_map(move |path| path.strip_prefix(real).ok())
}

/// The inputs in place of a cached run. They are compared as a whole, so their reads need not
/// pass through the mount.
fn shown_named_inputs(
    named: &[PathBuf],
    view: &MachineLayout,
) -> Result<Vec<ShownDirectory>, NulByte> {
    let mut shown = Vec::new();
    for path in named.iter().filter(|it| view.is_native(it)) {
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
fn shown_beside_copy(workspace: Option<&JobWorkspace>) -> Result<Vec<ShownDirectory>, NulByte> {
    let directories = workspace.into_iter().flat_map(|workspace| {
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
fn shown_inputs(planner: &Planner<'_>) -> Result<Vec<ShownDirectory>, NulByte> {
    let project = &planner.spec.project;
    let directory = &planner.host.directory;

    let mut shown = Vec::new();
    for mount in &project.mounts {
        let files = match mount.kind {
            MountKind::ProjectDir => continue,
            MountKind::ChunkFiles => planner.chunk.own_files(directory),
            MountKind::Prefix => planner.chunk.job_files(directory),
        };
        shown.push(shown_mount(project, mount, &files)?);
    }

    for project_dir in project.project_dir_paths() {
        shown.push(again(Path::new(WORK_DIRECTORY), project_dir)?);
    }
    Ok(shown)
}

/// Shows the input for an absolute path, read-only. `files` is the directory of the inputs.
fn shown_mount(
    project: &Project,
    mount: &JobMount,
    files: &Path,
) -> Result<ShownDirectory, NulByte> {
    let inner = project.inner_path(mount);
    let in_work = inner.map(|inner| Path::new(WORK_DIRECTORY).join(inner));
    Ok(ShownDirectory {
        files: Some(c_path(files)?),
        source: c_string([ROOT_PATH, &mount.path].concat())?,
        at: c_path(in_work.as_deref().unwrap_or(mount.path()))?,
        in_place: None,
    })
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

pub(super) fn c_paths<'a>(paths: impl Iterator<Item = &'a Path>) -> Result<Vec<CString>, NulByte> {
    paths.map(c_path).collect()
}

#[cfg(test)]
mod tests {
    use wire::workspace::WorkspaceRoot;

    use super::*;

    /// Describes each mount of a job as `AT <- SOURCE`, followed by its masked paths.
    fn mounts_of(workspace: &JobWorkspace) -> Vec<String> {
        let mounts = shown_of_workspace(workspace, listed_roots(workspace), None);

        let mut lines = Vec::new();
        for shown in mounts.expect("no NUL") {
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
