//! Applies the requests by which users change, cancel and share their jobs.

use wire::change::JobStep;
use wire::change::Sharing;
use wire::event::LogEvent;
use wire::{Audience, JobId};

use super::super::entry::{Cancel, JobChange, JobShare};
use super::timed_job::TimedJob;
use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

/// Maximum number of accounts with which a job can be shared.
const SHARES_MAX: usize = 100;

impl State {
    /// Changes how the chunks of a job are started.
    pub(super) fn change_job(
        &mut self,
        change: JobChange,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed<bool> {
        let id = change.job;
        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        if let JobStep::SetKept(is_kept) = change.step {
            return Ok(std::mem::replace(&mut job.is_kept, is_kept) != is_kept);
        }
        if change.step == JobStep::MarkDownloaded {
            return Ok(!job.is_live() && !std::mem::replace(&mut job.is_downloaded, true));
        }

        let before = job.control;
        let is_live = job.is_live();
        change.step.apply(&mut job.control);
        let control = job.control;
        if !is_live || control == before {
            job.control = before;
            return Ok(false);
        }

        job.is_held_by_budget &= control.is_held;
        if let Some(memory) = before.memory.filter(|_| control.memory < before.memory) {
            self.meter.lower_memory(id, memory, self.stamp);
        }
        if let Some(at) = before.begin_at {
            self.begins.remove(&TimedJob::new(at, id));
        }
        self.begins
            .extend(control.begin_at.map(|at| TimedJob::new(at, id)));
        applied.events.push(LogEvent::JobChanged {
            job: id,
            control: job.dispatch_control(),
        });

        for redundant_run in job.redundant_runs.clone() {
            self.change_job(
                JobChange {
                    job: redundant_run,
                    step: change.step,
                },
                applied,
            )?;
        }
        Ok(true)
    }

    pub(super) fn cancel(&mut self, cancel: &Cancel, applied: &mut AppliedEntry<'_>) -> Changed {
        self.hold_canceled(cancel);

        let stamp = self.stamp;
        let changes = self.change(cancel.job, |job| {
            job.cancel(cancel.range, &cancel.running, stamp)
        })?;
        Ok(self.finish_changes(cancel.job, changes, applied))
    }

    /// Cancels the remaining chunks of a job, if it exists.
    pub(super) fn cancel_whole(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        // A job that ends deletes its redundant runs.
        if let Some(range) = self.jobs.get(&job).map(AcceptedJob::range) {
            self.cancel(
                &Cancel {
                    job,
                    range,
                    running: Vec::new(),
                },
                applied,
            )
            .expect("the job exists");
        }
    }

    pub(super) fn share(&mut self, share: JobShare) -> Changed<bool> {
        let JobShare {
            job: id,
            sharing: Sharing { with, is_shared },
        } = share;
        if let Audience::Account(account) = with
            && !self.directory.has(account)
        {
            return Err(RequestOutcome::refused(format!(
                "no account {account}: see zg user list"
            )));
        }

        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        let is_another =
            is_shared && with != Audience::Everybody && !job.shared_with.contains(&with);
        if is_another && job.shared_with.len() >= SHARES_MAX {
            return Err(RequestOutcome::refused(format!(
                "a job can be shared with {SHARES_MAX} accounts, or with all"
            )));
        }

        let has_changed = if is_shared {
            job.shared_with.insert(with)
        } else {
            job.shared_with.remove(&with)
        };

        let files = job.shared_references();
        if job.shared_with.is_empty() {
            self.hide_files(id, files)
        } else {
            self.show_files(id, files)
        }
        Ok(has_changed)
    }
}
