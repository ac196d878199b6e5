//! `zg job get` with a URL as its destination. Transfer jobs write the results, without involving
//! this machine.

use client::jobs::selection::parts_of;
use client::report::{Failure, Notes};
use client::results::Selection;
use client::{Connection, JobDraft, Submitted};
use wire::record::JobRecord;

use super::check::check_target;
use crate::draft::ResultTarget;
use crate::url::ResultUrl;

/// Checks that the selected results of `found`, which has been submitted, can be written to a URL.
pub fn check_selection(
    connection: &mut Connection,
    notes: &dyn Notes,
    selection: &Selection,
    found: &JobRecord,
    target: &ResultTarget,
) -> Result<(), Failure> {
    if !selection.is_whole() {
        let failure = Failure::usage(
            "only all results of a job can be written to a URL, because the manifest lists them all",
        );
        return Err(failure.hint(format!("Run: zg get {} {}", found.number, target.to)));
    }

    let jobs = connection.jobs_in(found)?;
    let jobs = jobs.iter().map(|job| connection.definition(job));
    let jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    check_target(connection, notes, &jobs, target)
}

/// Submits the transfers that write the results of a job, or of each job of a graph below its name.
/// See `ResultUrl::submit` for `is_repeatable`.
pub fn submit_writes(
    connection: &mut Connection,
    notes: &dyn Notes,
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
        notes.note(&format!(
            "zg: job {} writes the results to {}",
            put.number, to.prefix
        ));
        transfers.extend([put, manifest]);
    }
    Ok(transfers)
}
