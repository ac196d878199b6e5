//! Lets a new job take over the results of an earlier one, so that only the other chunks have to
//! run.
//!
//! The client supplies the records, because the older ones are on storage, where a master cannot
//! read them while it applies an entry. The client renumbers the records to the indexes that their
//! rows have in the new job. It gains nothing by forging them: both jobs are its own, the files
//! must belong to the earlier job, and adopted results are not paid for.

use std::collections::BTreeSet;

use wire::run::Run;
use wire::{ChunkRange, ChunkState, FileId};

use super::super::entry::Adoption;
use super::job::JobChanges;
use super::{AppliedEntry, Changed, RequestOutcome, State};

impl State {
    pub(super) fn adopt(&mut self, adoption: &Adoption, applied: &mut AppliedEntry<'_>) -> Changed {
        let files = self.check_adoption(adoption)?;
        let stamp = self.stamp;
        let changes = self.change(adoption.job, |job| {
            let mut changes = JobChanges::default();
            let started_at = job.started_at;
            for record in adoption
                .earlier
                .records
                .iter()
                .filter(|record| record.state == ChunkState::Finished)
            {
                let Some(result) = record.result.filter(|_| job.open.contains(record.chunk)) else {
                    continue;
                };
                let range = ChunkRange::one(record.chunk);
                job.accept(
                    record.node.unwrap_or_default(),
                    record.attempt,
                    range,
                    &Run::new(record.chunk, [result]),
                );
                job.end(range, ChunkState::Finished, &mut changes);
            }

            job.started_at = started_at;
            job.finish(stamp, &mut changes);
            changes
        })?;

        for file in files.into_iter().filter(|_| changes.changed > 0) {
            self.keep_for(adoption.job, file);
        }
        Ok(self.finish_changes(adoption.job, changes, applied))
    }

    /// Checks an adoption, and returns the files that hold the results.
    fn check_adoption(&self, adoption: &Adoption) -> Changed<BTreeSet<FileId>> {
        let find = |job| {
            self.jobs
                .get(&job)
                .ok_or(RequestOutcome::UnknownJob { job })
        };
        let job = find(adoption.job)?;
        let earlier = find(adoption.earlier.job)?;
        let refused = |why: &str| {
            let detail = format!(
                "job {} cannot adopt the results of job {}: {why}",
                job.number, earlier.number
            );
            Err(RequestOutcome::refused(detail))
        };

        if job.owner != earlier.owner {
            return refused("they have different owners");
        }
        let is_compared = job.settings.redundancy.is_some()
            || job.settings.redundant_run.is_some()
            || !job.redundant_runs.is_empty();
        if is_compared || earlier.settings.redundant_run.is_some() || job.settings.port.is_some() {
            return refused("results that are compared cannot be adopted");
        }

        let mut files = BTreeSet::new();
        for record in adoption
            .earlier
            .records
            .iter()
            .filter(|record| record.state == ChunkState::Finished)
        {
            let file = record
                .result
                .and_then(|result| result.bundle)
                .map(|bundle| bundle.file);
            if file.is_some_and(|file| !earlier.files.contains(&file)) {
                return refused("that job has no such result");
            }
            files.extend(file);
        }
        Ok(files)
    }
}
