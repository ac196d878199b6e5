//! Lets a new job take over the results of an earlier one, so that only the other chunks have to
//! run.
//!
//! The client supplies the records, because the older ones are on storage, where a master cannot
//! read them while it applies an entry. The client renumbers the records to the indexes that their
//! rows have in the new job. It gains nothing by forging them: both jobs are its own, the files
//! must belong to the earlier job, and adopted results are not paid for.
//!
//! A chunk whose row has not ended in the earlier job waits for it, and the masters adopt that
//! result themselves.

use std::collections::BTreeSet;

use wire::job::{AwaitedRange, JobSpec};
use wire::record::{KeptResults, StudyRecord};
use wire::run::Run;
use wire::{AccountId, ChunkRange, ChunkState, FileId, JobId};

use super::super::entry::Adoption;
use super::job::{EndedChunks, JobChanges};
use super::results::AcceptedResult;
use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

impl State {
    pub(super) fn adopt(&mut self, adoption: &Adoption, applied: &mut AppliedEntry<'_>) -> Changed {
        let files = self.check_adoption(adoption)?;
        if let Some(origin) = adoption.origin {
            self.keep_code_of_origin(adoption.job, adoption.earlier.job, origin);
        }

        let stamp = self.stamp;
        let changes = self.change(adoption.job, |job| {
            let mut changes = JobChanges::default();
            for record in &adoption.earlier.records {
                let is_finished = record.state == ChunkState::Finished;
                if let Some(result) = record.result.filter(|_| is_finished) {
                    let accepted = AcceptedResult {
                        chunk: record.chunk,
                        attempt: record.attempt,
                        worker: record.node.unwrap_or_default(),
                        result,
                    };
                    job.adopt(&accepted, adoption.origin, &mut changes);
                }
            }

            job.finish(stamp, &mut changes);
            changes
        })?;

        for file in files.into_iter().filter(|_| changes.changed > 0) {
            self.keep_for(adoption.job, file);
        }
        Ok(self.finish_changes(adoption.job, changes, applied))
    }

    /// Adopts the results of the `ended` chunks of `earlier` that a job awaits. Returns the chunks
    /// that have to run instead, and may start now.
    pub(super) fn settle_awaited(
        &mut self,
        id: JobId,
        earlier: JobId,
        ended: &EndedChunks,
        changes: &mut JobChanges,
    ) -> Vec<ChunkRange> {
        let job = self.jobs.get(&id).filter(|job| job.is_live());
        let study = job.and_then(|job| job.settings.study.as_ref());
        let Some(awaited) = study.and_then(|study| study.awaited.get(&earlier)) else {
            return Vec::new();
        };

        let source = &self.jobs[&earlier];
        let mut settled = Vec::new();
        let mut results = Vec::new();
        for (range, is_finished) in ended.ranges() {
            for part in AwaitedRange::within(awaited, range) {
                settled.push(part.range());
                // A result that was archived before the job was accepted comes from the client.
                let stored = is_finished.then(|| source.results.read(part.earlier_range()));
                for mut accepted in stored.unwrap_or_default() {
                    let origin = KeptResults::origin_of(&source.origins, accepted.chunk);
                    accepted.chunk = part.first + (accepted.chunk - part.earlier);
                    results.push((accepted, origin.unwrap_or(source.number)));
                }
            }
        }

        results.retain(|(accepted, _)| self.jobs[&id].open.contains(accepted.chunk));
        for origin in BTreeSet::from_iter(results.iter().map(|(_, origin)| *origin)) {
            self.keep_code_of_origin(id, earlier, origin);
        }
        for bundle in results.iter().filter_map(|(kept, _)| kept.result.bundle) {
            self.keep_for(id, bundle.file);
        }

        let released = self.change(id, |job| {
            for (accepted, origin) in &results {
                job.adopt(accepted, Some(*origin), changes);
            }

            let mut released = Vec::new();
            for range in settled {
                let free = job.dependencies.stop_awaiting(earlier, range);
                released.extend(free.ranges().flat_map(|range| job.open_in(range)));
            }
            released
        });
        released.unwrap_or_default()
    }

    /// Keeps the code of the job with the number `origin` as long as the job `id`. The origin is
    /// `earlier` itself, or a job whose results it has kept.
    fn keep_code_of_origin(&mut self, id: JobId, earlier: JobId, origin: u64) {
        let source = &self.jobs[&earlier];
        let layers = match source.origins.get(&origin) {
            Some(kept) => kept.layers.clone(),
            None if origin == source.number => self.code_layers_of(source),
            None => Vec::new(),
        };

        let job = self.jobs.get_mut(&id).expect("the job exists");
        let kept = job.origins.entry(origin).or_default();
        for layer in layers {
            if !kept.layers.contains(&layer) {
                kept.layers.push(layer);
                self.files.need(layer);
            }
        }
    }

    /// The layers among the code of a job, in their order and without software environments.
    fn code_layers_of(&self, job: &AcceptedJob) -> Vec<FileId> {
        let code = if self.jobs_live.contains(&job.job) {
            self.code_of(job)
        } else {
            job.code.clone()
        };

        let mut inputs = job.described_inputs();
        inputs.retain(|(_, input)| input.is_layer() && !input.role().is_software());
        let layers = inputs.into_iter().map(|(file, _)| file);
        let layers = layers.chain(job.file_requests.uploads.iter().copied());
        layers.filter(|file| code.contains(file)).collect()
    }

    /// Refuses a new job that resumes jobs of another account, or awaits chunks that do not exist.
    pub(super) fn check_study(&self, spec: &JobSpec, owner: AccountId) -> Changed<()> {
        let Some(study) = &spec.study else {
            return Ok(());
        };

        for id in study.earlier.iter().chain(study.awaited.keys()) {
            let earlier = self.jobs.get(id).filter(|job| job.owner == owner);
            let earlier = earlier.ok_or(RequestOutcome::UnknownJob { job: *id })?;
            let Some(last) = study.awaited.get(id).and_then(|ranges| ranges.last()) else {
                continue;
            };

            let is_plain =
                earlier.settings.redundant_run.is_none() && earlier.settings.port.is_none();
            if !is_plain || !last.earlier_range().is_within(earlier.settings.chunk_count) {
                let detail = format!("job {} has no such chunks to wait for", earlier.number);
                return Err(RequestOutcome::refused(detail));
            }
        }
        Ok(())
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

impl AcceptedJob {
    /// Finishes a chunk with the result of an earlier job, unless the chunk has ended.
    fn adopt(&mut self, accepted: &AcceptedResult, origin: Option<u64>, changes: &mut JobChanges) {
        if !self.open.contains(accepted.chunk) {
            return;
        }

        let range = ChunkRange::one(accepted.chunk);
        let run = Run::new(accepted.chunk, [accepted.result]);
        let started_at = self.started_at;
        self.accept(accepted.worker, accepted.attempt, range, &run);
        self.started_at = started_at;
        self.end(range, ChunkState::Finished, changes);

        if let Some(origin) = origin {
            self.origins.entry(origin).or_default().chunks.insert(range);
        }
    }

    pub fn study_record(&self) -> StudyRecord {
        StudyRecord {
            study: self.settings.study.as_deref().cloned().unwrap_or_default(),
            origins: self.origins.clone(),
        }
    }
}
