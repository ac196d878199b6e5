//! Checks the jobs and results of `--cache`.
//!
//! Only workers compute and compare keys. The masters ensure that a reused result gives its job no
//! file that the earlier jobs of its owner do not have.

use wire::job::JobSpec;
use wire::result::Bundle;
use wire::{AccountId, JobId, StatusState};

use super::super::entry::ResultBatch;
use super::{AcceptedJob, Changed, RequestOutcome, State};

impl State {
    /// Refuses a new job that names earlier jobs whose results it cannot reuse.
    pub(super) fn check_earlier_jobs(&self, spec: &JobSpec, owner: AccountId) -> Changed<()> {
        for id in spec.cache.iter().flat_map(|cache| &cache.earlier) {
            let earlier = self
                .jobs
                .get(id)
                .ok_or(RequestOutcome::UnknownJob { job: *id })?;
            let why = match earlier.settings.cache {
                _ if earlier.owner != owner => "it belongs to another account",
                None => "it ran without --cache, so its results have no keys",
                Some(_) => continue,
            };
            return Err(RequestOutcome::refused(format!(
                "cannot reuse the results of job {}: {why}",
                earlier.number
            )));
        }
        Ok(())
    }

    /// Refuses a batch whose results refer to files that it does not include, unless the files
    /// belong to an earlier job.
    pub fn check_reused(&self, job: &AcceptedJob, results: &ResultBatch) -> Changed<()> {
        let is_of = |id: &JobId, bundle: &Bundle| {
            let has_it = |it: &AcceptedJob| {
                it.files.contains(&bundle.file) && it.definition_file != Some(bundle.file)
            };
            self.jobs.get(id).is_some_and(has_it)
        };

        for alike in results.runs.iter().flat_map(|run| &run.results) {
            let is_valid = match (alike.result.is_reused(), alike.result.bundle) {
                (false, None) => true,
                (false, Some(bundle)) => {
                    results.references.is_empty()
                        || results.files.iter().any(|file| file.file == bundle.file)
                }
                (true, _) if results.state != StatusState::Succeeded => false,
                // Nothing from this batch is kept, and the earlier jobs may have been deleted.
                (true, _) if !job.is_live() => true,
                (true, bundle) => job.settings.cache.as_ref().is_some_and(|cache| {
                    bundle.is_none_or(|bundle| {
                        cache.earlier.iter().any(|earlier| is_of(earlier, &bundle))
                    })
                }),
            };
            if !is_valid {
                let detail = format!(
                    "a result of job {} is in a file that no earlier job has",
                    job.number
                );
                return Err(RequestOutcome::not_allowed(detail));
            }
        }
        Ok(())
    }
}
