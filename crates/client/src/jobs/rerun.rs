//! Runs chunks of a job again, together with the jobs that were aborted because of them.

use wire::job::{JobSpec, JobStudy, ResultChunks, ResultInput};
use wire::record::JobRecord;
use wire::{ChunkRange, DependencyKind, ErrorCode, JobId, JobState};

use crate::{ClientError, Connection, GraphDraft, JobDraft, Resumption};

/// The chunks of a job to run again.
#[derive(Debug, Clone, Copy)]
pub enum Rerun<'a> {
    All,
    /// Run the listed chunks as a job of their own.
    Only(&'a [u32]),
    /// Run the listed chunks, none of which has finished. If possible, the new job also takes over
    /// the results of the finished chunks.
    Repair(&'a [u32]),
}

/// A job to rerun, and the draft that replaces it.
struct Replacement {
    old: JobRecord,
    new: JobDraft,
}

/// Returns the command that reruns a job that did not finish, and the jobs that depend on it.
pub fn resubmit_command(job: &JobRecord) -> String {
    // A canceled job may have no failed chunk to select.
    let chunks = if job.counts.failed > 0 { ".failed" } else { "" };
    format!("zg job resubmit {}{chunks} --with-dependents", job.number)
}

impl Connection {
    /// Builds a graph that reruns chunks of `job`. `with_dependents` adds the jobs of its owner
    /// that were aborted because of it. The new jobs have the same owner, and the same dependencies
    /// on each other as the old ones.
    pub fn again(
        &mut self,
        job: &JobRecord,
        rerun: Rerun<'_>,
        with_dependents: bool,
    ) -> Result<GraphDraft, ClientError> {
        let mut first = self.rerun_draft(job)?;
        let mut resumed = Vec::new();
        match rerun {
            Rerun::All => {}
            Rerun::Repair(chunks) if self.can_resume(job, &first)?.is_ok() => {
                let only = Some(chunks.iter().copied().map(ChunkRange::one).collect());
                resumed.push(Resumption {
                    moved: None,
                    job: first.job,
                    earlier: job.clone(),
                    only,
                });
            }
            Rerun::Only(chunks) | Rerun::Repair(chunks) => first.retain(chunks),
        }
        first.start_at_once();
        self.wait_for_results(&mut first, job)?;
        // The old job's canceled runs may still be using the same paths, or saving their files.
        let has_checkpoints = first.spec.outputs.checkpoint_ms.is_some();
        if job.counts.stopping > 0 && (has_checkpoints || job::shares_paths(&first.spec)) {
            let stopped = wire::job::Dependency::on(wire::DependencyKind::Any, job.job);
            first.spec.start.after.push(stopped);
        }

        let mut jobs = vec![Replacement {
            old: job.clone(),
            new: first,
        }];
        let others = if with_dependents {
            self.jobs_of(true, true)?
        } else {
            Vec::new()
        };
        for dependent in others {
            let is_next = dependent.number > job.number
                && dependent.owner == job.owner
                && jobs
                    .iter()
                    .any(|job| Some(job.old.number) == dependent.unmet);
            if !is_next {
                continue;
            }

            let draft = self.dependent_again(&dependent, &jobs)?;
            if !resumed.is_empty() && self.can_resume(&dependent, &draft)?.is_ok() {
                resumed.push(Resumption {
                    moved: None,
                    job: draft.job,
                    earlier: dependent.clone(),
                    only: None,
                });
            }
            jobs.push(Replacement {
                old: dependent,
                new: draft,
            });
        }

        let mut drafts: Vec<JobDraft> = jobs.into_iter().map(|job| job.new).collect();
        for draft in &mut drafts {
            self.find_earlier_jobs(&mut draft.spec)?;
        }
        Ok(GraphDraft {
            resumed,
            ..GraphDraft::new(job.name.clone(), drafts)
        })
    }

    /// The definition of a job, as a draft that keeps its owner.
    fn rerun_draft(&mut self, job: &JobRecord) -> Result<JobDraft, ClientError> {
        let mut draft = self.definition(job)?;
        draft.spec.inputs.client_stdin = draft.spec.inputs.client_stdin.detached();
        draft.spec.inputs.has_live_files = false;
        if job.owner != self.own_account()? {
            draft.spec.rerun_of = Some(job.job);
        }

        // The new job takes the place of the old one in its study.
        let study = self.study_record(job)?.study;
        if study != JobStudy::default() {
            let earlier = self.earlier_jobs(&study)?;
            let earlier = [job].into_iter().chain(&earlier);
            draft.spec.study = Some(JobStudy {
                earlier: earlier.map(|job| job.job).collect(),
                awaited: Default::default(),
                ..study
            });
        }

        if draft.spec.outputs.checkpoint_ms.is_some() {
            let older = std::mem::take(&mut draft.spec.outputs.continues);
            draft.spec.inputs.uses.retain(|used| !older.contains(used));
            self.continue_from(job.job, &older, &mut draft.spec)?;
        }
        Ok(draft)
    }

    /// Makes `spec` continue from the checkpoints of `job`. A chunk may have got no turn in `job`,
    /// so the `older` jobs that it continued count too, unless they were deleted since.
    pub fn continue_from(
        &mut self,
        job: JobId,
        older: &[JobId],
        spec: &mut JobSpec,
    ) -> Result<(), ClientError> {
        spec.outputs.continues = vec![job];
        for &id in older {
            match self.job_by_id(id) {
                Ok(_) => spec.outputs.continues.push(id),
                Err(error) if matches!(error.code(), Ok(ErrorCode::UnknownJob)) => {}
                Err(error) => return Err(error),
            }
        }
        spec.inputs.uses.extend(&spec.outputs.continues);
        Ok(())
    }

    /// Builds the replacement of a job that was aborted because of one of `jobs`.
    fn dependent_again(
        &mut self,
        dependent: &JobRecord,
        jobs: &[Replacement],
    ) -> Result<JobDraft, ClientError> {
        let mut draft = self.rerun_draft(dependent)?;
        renew_dependencies(&mut draft, jobs)?;
        renew_results(&mut draft, jobs)?;

        // The job also has to wait for the results of jobs that are not rerun.
        let mut rest = JobDraft::new(Vec::new());
        rest.spec.array = draft.spec.array.clone();
        for result in &draft.spec.inputs.results {
            let is_rerun = jobs
                .iter()
                .any(|job| [job.old.job, job.new.job].contains(&result.job));
            if !is_rerun {
                rest.spec.inputs.results.push(result.clone());
            }
        }
        self.wait_for_results(&mut rest, dependent)?;
        draft.spec.start.after.extend(rest.spec.start.after);
        Ok(draft)
    }

    /// Makes a resubmitted job wait for the results that it uses. Fails if some of them will never
    /// exist.
    fn wait_for_results(
        &mut self,
        draft: &mut JobDraft,
        old: &JobRecord,
    ) -> Result<(), ClientError> {
        for result in draft.spec.inputs.results.clone() {
            let parent = self.job_by_id(result.job)?;
            for dependency in
                job::result_input::dependencies(&result, &parent.array, &draft.spec.array)
            {
                let after = &mut draft.spec.start.after;
                if !parent.state.is_terminal() && !after.contains(&dependency) {
                    after.push(dependency);
                }
            }

            let needs_all = matches!(result.chunks, ResultChunks::All | ResultChunks::Merged);
            if parent.state.is_terminal() && parent.state != JobState::Finished && needs_all {
                let number = parent.number;
                let own = old.number;
                let command = resubmit_command(&parent);
                return Err(ClientError::Request(format!(
                    "job {own} needs all results of job {number}, which did not finish. Run both again: {command}"
                )));
            }
        }
        Ok(())
    }
}

/// Makes a job wait only for the replacements of its parents.
fn renew_dependencies(draft: &mut JobDraft, jobs: &[Replacement]) -> Result<(), ClientError> {
    let after = std::mem::take(&mut draft.spec.start.after);
    draft.start_at_once();

    for mut dependency in after {
        let Some(Replacement { new: parent, .. }) =
            jobs.iter().find(|job| job.old.job == dependency.job)
        else {
            continue;
        };
        if dependency
            .chunk
            .is_some_and(|number| parent.spec.array.index(number).is_none())
        {
            // That chunk has finished, and does not run again.
            continue;
        }

        dependency.job = parent.job;
        if dependency.kind == DependencyKind::Each {
            let array = &draft.spec.array;
            let numbers = (0..parent.chunk_count()?).map(|chunk| parent.spec.array.number(chunk));
            let same: Vec<u32> = numbers.filter_map(|number| array.index(number)).collect();
            draft.retain(&same);
        }
        draft.spec.start.after.push(dependency);
    }
    Ok(())
}

/// Makes a job read the results of the replacements of its parents.
fn renew_results(draft: &mut JobDraft, jobs: &[Replacement]) -> Result<(), ClientError> {
    let inputs = &mut draft.spec.inputs;
    for result in std::mem::take(&mut inputs.results) {
        match jobs.iter().find(|job| job.old.job == result.job) {
            Some(Replacement { old, new }) => {
                inputs.uses.push(new.job);
                inputs.results.push(renewed(result, old, new)?);
            }
            None => inputs.results.push(result),
        }
    }
    Ok(())
}

/// Rewrites an input whose job is rerun. The input has to come from one job, the old or the new.
fn renewed(
    result: ResultInput,
    old: &JobRecord,
    new: &JobDraft,
) -> Result<ResultInput, ClientError> {
    let array = &new.spec.array;
    let numbers = result.chunks.numbers();
    let is_single = numbers.as_ref().is_some_and(|it| it.count() == 1);

    if numbers.is_some_and(|numbers| array.positions(&numbers).is_empty()) {
        return Ok(result);
    }
    if is_single || result.is_same_chunk() || old.array.parts == array.parts {
        return Ok(ResultInput {
            job: new.job,
            ..result
        });
    }

    let number = old.number;
    Err(ClientError::Request(format!(
        "an input cannot combine old and new results of job {number}. Rerun the whole job: zg job resubmit \
         {number} --with-dependents"
    )))
}
