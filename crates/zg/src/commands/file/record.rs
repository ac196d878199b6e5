//! Descriptions of a stored file that several commands share.

use client::Connection;
use client::report::Failure;
use wire::{ErrorCode, FileId};

/// The numbers of the jobs that use a file.
pub fn jobs_with(connection: &mut Connection, file: FileId) -> Result<Vec<u64>, Failure> {
    Ok(connection
        .jobs_with_file(file)?
        .iter()
        .map(|job| job.number)
        .collect())
}

/// Formats job numbers, e.g. as `jobs 3, 4 and 20 more`.
pub fn jobs_text(jobs: &[u64]) -> String {
    const SHOWN_MAX: usize = 10;
    let shown: Vec<String> = jobs.iter().take(SHOWN_MAX).map(u64::to_string).collect();
    let word = if jobs.len() == 1 { "job" } else { "jobs" };
    let rest = jobs.len().saturating_sub(SHOWN_MAX);
    format!(
        "{word} {}{}",
        shown.join(", "),
        if rest > 0 {
            format!(" and {rest} more")
        } else {
            String::new()
        }
    )
}

pub fn unknown(file: FileId) -> Failure {
    Failure::new(ErrorCode::FileUnknown, format!("no file {file}")).hint("See: zg file list")
}
