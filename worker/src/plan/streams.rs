//! The standard streams of a program.

use std::path::PathBuf;

use sandbox::Connected;
use wire::job::STDIN_PATH;
use wire::stream::ClientStdin;

use super::planner::Planner;
use crate::host::directory::place_of;

/// Standard output and error go to the slot's spool files, unless the job names other files.
#[derive(Debug)]
pub(crate) struct Streams {
    /// The input directory that contains standard input, and the path within it.
    pub(crate) stdin: Option<(PathBuf, Vec<u8>)>,
    pub(crate) connected: Connected,
    /// Files of the machine, which are opened as the run's user.
    pub(crate) stdin_file: Option<PathBuf>,
    pub(crate) stdout_file: Option<PathBuf>,
    pub(crate) stderr_file: Option<PathBuf>,
    /// True if `stdout_file` and `stderr_file` are truncated first.
    pub(crate) truncates: bool,
}

impl Streams {
    pub(super) fn new(planner: &Planner<'_>) -> Self {
        let Planner { chunk, spec, .. } = planner;
        let on_machine =
            |pattern: &Option<Vec<u8>>| pattern.as_ref().map(|it| chunk.path_on_machine(it));
        // The output of a gang's commands goes through the agent of member 0.
        let is_relayed = 0 < chunk.rank() && planner.staged.image.is_none();

        Self {
            stdin: standard_input(planner),
            connected: match chunk.client_stdin() {
                ClientStdin::Unused => Connected::Nothing,
                ClientStdin::Withheld | ClientStdin::Pipe => Connected::Pipes,
                ClientStdin::Terminal(size) => Connected::Terminal(size),
                ClientStdin::Socket => Connected::Socket,
            },
            stdin_file: on_machine(&spec.host.stdin),
            stdout_file: on_machine(&spec.host.stdout).filter(|_| !is_relayed),
            stderr_file: on_machine(&spec.host.stderr).filter(|_| !is_relayed),
            truncates: spec.host.truncates,
        }
    }
}

fn standard_input(planner: &Planner<'_>) -> Option<(PathBuf, Vec<u8>)> {
    let Planner {
        host, chunk, spec, ..
    } = planner;

    let mut own = spec.project.chunk_inputs.iter();
    if own.any(|input| input.to.as_deref() == Some(STDIN_PATH)) {
        return Some((chunk.own_files(&host.directory), STDIN_PATH.to_vec()));
    }

    let input = spec.inputs.files.get(spec.inputs.stdin? as usize)?;
    Some((chunk.job_files(&host.directory), place_of(&input.path)))
}
