//! Applies the reports of workers and load balancers: results, lost workers, and runs that have
//! survived a loss.

use wire::record::ChunkItem;
use wire::run::Alike;
use wire::{AccountId, FileClass, JobId, Lost, NodeId, StatusState};

use super::super::entry::ResultBatch;
use super::job::{ChunkHolder, JobChanges, Release};
use super::worker_boot::WorkerBoot;
use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

impl State {
    pub(super) fn results(
        &mut self,
        results: &ResultBatch,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        let ResultBatch {
            job: id,
            worker,
            boot,
            attempt,
            state,
            ref runs,
            ..
        } = *results;
        let Some(job) = self.jobs.get(&id).filter(|job| !job.has_dismissed(worker)) else {
            self.meter_results(results, 0, applied);
            return if self.jobs.contains_key(&id) {
                Ok(0)
            } else {
                Err(RequestOutcome::UnknownJob { job: id })
            };
        };
        job.check_runs(runs)?;
        self.check_reused(job, results)?;
        if job.partial_outputs.lacks_references(results) {
            return Ok(0);
        }

        let stamp = self.stamp;
        let is_success = state == StatusState::Succeeded;
        let is_redundant_run = job.settings.redundant_run.is_some();
        let memory_max = if state == StatusState::Failed {
            self.memory_max(job.owner)
        } else {
            0
        };
        // Only member 0 of a gang can succeed for its chunk, or leave partial outputs.
        let sender = results.sender();
        let has_members = job.has_members();
        let of_head = has_members.then(|| job.runs_of_head(sender, attempt, runs));
        let own_runs = of_head.as_ref().unwrap_or(runs);
        if has_members {
            self.apply_to_gangs(results, applied);
        }

        if is_redundant_run && results.changes_chunks() {
            self.jobs
                .get_mut(&id)
                .expect("found above")
                .keep_digests(runs);
        }

        // A stopping job ends with its last holder. It is metered first, while it is still live.
        let (stopped, reported): (Vec<_>, Vec<_>) = self
            .reported(results)
            .into_iter()
            .partition(|(_, chunk)| !self.jobs[&id].open.contains(*chunk));
        self.release_all(sender, &reported, Release::Reported, applied);

        let mut changes = self.change(id, |job| {
            if is_success {
                let mut changes = job.succeed(worker, attempt, own_runs, stamp);
                for run in runs {
                    changes.freed.extend(job.open.ranges_in(run.range()));
                }
                changes
            } else if results.changes_chunks() {
                job.fail(worker, attempt, runs, memory_max, stamp)
            } else {
                JobChanges::default()
            }
        })?;
        changes.holder = results.changes_chunks().then_some(ChunkHolder {
            worker,
            boot,
            attempt_max: attempt,
        });

        // Only results that changed nothing or led to a retry can become partial outputs (see
        // `job/partial_outputs.rs`), but any result can replace existing partial outputs.
        let all: u64 = runs.iter().map(|run| u64::from(run.range().count)).sum();
        let may_remain = !is_success || changes.changed < all;
        let job = self
            .jobs
            .get_mut(&id)
            .filter(|job| may_remain || !job.partial_outputs.is_empty());
        let (partial_outputs, unused) = job
            .map(|job| job.keep_partial_outputs(results, own_runs))
            .unwrap_or_default();

        self.meter_results(results, changes.changed, applied);
        if changes.changed > 0 {
            self.count_attempts(id, results);
        }

        self.keep_result_files(
            results,
            changes.changed > 0,
            partial_outputs > 0 || has_members,
        );
        self.release_files(id, &unused);
        // Checkpoints are large and frequent, so the replaced ones do not wait to expire.
        let mut reported = runs.iter().flat_map(|run| &run.results);
        if reported.any(|alike| alike.result.checkpoint().is_some()) {
            self.files.remove_if_spare(&unused, stamp);
        }
        self.release_member_files(id);

        let changed = self.finish_changes(id, changes, applied);
        self.release_all(sender, &stopped, Release::Reported, applied);
        Ok(changed + partial_outputs)
    }

