//! `zg job get` with a URL as its destination. Transfer jobs write the results, without involving
//! this machine.

use client::jobs::selection::parts_of;
use client::report::Failure;
use client::{Connection, JobDraft, Submitted};
use submit::url::ResultUrl;
use terminal::output::Output;
use wire::record::JobRecord;

/// Submits the transfers that write the results of a job, or of each job of a graph below its name.
/// See `ResultUrl::submit` for `is_repeatable`.
pub fn submit_writes(
    connection: &mut Connection,
    output: &Output,
    found: &JobRecord,
    url: &str,
    is_merged: bool,
    is_repeatable: bool,
) -> Result<Vec<Submitted>, Failure> {
    let mut transfers = Vec::new();
    for (job, directory) in parts_of(connection, found)? {
        let job = JobDraft {
            job: job.job,
            ..connection.definition(&job)?
        };
        let mut to = ResultUrl::new(url, &job, is_merged)?;
        if let Some(name) = directory {
            to.prefix += &format!("/{}", String::from_utf8_lossy(&name));
        }

        let [put, manifest] = to.submit(connection, &job, is_repeatable)?;
        output.note(&format!(
            "zg: job {} writes the results to {}",
            put.number, to.prefix
        ));
        transfers.extend([put, manifest]);
    }
    Ok(transfers)
}
