//! Passes the results of staging, and the failures of the mount, to the core.

use sandbox::SlotEvent;
use wire::JobId;

use super::Shell;
use crate::ShellError;
use crate::core::{Disturbance, Event, SlotIndex};
use crate::mount::Missed;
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
        self.inputs.stager.flush();
        self.inputs.run_stager.flush();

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
                self.inputs.staged_jobs.insert(job, staged);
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

    /// Reports to the core the runs that may have missed an input or read wrong data. Called before
    /// the `ended` runs are reported.
    pub(super) fn check_inputs(
        &mut self,
        ended: &[(SlotIndex, SlotEvent)],
    ) -> Result<(), ShellError> {
        let Some(mount) = self.inputs.mount.clone() else {
            return Ok(());
        };

        let mut missed = Vec::new();
        let mut has_inputs = false;
        for (slot, _) in ended.iter().filter(|(_, event)| event.is_end()) {
            let Some(current) = &self.runs.slots.at(*slot).current else {
                continue;
            };

            has_inputs |= current.mount.is_some();
            if current.mount.is_some() && current.mount != mount.current() {
                // The run may have started without its inputs, or lost them.
                missed.push(Event::Disturbed {
                    run: current.run.id,
                    by: Disturbance::Temporary,
                });
            }
        }
        if has_inputs {
            mount.check_open_files();
        }

        for (who, error) in mount.take_missed() {
            match who {
                Missed::Process(process) => {
                    let Some(current) = self.runs.slots.run_of(process) else {
                        continue;
                    };
                    current.note = Some(format!("cannot read an input: {error}"));
                    let run = current.run.id;
                    missed.push(Event::Disturbed {
                        run,
                        by: error.kind,
                    });

                    // The program may swallow the error, and then wait for one file after another.
                    if current.run.job.spec.project.workspace.is_some()
                        && error.kind != Disturbance::Temporary
                    {
                        missed.push(Event::Abandoned { run });
                    }
                }
                Missed::Job(job) => {
                    let by = error.kind;
                    let note = format!("cannot read an input: {error}");
                    for current in self.runs.slots.runs_of_workspace(job) {
                        current.note = Some(note.clone());
                    }
                    missed.push(match self.runs.slots.run_with_own_inputs(job) {
                        Some(run) => Event::Disturbed { run, by },
                        None => Event::JobDisturbed { job, by },
                    });
                }
            }
        }

        for event in missed {
            self.step(event)?;
        }
        Ok(())
    }
}
