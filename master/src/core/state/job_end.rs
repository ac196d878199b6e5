//! The consequences of ended chunks: for their job, for its redundant runs, and for the jobs that
//! wait for it.

use std::collections::{BTreeSet, VecDeque};

use wire::event::LogEvent;
use wire::{FileId, JobId};

use super::job::{EndedChunks, JobChanges, event_ranges};
use super::timed_job::TimedJob;
use super::{AppliedEntry, State};

impl State {
    /// Reports the changes of a job as events, and releases its inputs if it has ended. Then does
    /// the same for dependent jobs that these changes have aborted. Returns the number of changed
    /// chunks of the first job.
    pub(super) fn finish_changes(
        &mut self,
        job: JobId,
        changes: JobChanges,
        applied: &mut AppliedEntry<'_>,
    ) -> u64 {
        let changed = changes.changed;
        let mut open = VecDeque::from([(job, changes)]);
        let mut compared = BTreeSet::new();
        while let Some((job, changes)) = open.pop_front() {
            open.extend(self.follow_redundant_runs(job, &changes, applied));
            if !self.jobs[&job].redundant_runs.is_empty() {
                compared.insert(job);
            }

            let dependents = self.dependents.get(&job).cloned().unwrap_or_default();
            let ended = (!dependents.is_empty())
                .then(|| EndedChunks::in_change(&self.jobs[&job], &changes));
            self.count_ended(&changes);

            changes.events(job, &mut applied.events);
            self.end_job(job);
            for (dependent, ended) in dependents.into_iter().zip(ended.iter().cycle()) {
                open.extend(
                    self.settle(dependent, job, ended, applied)
                        .map(|changes| (dependent, changes)),
                );
            }
        }

        for job in compared {
            let known = self.jobs.get_mut(&job).expect("found above");
            if !known.is_live() {
                let redundant_runs = std::mem::take(&mut known.redundant_runs);
                self.forget_redundant_runs(job, &redundant_runs, applied);
            }
        }
        changed
    }

    /// Adds ended chunks to the totals.
    fn count_ended(&mut self, changes: &JobChanges) {
        let [finished, failed, canceled, aborted] = changes.ended().each_ref().map(|ranges| {
            ranges
                .iter()
                .map(|range| u64::from(range.count))
                .sum::<u64>()
        });
        self.totals.finished += finished;
        self.totals.failed += failed;
        self.totals.canceled += canceled;
        self.totals.aborted += aborted;
    }

    /// Releases the resources that only live jobs need, if the job has ended.
    fn end_job(&mut self, job: JobId) {
        if self.jobs[&job].is_live() || !self.jobs_live.remove(&job) {
            return;
        }

        self.note_written(job);
        let known = &self.jobs[&job];
        self.jobs_ended.insert(TimedJob::new(known.ended_at(), job));
        self.tallies.end(known);
        self.meter.close(known);
        self.redundant.remove(&job);
        let inputs: Vec<FileId> = known.readable_files().collect();
        if let Some(at) = known.control.begin_at {
            self.begins.remove(&TimedJob::new(at, job));
        }
        if let Some(protocol) = known.protocol()
            && let Some(jobs) = self.paid.get_mut(&protocol)
        {
            jobs.remove(&known.number);
            if jobs.is_empty() {
                self.paid.remove(&protocol);
            }
        }
        for parent in known.dependencies.jobs().collect::<Vec<JobId>>() {
            self.forget_dependent(parent, job);
        }

        self.keep_code(job);
        self.release_files(job, &inputs);
        let ended = self.jobs.get_mut(&job).expect("the job exists");
        ended.close();
        self.definitions.insert(ended);
        while let Some(oldest) = self.definitions.lost() {
            self.drop_definition(oldest);
        }
    }

    pub(super) fn drop_definition(&mut self, job: JobId) {
        let job = self.jobs.get_mut(&job).expect("it is in the state");
        self.definitions.remove(job);
        self.tallies.remove(job);
        job.drop_definition();
        self.tallies.add(job);
    }

    /// Updates a job's dependencies after chunks of another job have ended. Returns the changes if
    /// this ends chunks.
    pub(super) fn settle(
        &mut self,
        job: JobId,
        parent: JobId,
        ended: &EndedChunks,
        applied: &mut AppliedEntry<'_>,
    ) -> Option<JobChanges> {
        let number = self.jobs[&parent].number;
        let stamp = self.stamp;
        let mut changes = JobChanges::default();
        let mut released = self.settle_awaited(job, parent, ended, &mut changes);
        let settled = self.change(job, |job| {
            job.settle(parent, number, ended, stamp, &mut changes)
        });
        released.extend(settled.ok()?);

        applied.events.extend(
            event_ranges(released)
                .into_iter()
                .map(|ranges| LogEvent::ChunksReleased { job, ranges }),
        );

        if self.jobs[&job]
            .dependencies
            .jobs()
            .all(|other| other != parent)
        {
            self.forget_dependent(parent, job);
        }
        (changes.changed > 0).then_some(changes)
    }

    fn forget_dependent(&mut self, parent: JobId, job: JobId) {
        if let Some(dependents) = self.dependents.get_mut(&parent) {
            dependents.remove(&job);
            if dependents.is_empty() {
                self.dependents.remove(&parent);
            }
        }
    }
}
