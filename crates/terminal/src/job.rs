//! Waiting for a job and requeueing it, as both `zg` and Slurm's commands do.

use client::jobs::selection::select_chunks;
use client::report::Failure;
use client::{ChunkSelector, Connection, Patience, array_text};
use node::signal::{self, Signal};
use wire::ErrorCode;
use wire::record::JobRecord;

use crate::output::Output;

/// Makes later requests wait for as long as the cluster is unavailable. The job is safe in the log,
/// so there is no reason to time out.
pub fn survive_outages(connection: &mut Connection, output: &Output, number: u64) {
    connection.patience = Patience::Forever;
    connection.on_waiting = output.outage_status(number);
}

/// Requeues the selected chunks that are running. Returns the job and the number of chunks. Fails
/// if none is running.
pub fn requeue(
    connection: &mut Connection,
    selector: &ChunkSelector,
) -> Result<(JobRecord, usize), Failure> {
    let job = connection.job(&selector.job)?;
    let chunks = select_chunks(connection, &job, selector)?;

    // A program that requeues its own chunk must see this command succeed, even though all its
    // processes get SIGTERM.
    signal::ignore(Signal::SIGTERM);

    match connection.requeue(job.job, &chunks)? {
        0 => {
            let hint = if chunks.iter().all(|chunk| chunk.state.is_terminal()) {
                let selected = match (&selector.chunks, selector.state) {
                    (Some(numbers), _) => format!("{}.{}", job.number, array_text(numbers)),
                    (None, Some(state)) => format!("{}.{}", job.number, state.word()),
                    (None, None) => job.number.to_string(),
                };
                format!("To run ended chunks again as a new job: zg job resubmit {selected}")
            } else {
                format!("See: zg job explain {}", job.number)
            };
            Err(Failure::new(
                ErrorCode::NotRunning,
                format!("none of these chunks of job {} is running", job.number),
            )
            .hint(hint))
        }
        count => Ok((job, count)),
    }
}
