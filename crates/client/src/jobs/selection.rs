//! Finds the chunks and jobs that the user has selected, with a hint if there are none.

use wire::ErrorCode;
use wire::record::{ChunkRecord, JobRecord};

use crate::report::Failure;
use crate::{ChunkSelector, ClientError, Connection, array_text, directory_of};

/// The selected chunks of `job`, ordered by index.
pub fn select_chunks(
    connection: &mut Connection,
    job: &JobRecord,
    selector: &ChunkSelector,
) -> Result<Vec<ChunkRecord>, Failure> {
    let Some(numbers) = &selector.chunks else {
        let mut chunks = connection.chunks(job.job)?;
        chunks.retain(|chunk| selector.includes(job.array.number(chunk.chunk), chunk.state));
        return match selector.state.filter(|_| chunks.is_empty()) {
            Some(state) => {
                let message = format!("job {} has no {state} chunks", job.number);
                Err(Failure::new(ErrorCode::NotFound, message)
                    .hint(format!("See: zg chunk list {}", job.number)))
            }
            None => Ok(chunks),
        };
    };
    let missing = |number| no_such_chunk(job, number);
    if numbers.count() == 1 {
        let number = numbers.number(0);
        let index = job.array.index(number).ok_or_else(|| missing(number))?;
        return Ok(connection.chunks_from(job.job, index, 1)?);
    }
    let mut chunks = connection.chunks(job.job)?;
    chunks.retain(|chunk| selector.includes(job.array.number(chunk.chunk), chunk.state));
    if chunks.is_empty() {
        return Err(missing(numbers.number(0)));
    }
    Ok(chunks)
}

pub(crate) fn no_such_chunk(job: &JobRecord, number: u64) -> Failure {
    let message = format!(
        "job {} has no chunk {number}; its array is {}",
        job.number,
        array_text(&job.array)
    );
    Failure::new(ErrorCode::NotFound, message).hint(format!("See: zg chunk list {}", job.number))
}

/// Maximum number of chunk records in one request.
const CHUNKS_PER_PAGE: u32 = 4_096;

/// Calls `visit` with the chunks of a job until it returns a value.
pub fn find_chunk<T>(
    connection: &mut Connection,
    job: &JobRecord,
    mut visit: impl FnMut(ChunkRecord) -> Option<T>,
) -> Result<Option<T>, ClientError> {
    let mut next = 0;
    while u64::from(next) < job.counts.total() {
        let chunks = connection.chunks_from(job.job, next, CHUNKS_PER_PAGE)?;
        let Some(last) = chunks.last() else { break };
        next = last.chunk + 1;
        if let Some(found) = chunks.into_iter().find_map(&mut visit) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// A job, and the directory of its results if it was selected as a part of a graph.
type SelectedJob = (JobRecord, Option<Vec<u8>>);

/// Returns the jobs of a graph, or the job itself if it is not a graph.
pub fn parts_of(
    connection: &mut Connection,
    found: &JobRecord,
) -> Result<Vec<SelectedJob>, Failure> {
    let mut parts: Vec<SelectedJob> = Vec::new();
    for job in connection.jobs_in(found)? {
        let mut directory = found.num_jobs.map(|_| directory_of(&job));
        while let Some(name) = directory
            .as_mut()
            .filter(|name| parts.iter().any(|(_, it)| it.as_ref() == Some(name)))
        {
            name.extend(format!("-{}", job.number).bytes());
        }
        parts.push((job, directory));
    }
    Ok(parts)
}

/// Describes the chunks that did not finish, e.g. as `3 unfinished chunks`, or as `1 failed chunk`
/// if the job has ended.
pub fn not_finished(job: &JobRecord, count: u64) -> String {
    let has_ended = job.counts.waiting + job.counts.running == 0;
    let word = match has_ended {
        true if job.counts.failed == count => "failed",
        true if job.counts.canceled == count => "canceled",
        _ => "unfinished",
    };
    format!("{count} {word} chunk{}", if count == 1 { "" } else { "s" })
}
