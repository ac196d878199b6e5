//! The standard streams of a program.

use std::path::PathBuf;

use sandbox::{Connected, StandardStreams};
use wire::OutputStream;
use wire::job::InputRole;
use wire::stream::ClientStdin;

use super::planner::Planner;
use crate::host::directory::{place_of, stream_of};

/// Standard output and error go to the slot's spool files, unless the job names other files.
pub(super) fn streams(planner: &Planner<'_>) -> StandardStreams {
    let Planner {
        chunk, spec, slot, ..
    } = planner;
    let on_machine = |pattern: &Option<Vec<u8>>| Some(chunk.path_on_machine(pattern.as_ref()?));
    // The output of a gang's commands goes through the agent of member 0.
    let is_relayed = 0 < chunk.rank() && planner.staged.image.is_none();

    let (stdin_inputs, stdin) = match on_machine(&spec.host.stdin) {
        Some(path) => (None, Some(path)),
        None => input_for_stdin(planner).unzip(),
    };
    StandardStreams {
        stdin,
        stdin_inputs,
        stdout: stream_of(slot.path, OutputStream::Output),
        stderr: stream_of(slot.path, OutputStream::Error),
        stdout_file: on_machine(&spec.host.stdout).filter(|_| !is_relayed),
        stderr_file: on_machine(&spec.host.stderr).filter(|_| !is_relayed),
        truncates: spec.host.truncates,
        connected: match chunk.client_stdin() {
            ClientStdin::Unused => Connected::Nothing,
            ClientStdin::Withheld | ClientStdin::Pipe => Connected::Pipes,
            ClientStdin::Terminal(size) => Connected::Terminal(size),
            ClientStdin::Socket => Connected::Socket,
        },
    }
}

/// The input directory that contains standard input, and the path within it.
fn input_for_stdin(planner: &Planner<'_>) -> Option<(PathBuf, PathBuf)> {
    let Planner {
        host, chunk, spec, ..
    } = planner;

    let mut own = spec.project.chunk_inputs.iter();
    if own.any(wire::job::ChunkInput::is_stdin) {
        return Some((
            chunk.own_files(&host.directory),
            InputRole::Stdin.path().to_path_buf(),
        ));
    }

    let input = spec.inputs.files.get(spec.inputs.stdin? as usize)?;
    Some((
        chunk.job_files(&host.directory),
        place_of(input.path.as_bytes()).to_path_buf(),
    ))
}
