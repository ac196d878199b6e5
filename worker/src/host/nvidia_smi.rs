//! Runs `nvidia-smi`, which hangs if a GPU or its driver is broken.

use std::io;
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use node::channel::bounded;

/// Without persistence mode, the driver takes seconds to initialize each GPU.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum DriverError {
    #[error(transparent)]
    NotRun(#[from] io::Error),
    #[error("{status}: {output}")]
    Failed { status: ExitStatus, output: String },
    #[error("timed out after {} s", TIMEOUT.as_secs())]
    TimedOut,
    #[error("a GPU has no UUID or no minor number")]
    Incomplete,
}

/// Returns the standard output. A process that times out is killed and waited for, so that
/// processes that cannot be killed do not accumulate.
pub(super) fn run(arguments: &[&str]) -> Result<String, DriverError> {
    let (reader, writer) = io::pipe()?;
    let (output_tx, output) = bounded(1);
    thread::Builder::new()
        .name("nvidia-smi".into())
        .spawn(move || output_tx.send(io::read_to_string(reader)))?;

    let mut child = Command::new("nvidia-smi")
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(writer)
        .stderr(Stdio::null())
        .spawn()?;
    let Ok(output) = output.recv_timeout(TIMEOUT) else {
        child.kill()?;
        child.wait()?;
        return Err(DriverError::TimedOut);
    };

    let status = child.wait()?;
    let output = output?;
    if !status.success() {
        let output = output.trim().to_owned();
        return Err(DriverError::Failed { status, output });
    }
    Ok(output)
}
