//! Starts the worker's own executable again, for work that a process with threads cannot do.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use sandbox::{WORKER_EXECUTABLE, WORKER_NAME};

/// The command `zg-worker VERB`. See `command_line::main` for the verbs.
pub(crate) fn command(verb: &str) -> Command {
    let mut command = Command::new(WORKER_EXECUTABLE);
    command.arg0(WORKER_NAME).arg(verb);
    command
}

/// Runs a command and waits for it. If it fails, the error is its standard error.
pub(crate) fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }

    let printed = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(match printed.trim() {
        "" => output.status.to_string(),
        why => why.replace('\n', " "),
    }))
}

/// Converts a helper process's outcome to the exit code and error output that `run` expects.
pub(crate) fn finish(outcome: io::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
