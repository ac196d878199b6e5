//! Passes the results of staging to the core.

use wire::JobId;

use super::Shell;
use crate::ShellError;
use crate::core::{Disturbance, Event};
use crate::stage::masters::MasterQuery;
use crate::stage::threads::{StagedFiles, StagingResult};

impl Shell {
    /// Passes the results and queries of the stagers to the core.
    pub(super) fn poll_inputs(&mut self) -> Result<(), ShellError> {
        while let Ok(staged) = self.inputs.staged.try_recv() {
            self.on_staged(staged)?;
        }
        while let Ok(MasterQuery {
            request,
            query,
            answer,
        }) = self.inputs.queries.try_recv()
        {
            self.inputs.open_queries.insert(request, answer);
            self.step(Event::Ask { request, query })?;
        }

        self.inputs.secrets.drop_old(self.now);
        self.inputs.job_orders.flush();
        self.inputs
            .stage_ahead(&self.core, &self.jobs, |job| self.runs.template_of(job));

        let counts = self.inputs.counts();
        if counts != self.inputs.reported_counts {
            self.inputs.reported_counts = counts;
            self.step(Event::InputsCounted { counts })?;
        }
        Ok(())
    }

    fn on_staged(&mut self, staged: StagingResult) -> Result<(), ShellError> {
        let StagingResult {
            job,
            inputs,
            run,
            result,
        } = staged;
        let result = match (result, run) {
            (Ok(StagedFiles::Run(run)), _) => return self.on_run_staged(run.id, inputs, Ok(*run)),
            (Err(error), Some(run)) => return self.on_run_staged(run, inputs, Err(error)),
            (Ok(StagedFiles::Job(staged)), _) => {
                let size = staged.copy_size;
                self.inputs.add_job(job, staged);
                if size > 0 {
                    let free_bytes = self.space_for_copies();
                    self.step(Event::CopiesMeasured {
                        job,
                        size,
                        free_bytes,
                    })?;
                }
                Ok(())
            }
            (Err(error), None) => Err(error),
        };

        if !self.jobs.contains_key(&job) {
            // The job was removed while its files were being fetched.
            self.release_inputs(job);
        }
        self.inputs.stage_failures.remove(&job);
        let Err(error) = result else {
            return self.step(Event::Staged { job });
        };

        tracing::warn!(%job, %error, "cannot fetch the inputs");
        self.check_disk()?;
        let is_temporary = error.kind == Disturbance::Temporary;
        if !is_temporary && self.jobs.contains_key(&job) {
            self.inputs.stage_failures.insert(job, error.why);
        }
        self.step(Event::StageFailed { job, is_temporary })
    }

    /// Releases cached inputs, images and mounted names that only this job used.
    pub(super) fn release_inputs(&mut self, job: JobId) {
        self.inputs.staged_jobs.remove(&job);
        self.inputs.cache.release(job);
        self.inputs
            .images
            .clone()
            .release(job, |path| self.discard(path));
        // This comes last, because it cancels fetches of files that no job needs any more.
        if let Some(mount) = &self.inputs.mount {
            mount.withdraw(job);
        }
    }
}
