//! `zg job requeue` and `scontrol requeue`: stop running chunks, so that they start again.

use client::{ChunkSelector, Connection};
use serde_json::json;
use wire::ErrorCode;
use wire::record::JobRecord;

use super::chunk;
use super::context::CommandResult;
use super::failure::Failure;
use super::output::Output;

pub fn execute(
    connection: &mut Connection,
    output: &Output,
    selector: &ChunkSelector,
) -> CommandResult {
    let (job, count) = requeue(connection, selector)?;
    let value = json!({ "id": job.job.to_string(), "number": job.number, "requeued": count });
    let chunks = if count == 1 { "chunk" } else { "chunks" };
    output.value("job", value, || {
        format!("job {}: {count} {chunks} requeued", job.number)
    });
    Ok(0)
}

/// Requeues the selected chunks that are running. Returns the job and the number of chunks. Fails if none is running.
pub fn requeue(
    connection: &mut Connection,
    selector: &ChunkSelector,
) -> Result<(JobRecord, usize), Failure> {
    let job = connection.job(&selector.job)?;
    let chunks = chunk::select(connection, &job, selector)?;
    // A program that requeues its own chunk must see this command succeed, even though all its processes get SIGTERM.
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGTERM, libc::SIG_IGN) };
    match connection.requeue(job.job, &chunks)? {
        0 => {
            let hint = match chunks.iter().all(|chunk| chunk.state.is_terminal()) {
                true => format!(
                    "To run ended chunks again as a new job: zg job resubmit {}",
                    job.number
                ),
                false => format!("See: zg job explain {}", job.number),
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