    /// Records the files of a batch, and keeps the files that hold accepted results or partial
    /// outputs.
    fn keep_result_files(
        &mut self,
        results: &ResultBatch,
        has_changed: bool,
        has_partial_outputs: bool,
    ) {
        let id = results.job;
        let mut contents = None;
        for file in &results.files {
            // Contents come just before the file of their bundle. A repeated batch must not add
            // them again after they were dropped.
            let is_new = self.files.get(file.file).is_none();
            let parts = contents
                .take()
                .filter(|_| is_new && file.class == FileClass::Result)
                // The bytes of a checkpoint are released before its logs.
                .filter(|contents| !self.jobs[&id].partial_outputs.is_referenced(*contents));

            // If two files have the same uuid but different content, the first one stays.
            if self
                .files
                .store(file, parts.as_slice(), self.stamp)
                .is_err()
            {
                continue;
            }
            contents = (file.class == FileClass::Contents).then_some(file.file);
            let job = &self.jobs[&id];
            self.files.hold(file.file, job.owner);

            // Keep the file for the job's lifetime only if it holds an accepted result, not just
            // retried failures.
            if has_changed && job.results.has_file(file.file) {
                self.keep_for(id, file.file);
            }

            let job = self.jobs.get_mut(&id).expect("the caller has found it");
            if has_partial_outputs && job.partial_outputs.files.insert(file.file) {
                self.files.need(file.file);
                self.show_files(id, [file.file]);
            }
        }

        for file in &results.references {
            if has_changed && self.jobs[&id].results.has_file(*file) {
                self.keep_for(id, *file);
            }
        }
    }

    /// Adds attempts of a job to the totals.
    fn count_attempts(&mut self, job: JobId, results: &ResultBatch) {
        let submitted_at = self.jobs[&job].submitted_at.0;
        for Alike { count, result } in results.runs.iter().flat_map(|run| &run.results) {
            let count = u64::from(*count);
            self.totals.ran.add(result.duration_us, count);
            self.totals.cpu_us = self
                .totals
                .cpu_us
                .saturating_add(result.cpu_us.saturating_mul(count));
            if let Some(started_at) = result.started_at.filter(|_| results.attempt == 1) {
                self.totals
                    .waited
                    .add(started_at.0.saturating_sub(submitted_at), count);
            }
        }

        let bytes = results
            .files
            .iter()
            .map(|file| file.length)
            .fold(0, u64::saturating_add);
        self.totals.output_bytes = self.totals.output_bytes.saturating_add(bytes);
    }

    /// Memory of the largest worker that runs jobs of this account, in bytes.
    fn memory_max(&self, account: AccountId) -> u64 {
        let kinds = self
            .worker_kinds()
            .filter(|(kind, _)| kind.account.is_none_or(|only| only == account));
        kinds.map(|(kind, _)| kind.total.memory).max().unwrap_or(0)
    }

    pub(super) fn lost(
        &mut self,
        lost: &Lost,
        items: &[ChunkItem],
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        self.epoch.check_sender(lost)?;
        // This boot has ended, so it no longer holds any chunk at any attempt.
        let holder = ChunkHolder {
            worker: lost.worker_uuid,
            boot: lost.worker_boot,
            attempt_max: u32::MAX,
        };

        let stamp = self.stamp;
        let mut changed = 0;
        for item in items {
            // A load balancer that lags may name a deleted job.
            let job = self.jobs.get(&item.job());
            let Some(job) = job.filter(|_| item.range().is_within(u32::MAX)) else {
                continue;
            };

            // A gang member that has started is never lost this way, so this is never a crash for a
            // gang.
            let is_crash = !lost.was_stopped && !job.has_members();

            // A load balancer treats a removed worker as stopped, so its report must not release a
            // holder.
            for range in job.losable(WorkerBoot::of_lost(lost), item.range()) {
                self.drop_candidates(item.job(), range, item.attempt, applied);
                let change = |job: &mut AcceptedJob| job.lose(range, item.attempt, is_crash, stamp);
                let Ok(mut changes) = self.change(item.job(), change) else {
                    continue;
                };
                changes.holder = Some(holder);
                changed += self.finish_changes(item.job(), changes, applied);
            }
        }
        Ok(changed)
    }

    /// Makes the given runs of a worker the survivors of their chunks. Returns the number of
    /// survivors recorded.
    pub(super) fn record_survivors(&mut self, worker: NodeId, items: &[ChunkItem]) -> u64 {
        let mut count = 0;
        for item in items {
            let is_recorded = self.change(item.job(), |job| {
                job.record_survivor(item.range().first, worker, item.attempt)
            });
            count += u64::from(is_recorded.unwrap_or(false));
        }
        count
    }
}
