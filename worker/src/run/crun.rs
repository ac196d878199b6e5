//! Executes the plan of a container with crun, in the slot's process and cgroup.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use image::{Container, engine};
use node::remove::remove_tree;
use sandbox::{Launcher, StartProgram};
use serde_json::Value;

use super::error::ProgramError;
use crate::host::directory::Directory;
use crate::host::file_error::FileError;
use crate::host::sweep::Sweeper;
use crate::plan::container::CONTAINER;

/// Files in the container's directory: the runtime's settings and its log. A Docker Engine uses the
/// same names.
const SETTINGS: &str = engine::REQUEST;
const LOG: &str = engine::LOG;

/// Arguments for crun, which runs in the container's directory. Its cgroup support is disabled,
/// because the slot already has a cgroup.
const RUNTIME_ARGUMENTS: [&str; 7] = [
    "crun",
    "--cgroup-manager=disabled",
    "--root=state",
    "--log=log",
    "run",
    "--bundle=.",
    "chunk",
];
/// The runtime's state of a running container.
const STATE: &str = "state/chunk";

/// Writes the settings of a container whose image is at `root`, and makes `start` run it with
/// crun, which is at `program`.
pub(super) fn start(
    program: &Path,
    container: &Container<'_>,
    root: &Path,
    start: &mut StartProgram,
    slot: &Path,
    directory: &Directory,
) -> Result<(), ProgramError> {
    let at = slot.join(CONTAINER);
    let settings = container.config(&at.join("root"));
    prepare(&at, root, &directory.mount_points(), &settings).map_err(FileError::at(&at))?;

    start.program = program.into();
    start.arguments = RUNTIME_ARGUMENTS.map(OsString::from).into();
    start.directory = slot.into();
    start.launcher = Launcher::Runtime(at);
    Ok(())
}

/// Creates the files that crun needs.
fn prepare(at: &Path, root: &Path, points: &Path, settings: &[u8]) -> io::Result<()> {
    let leads = |name, to: &Path| fs::read_link(at.join(name)).is_ok_and(|it| it == to);
    // An existing settings file means that an earlier start of this run failed and is being
    // retried.
    let is_made = leads("lower", root) && leads("points", points) && !at.join(SETTINGS).exists();
    if !is_made {
        remove_tree(at)?;
        for name in ["", "upper", "work", "root"] {
            fs::create_dir(at.join(name))?;
        }
        symlink(root, at.join("lower"))?;
        symlink(points, at.join("points"))?;
    }
    fs::write(at.join(SETTINGS), settings)
}

/// Writes the settings of a session, and returns the command that runs it in the slot's container.
pub(super) fn join(
    program: &Path,
    session: u64,
    words: &[OsString],
    variable: &OsStr,
    has_terminal: bool,
    slot: &Path,
) -> Result<StartProgram, ProgramError> {
    let at = slot.join(CONTAINER);
    let process = at.join(format!("{session}.json"));
    beside(&at, words, variable, has_terminal)
        .and_then(|settings| fs::write(&process, settings))
        .map_err(FileError::at(&process))
        .map_err(ProgramError::SessionSettings)?;

    let [name, manager, state, log, .., chunk] = RUNTIME_ARGUMENTS;
    let mut arguments =
        Vec::from([name, manager, state, log, "exec", "--process"].map(OsString::from));
    arguments.extend([process.into(), chunk.into()]);
    Ok(StartProgram {
        program: program.into(),
        arguments,
        directory: at,
        ..StartProgram::default()
    })
}

/// Returns crun's settings for an additional process in the container at `at`. They are copied from
/// the main program, with `words` as the arguments and one more environment variable.
fn beside(
    at: &Path,
    words: &[OsString],
    variable: &OsStr,
    has_terminal: bool,
) -> io::Result<Vec<u8>> {
    let mut settings: Value = serde_json::from_slice(&fs::read(at.join(SETTINGS))?)?;
    let mut process = settings["process"].take();
    process["args"] = words.iter().map(|word| word.to_string_lossy()).collect();
    process["terminal"] = has_terminal.into();
    if let Some(variables) = process["env"].as_array_mut() {
        variables.push(variable.to_string_lossy().into());
    }
    Ok(serde_json::to_vec(&process)?)
}

/// Returns a function that finds the main process of the slot's container, if that is running.
pub(super) fn process_finder(slot: &Path) -> Box<dyn Fn() -> Option<u32> + Send> {
    let status = slot.join(CONTAINER).join(STATE).join("status");
    Box::new(move || {
        let status: Value = serde_json::from_slice(&fs::read(&status).ok()?).ok()?;
        status["pid"].as_u64().map(|pid| pid as u32)
    })
}

/// Keeps the container directory for the next run if the last one changed nothing, and deletes it
/// otherwise.
pub(super) fn clean(slot: &Path, sweeper: &mut Sweeper) -> io::Result<()> {
    let at = slot.join(CONTAINER);
    if !at.exists() {
        return Ok(());
    }
    if reset(&at).is_ok() {
        Ok(())
    } else {
        sweeper.discard(&at)
    }
}

/// Resets an unchanged container directory. Creating directories costs more than everything else
/// that a worker does for a chunk, so as few as possible are recreated.
fn reset(at: &Path) -> io::Result<()> {
    // A killed runtime leaves its state, and the next run would find the container's name in use.
    remove_tree(&at.join(STATE))?;
    let upper = at.join("upper");
    // Recreate the directory even though it is empty: the run may have changed its owner or
    // attributes.
    fs::remove_dir(&upper)?;
    fs::create_dir(&upper)?;
    // The kernel marks a volatile overlay as possibly incomplete and refuses to mount it again.
    // Nothing was written to this overlay, so the mark can be removed.
    let mark = at.join("work/work/incompat/volatile");
    fs::remove_file(mark.join("dirty"))?;
    fs::remove_dir(mark)?;
    fs::remove_file(at.join(LOG))?;
    fs::remove_file(at.join(SETTINGS))
}
