//! The live files of a run: where they are mounted, which paths stay private, and how its commands
//! get there.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use live::{Layout, Route};
use sandbox::{
    ATTACH_DESCRIPTOR, LiveOrder, LivePoint, Mount, SLOT, Source, WORKER_NAME, WORKSPACE,
};
use wire::stream::ClientStdin;

use super::command::Command;
use super::environment::roster_variable;
use super::job::LiveFiles;
use super::places::{in_place_directories, place_in_workspace};
use super::planner::Planner;

/// The environment variable that passes the `Layout` to the helper, as JSON.
pub(crate) const LAYOUT_VARIABLE: &str = "ZG_LAYOUT";

/// The directory in `/zg` with the run's private `__pycache__` directories.
const BYTECODE: &str = "bytecode";

/// Returns `None` unless the run's files are live.
pub(super) fn order(planner: &Planner<'_>, mounts: &[Mount]) -> Option<LiveOrder> {
    let live_files = planner.job_plan.live_files;
    if !live_files.are_mounted() {
        return None;
    }

    let sources = sources(planner, mounts);
    let exceptions = exceptions(planner);
    let layout = layout(planner, &sources, &exceptions);
    let layout = serde_json::to_string(&layout).expect("it has only paths");

    let mut variables = vec![format!("{LAYOUT_VARIABLE}={layout}").into()];
    variables.extend(planner.chunk.roster.as_deref().map(roster_variable));

    Some(LiveOrder {
        helper: vec![WORKER_NAME.into(), "files".into()],
        variables,
        points: points(&sources, &exceptions),
        has_stream: live_files == LiveFiles::OfClient,
    })
}

/// Each path at which the sandbox has a mount, with the directory of `/zg` that becomes live there.
/// `None` if the mount stays as it is.
fn sources<'a>(planner: &Planner<'_>, mounts: &'a [Mount]) -> BTreeMap<PathBuf, Option<&'a Path>> {
    let mut sources = BTreeMap::new();
    if planner.job_plan.live_files == LiveFiles::OfGang {
        for name in ["out", "work"] {
            sources.insert(Path::new(SLOT).join(name), Some(Path::new(name)));
        }
    }

    for mount in mounts.iter().filter(|mount| !mount.is_fixed()) {
        let source = (mount.source == Source::Slot).then_some(&*mount.path);
        sources.insert(mount.at.clone(), source);
    }
    sources
}

/// The paths in `/zg` that are not live: environments and inputs.
fn exceptions(planner: &Planner<'_>) -> Vec<(PathBuf, Route)> {
    let mut exceptions = Vec::new();
    if let Some(workspace) = &planner.spec.project.workspace {
        for path in &workspace.environments {
            exceptions.push((place_in_workspace(path), Route::Private));
        }
        for path in &workspace.inputs {
            exceptions.push((place_in_workspace(path), Route::ReadOnly));
        }
    }
    exceptions
}

fn layout(
    planner: &Planner<'_>,
    sources: &BTreeMap<PathBuf, Option<&Path>>,
    exceptions: &[(PathBuf, Route)],
) -> Layout {
    let workspace = planner.spec.project.workspace.as_ref();
    let mut routes = BTreeMap::new();
    for source in sources.values().flatten() {
        routes.insert(source.to_path_buf(), Route::Live);
    }

    // The worker's own directories need mount points.
    for path in workspace.into_iter().flat_map(in_place_directories) {
        routes.insert(place_in_workspace(path), Route::Private);
    }
    routes.extend(exceptions.iter().cloned());

    let home = workspace.and_then(|it| it.home()).map(place_in_workspace);
    let is_of_client = planner.job_plan.live_files == LiveFiles::OfClient;
    Layout {
        served: if is_of_client { WORKSPACE } else { "" }.into(),
        home: home.map(Into::into),
        routes: routes
            .into_iter()
            .map(|(path, route)| (path.into(), route))
            .collect(),
        bytecode: BYTECODE.into(),
    }
}

/// The exceptions are mounted again from the snapshot, so that they are read at its speed.
fn points(
    sources: &BTreeMap<PathBuf, Option<&Path>>,
    exceptions: &[(PathBuf, Route)],
) -> Vec<LivePoint> {
    let mut points = BTreeMap::new();
    for (at, source) in sources {
        points.insert(at.clone(), (*source, false));

        for (path, route) in exceptions {
            if let Some(inner) = source.and_then(|source| path.strip_prefix(source).ok()) {
                let at = at.iter().chain(inner).collect();
                points.insert(at, (None, *route == Route::ReadOnly));
            }
        }
    }

    let mut ordered = Vec::new();
    for (at, (source, is_read_only)) in points {
        ordered.push(LivePoint {
            at,
            source: source.map(Path::to_owned),
            is_read_only,
        });
    }
    ordered
}

/// An executor asks for the live files itself, after it has imported its script.
fn attaches_itself(planner: &Planner<'_>) -> bool {
    planner.spec.inputs.client_stdin == ClientStdin::Socket
}

/// The environment variable that tells an executor's process where to ask for the live files.
pub(super) fn attach_variable(planner: &Planner<'_>) -> Option<OsString> {
    let is_needed = planner.job_plan.live_files.are_mounted() && attaches_itself(planner);
    let variable = format!("ZG_ATTACH_DESCRIPTOR={ATTACH_DESCRIPTOR}");
    is_needed.then(|| variable.into())
}

/// Makes the program of a run start in the live files, or in a read-only copy.
pub(super) fn wrap_program(planner: &Planner<'_>, mut command: Command) -> Command {
    let plan = planner.job_plan;
    let is_copied = planner.spec.project.workspace.is_some() && plan.mounted_workspace.is_none();
    match plan.live_files {
        LiveFiles::None => {}
        LiveFiles::OfClient if attaches_itself(planner) => {}
        LiveFiles::OfGang | LiveFiles::OfClient => command.wrap("attach", Some(&planner.directory)),
        LiveFiles::ReadOnlyCopy if is_copied => {
            command.wrap("protect", Some(&planner.zg.join(WORKSPACE)));
        }
        LiveFiles::ReadOnlyCopy => {
            command.wrap("seal", Some(&planner.zg.join(plan.shown_project_place())));
        }
    }
    command
}

/// The slot process must not wait for a file server, so a session enters its directory itself.
pub(super) fn wrap_session(planner: &Planner<'_>, mut command: Command) -> Command {
    if planner.job_plan.live_files.are_mounted() {
        command.directory = "/".into();
        command.wrap("enter", Some(&planner.directory));
    }
    command
}
