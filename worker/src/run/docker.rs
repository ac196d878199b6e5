//! Executes the plan of a container with a Docker Engine. The slot process runs a helper that talks
//! to the engine.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::path::Path;

use image::{Container, Engine, engine};
use node::remove::remove_tree;
use sandbox::{Connected, Launcher, StartProgram, TASKS_MAX, WORKER_EXECUTABLE, WORKER_NAME};

use super::error::ProgramError;
use crate::host::file_error::FileError;
use crate::plan::container::CONTAINER;

/// Writes the request for a container whose image was unpacked at `root`, and makes `start` run
/// it.
pub(super) fn start(
    engine: &Engine,
    container: &Container<'_>,
    root: &Path,
    start: &mut StartProgram,
    slot: &Path,
) -> Result<(), ProgramError> {
    let file = root.parent().and_then(Path::file_name).unwrap_or_default();
    // The engine enforces the limit, instead of the slot process.
    let memory = start.limits.memory.take();
    let has_input = start.streams.stdin.is_some() || start.streams.connected != Connected::Nothing;
    let request = container.request(
        &engine.image(&file.to_string_lossy()),
        memory.unwrap_or(0),
        start.limits.cpus_milli,
        TASKS_MAX,
        has_input,
    );

    let at = slot.join(CONTAINER);
    remove_tree(&at)
        .and_then(|()| fs::create_dir(&at))
        .map_err(FileError::at(&at))?;
    fs::write(at.join(engine::REQUEST), request).map_err(FileError::at(&at))?;

    start.program = WORKER_EXECUTABLE.into();
    start.arguments = engine_command(engine, "run", slot);
    start.directory = at;
    start.launcher = Launcher::Engine {
        sweeper: engine_command(engine, "remove", slot),
    };
    Ok(())
}

/// The arguments of the helper process that runs or removes the slot's container in a Docker
/// Engine.
fn engine_command(engine: &Engine, verb: &str, slot: &Path) -> Vec<OsString> {
    let mut words = Vec::from([WORKER_NAME, "container", verb].map(OsString::from));
    words.push(engine.socket.clone().into());
    words.push(container_name(engine, slot).into());
    words
}

/// Returns the command that runs `words` in the slot's container.
pub(super) fn join(
    engine: &Engine,
    words: Vec<OsString>,
    variable: &OsStr,
    has_terminal: bool,
    slot: &Path,
) -> StartProgram {
    let mut host = OsString::from("unix://");
    host.push(&engine.socket);
    let streams = if has_terminal { "-it" } else { "-i" };

    let mut arguments = vec!["docker".into(), "--host".into(), host];
    arguments.extend(["exec", streams, "--env"].map(OsString::from));
    arguments.extend([variable.into(), container_name(engine, slot).into()]);
    arguments.extend(words);
    StartProgram {
        program: "docker".into(),
        arguments,
        directory: slot.into(),
        ..StartProgram::default()
    }
}

/// Returns a function that finds the main process of the slot's container, if that is running.
pub(super) fn process_finder(engine: &Engine, slot: &Path) -> Box<dyn Fn() -> Option<u32> + Send> {
    let socket = engine.socket.clone();
    let name = container_name(engine, slot);
    Box::new(move || engine::process(&socket, &name))
}

/// Removes the slot's container, which may still run after the slot process has died.
pub(super) fn remove(engine: &Engine, slot: &Path) -> io::Result<()> {
    engine::remove(&engine.socket, &container_name(engine, slot)).map_err(io::Error::other)
}

/// The engine's name for the container of a slot.
fn container_name(engine: &Engine, slot: &Path) -> String {
    engine.container(&slot.file_name().unwrap_or_default().to_string_lossy())
}
