//! Reports the selected results that are missing or damaged.

use wire::ChunkState;
use wire::record::JobRecord;
use wire::{ErrorCode, JobState};

use super::listing::ResultPages;
use crate::escape::printable;
use crate::jobs::selection::not_finished;
use crate::report::{Failure, Notes};

/// Maximum number of failures that are reported individually.
const FAILURES_MAX: usize = 20;

/// Returns the exit code.
pub fn report_empty_graph(notes: &dyn Notes, graph: &JobRecord) -> u8 {
    let noun = if graph.num_jobs.is_some() {
        "graph"
    } else {
        "job"
    };
    notes.note(&format!(
        "zg: {noun} {0} has no files. See: zg job info {0}",
        graph.number
    ));
    u8::from(graph.state != JobState::Finished)
}

/// Reports missing files and chunks, and returns the exit code. Fails if a file was asked for and
/// none was found.
pub fn report(
    notes: &dyn Notes,
    job: &JobRecord,
    pages: &ResultPages<'_>,
    count: usize,
    has_pattern: bool,
) -> Result<u8, Failure> {
    report_failures(notes, &pages.damaged);
    if count > 0 || !pages.damaged.is_empty() {
        note_unfinished(notes, job, pages);
        return Ok(u8::from(!pages.damaged.is_empty()));
    }
    if has_pattern {
        let message = format!("job {} has no such result", job.number);
        return Err(Failure::new(ErrorCode::NotFound, message).hint(see_results(job, pages)));
    }
    let number = job.number;
    notes.note(&match pages.unfinished > 0 {
        true if pages.is_single() => {
            format!("zg: this chunk has not finished, and has no files. See: zg explain {number}")
        }
        true if let Some(state) = pages.partial_directory() => {
            format!("zg: the {state} chunks of job {number} have no files")
        }
        true => format!(
            "zg: the finished chunks of job {number} have no files, and {} others have not finished. {}",
            pages.unfinished,
            for_unfinished(job)
        ),
        false => format!(
            "zg: job {number} has no files"
        ),
    });
    Ok(u8::from(pages.unfinished > 0 && pages.is_single()))
}

/// A hint with the command that lists the available files.
fn see_results(job: &JobRecord, pages: &ResultPages<'_>) -> String {
    if pages.unfinished > 0 && !pages.is_single() && pages.partial_directory().is_none() {
        for_unfinished(job)
    } else {
        format!("See: zg job ls {}", job.number)
    }
}

pub fn note_unfinished(notes: &dyn Notes, job: &JobRecord, pages: &ResultPages<'_>) {
    if pages.unfinished == 0 {
        return;
    }
    notes.note(&if pages.is_single() {
        "zg: the chunk has not finished. These files are from an incomplete attempt".into()
    } else if let Some(state) = pages.partial_directory() {
        format!("zg: the files in {state}/ are from incomplete attempts")
    } else {
        let chunks = not_finished(job, pages.unfinished);
        format!("zg: skipped {chunks}. {}", for_unfinished(job))
    });
}

fn for_unfinished(job: &JobRecord) -> String {
    let state = match job.counts {
        counts if counts.failed > 0 => ChunkState::Failed,
        counts if counts.canceled > 0 => ChunkState::Canceled,
        _ => ChunkState::Running,
    };
    format!(
        "To get the files of such chunks: zg get {}.{state}",
        job.number
    )
}

pub fn report_failures(notes: &dyn Notes, failures: &[String]) {
    for failure in failures.iter().take(FAILURES_MAX) {
        notes.warn(&format!("zg: {}", printable(failure.as_bytes())));
    }
    if failures.len() > FAILURES_MAX {
        notes.warn(&format!(
            "zg: {} more files failed",
            failures.len() - FAILURES_MAX
        ));
    }
}
