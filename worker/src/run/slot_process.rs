//! Executes a plan with the slot process, which has a sandbox if the plan's slot needs one.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use sandbox::{Credentials, NulByte, RestoreOrder, StartProgram, c_path, c_string};
use wire::OutputStream;

use crate::host::directory::stream_of;
use crate::plan::command::Command;
use crate::plan::limits::Limits;
use crate::plan::mounts::Mounts;
use crate::plan::outputs::Outputs;
use crate::plan::streams::Streams;

/// The message that starts a command, with neither files nor limits.
pub(super) fn start(
    command: Command,
    environment: Vec<CString>,
    user: Option<Credentials>,
) -> Result<StartProgram, NulByte> {
    Ok(StartProgram {
        program: command.program,
        arguments: command.arguments,
        directory: c_path(&command.directory)?,
        umask: command.umask,
        stack_limit: command.stack_limit,
        variables: environment,
        user,
        ..StartProgram::default()
    })
}

pub(super) fn set_streams(
    start: &mut StartProgram,
    streams: Streams,
    slot: &Path,
) -> Result<(), NulByte> {
    start.stdin = c"/dev/null".into();
    if let Some((files, place)) = streams.stdin {
        start.stdin_files = Some(c_path(&files)?);
        start.stdin = c_string(place)?;
    }
    start.stdout = c_path(&stream_of(slot, OutputStream::Output))?;
    start.stderr = c_path(&stream_of(slot, OutputStream::Error))?;
    start.connected = streams.connected;

    start.stdin_file = optional(streams.stdin_file)?;
    start.stdout_file = optional(streams.stdout_file)?;
    start.stderr_file = optional(streams.stderr_file)?;
    start.truncates = streams.truncates;
    Ok(())
}

pub(super) fn set_mounts(start: &mut StartProgram, mounts: Mounts) -> Result<(), NulByte> {
    start.inputs = optional(mounts.inputs)?;
    start.layers = all(&mounts.layers)?;
    start.copy = mounts.copy;
    start.machine_overlay = optional(mounts.machine_overlay)?;
    start.work_inputs = Some(c_path(&mounts.project_place)?);

    start.program_directory = optional(mounts.program_directory)?;
    start.shown = mounts.shown;
    start.host_tmp = mounts.host_tmp;
    start.hosts = mounts.hosts;
    start.home = mounts.home.map(c_string).transpose()?;
    Ok(())
}

pub(super) fn set_checkpoints(
    start: &mut StartProgram,
    mounts: &Mounts,
    outputs: &Outputs,
) -> Result<(), NulByte> {
    start.has_checkpoints = outputs.has_checkpoints;
    if let Some(directory) = &mounts.checkpoint {
        start.restore = Some(RestoreOrder {
            pack: c_path(&directory.join("pack"))?,
            stdout: c_path(&directory.join("stdout"))?,
            stderr: c_path(&directory.join("stderr"))?,
            workspace: outputs.workspace.clone(),
        });
    }
    Ok(())
}

pub(super) fn set_limits(start: &mut StartProgram, limits: Limits) -> Result<(), NulByte> {
    start.memory = limits.memory;
    start.shown_memory = limits.shown_memory;
    start.cpus_milli = limits.cpus_milli;
    start.cpus = limits.cpus;
    start.output_size_max = limits.output_size_max;
    start.denied_devices = all(&limits.denied_devices)?;
    Ok(())
}

fn optional(path: Option<PathBuf>) -> Result<Option<CString>, NulByte> {
    path.as_deref().map(c_path).transpose()
}

fn all(paths: &[PathBuf]) -> Result<Vec<CString>, NulByte> {
    paths.iter().map(|path| c_path(path)).collect()
}

#[cfg(test)]
mod tests {
    use sandbox::Connected;

    use super::*;

    #[test]
    fn a_program_without_standard_input_reads_from_dev_null() {
        let streams = Streams {
            stdin: None,
            connected: Connected::Nothing,
            stdin_file: None,
            stdout_file: None,
            stderr_file: None,
            truncates: false,
        };

        let mut start = StartProgram::default();
        set_streams(&mut start, streams, Path::new("/slot/0")).expect("it has no NUL");
        assert_eq!(start.stdin.as_c_str(), c"/dev/null");
    }
}
