//! Executes the plan of a container with a Docker Engine. The slot process runs a helper that talks
//! to the engine.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use image::{Container, Engine, engine};
use node::remove::remove_tree;
use sandbox::{
    Connected, NulByte, StartProgram, TASKS_MAX, WORKER_EXECUTABLE, WORKER_NAME, c_path, c_string,
};

use super::error::ProgramError;
use crate::host::file_error::FileError;
use crate::plan::container::CONTAINER;

/// Writes the request for a container whose image was unpacked at `root`, and returns the command
/// that runs it.
pub(super) fn start(
    engine: &Engine,
    container: &Container<'_>,
    root: &Path,
    mut start: StartProgram,
    slot: &Path,
) -> Result<StartProgram, ProgramError> {
    let file = root.parent().and_then(Path::file_name).unwrap_or_default();
    // The engine enforces the limit, instead of the slot process.
    let memory = start.memory.take();
    let has_input = start.stdin_files.is_some() || start.connected != Connected::Nothing;
    let request = container.request(
        &engine.image(&file.to_string_lossy()),
        memory.unwrap_or(0),
        start.cpus_milli,
        TASKS_MAX,
        has_input,
    );

    let at = slot.join(CONTAINER);
    remove_tree(&at)
        .and_then(|()| fs::create_dir(&at))
        .map_err(FileError::at(&at))?;
    fs::write(at.join(engine::REQUEST), request).map_err(FileError::at(&at))?;

    Ok(StartProgram {
        program: c_string(WORKER_EXECUTABLE)?,
        arguments: engine_command(engine, "run", slot)?,
        sweeper: engine_command(engine, "remove", slot)?,
        variables: Vec::new(),
        directory: c_path(&at)?,
        ..start
    })
}

/// The arguments of the helper process that runs or removes the slot's container in a Docker
/// Engine.
fn engine_command(engine: &Engine, verb: &str, slot: &Path) -> Result<Vec<CString>, NulByte> {
    let name = container_name(engine, slot);
    let socket = engine.socket.as_os_str().as_bytes();
    let words = [
        WORKER_NAME.as_bytes(),
        b"container",
        verb.as_bytes(),
        socket,
        name.as_bytes(),
    ];
    words.into_iter().map(c_string).collect()
}

/// Returns the command that runs `words` in the slot's container.
pub(super) fn join(
    engine: &Engine,
    words: Vec<CString>,
    variable: &CStr,
    has_terminal: bool,
    slot: &Path,
) -> Result<StartProgram, NulByte> {
    let host = c_string([b"unix://", engine.socket.as_os_str().as_bytes()].concat())?;
    let container = c_string(container_name(engine, slot))?;
    let streams = if has_terminal { c"-it" } else { c"-i" };
    let own = [
        c"docker", c"--host", &host, c"exec", streams, c"--env", variable, &container,
    ];

    Ok(StartProgram {
        program: c"docker".into(),
        arguments: own.into_iter().map(CString::from).chain(words).collect(),
        directory: c_path(slot)?,
        ..StartProgram::default()
    })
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
