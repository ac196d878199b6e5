//! Shared code of the commands that change jobs.

use client::report::Failure;
use client::{Connection, JobSelector, json};
use serde_json::Value;
use terminal::context::CommandResult;
use terminal::output::{Output, eprint};
use wire::ErrorCode;
use wire::change::JobStep;

use crate::ui::jobs::one_or_all;

/// Combines the selectors from a command line, and resolves each selector of a single job to its
/// UUID, using the stricter rules for commands that change a job.
pub fn to_change(
    connection: &mut Connection,
    words: &[JobSelector],
) -> Result<JobSelector, Failure> {
    for word in words {
        connection.check_one_meaning(word)?;
    }

    let mut selector = JobSelector::union(words);
    let selectors = match &mut selector {
        JobSelector::Several(selectors) => selectors.as_mut_slice(),
        single => std::slice::from_mut(single),
    };
    for selector in selectors {
        if let JobSelector::One(word) = selector {
            resolve(connection, word)?;
        }
    }
    Ok(selector)
}

/// Like `to_change`, for the job of any selector.
pub fn resolve(connection: &mut Connection, word: &mut String) -> Result<(), Failure> {
    *word = connection.job_to_change(word)?.job.to_string();
    Ok(())
}

/// Applies changes to the selected jobs that have not ended. `verb` names the change in the output,
/// e.g. "held".
pub fn change(
    connection: &mut Connection,
    output: &Output,
    selector: &JobSelector,
    changes: &[JobStep],
    verb: &str,
) -> CommandResult {
    let mut jobs = connection.select_parts(selector, matches!(selector, JobSelector::One(_)))?;
    if let Some(ended) = jobs
        .first()
        .filter(|_| jobs.iter().all(|job| job.state.is_terminal()))
    {
        return Err(Failure::new(
            ErrorCode::InvalidRequest,
            format!("job {} has already ended", ended.number),
        )
        .exit(1));
    }

    jobs.retain(|job| !job.state.is_terminal());
    for job in &mut jobs {
        for change in changes {
            connection.change_job(job.job, *change)?;
        }
        if let Some(warning) = connection.extension_warning(job, changes)? {
            output.note(&format!("warning: {warning}"));
        }
        *job = connection.job_by_id(job.job)?;
    }

    let is_resized = changes
        .iter()
        .any(|step| matches!(step, JobStep::SetTimeLimit(_) | JobStep::SetMemory(_)));
    if is_resized && let Some(warning) = jobs.iter().find_map(client::admin::usage::budget_warning)
    {
        eprint(&format!("{warning}\n"));
    }

    let (key, value) = one_or_all(
        selector,
        jobs.iter().map(json::job).map(Value::from).collect(),
    );
    output.value(key, value, || {
        jobs.iter()
            .map(|job| format!("job {} {verb}\n", job.number))
            .collect()
    });
    Ok(0)
}
