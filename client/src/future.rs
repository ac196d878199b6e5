//! Inputs that refer to results of other jobs, which may not exist yet.

use wire::job::{Dependency, JobSpec, ResultInput};
use wire::record::JobRecord;
use wire::{ArraySpec, DependencyKind, JobId};

use crate::{ClientError, array_text, directory_name};

/// The job whose results are used.
pub struct ParentJob {
    pub job: JobId,
    /// The name of the directory for its results.
    pub name: Vec<u8>,
    pub array: ArraySpec,
    pub has_ended: bool,
}

impl ParentJob {
    pub fn of(job: &JobRecord) -> Self {
        let has_ended = job.state.is_terminal();
        Self { job: job.job, name: directory_name(job), array: job.array.clone(), has_ended }
    }
}

/// The parts of an input `job:JOB[.CHUNK][/PATH][:DST]`.
pub struct FutureResults<'a> {
    word: &'a str,
    pub job: &'a str,
    pub is_same_chunk: bool,
    /// Only the chunks that have finished so far.
    pub is_partial: bool,
    chunk: Option<&'a str>,
    path: &'a str,
    target: Option<&'a str>,
}

impl<'a> FutureResults<'a> {
    /// Parses the text after `job:`.
    pub fn parse(word: &'a str) -> Self {
        let (text, target) = word.rsplit_once(':').map_or((word, None), |(text, target)| (text, Some(target)));
        let (chunks, path) = text.split_once('/').unwrap_or((text, ""));
        let (job, chunk) = chunks.split_once('.').map_or((chunks, None), |(job, chunk)| (job, Some(chunk)));
        let path = path.trim_end_matches('/');
        let (is_same_chunk, is_partial) = (chunk == Some("%{CHUNK}"), chunk == Some("finished"));
        Self { word, job, is_same_chunk, is_partial, chunk, path, target }
    }

    /// Adds the results to a job's inputs, and makes the job wait until they exist.
    pub fn add_to(&self, spec: &mut JobSpec, parent: &ParentJob) -> Result<(), ClientError> {
        let input = self.input(parent)?;
        let job = parent.job;
        let same = || parent.array.positions(&spec.array).len();
        if self.is_same_chunk && same() < spec.array.count() {
            return Err(ClientError::Request(format!(
                "input job:{} has only chunks {}. Use the same --array",
                self.word,
                array_text(&parent.array)
            )));
        }
        // If the other job has ended, add no dependency for results that are used chunk by chunk: some of its chunks
        // may have failed.
        let is_settled = parent.has_ended && self.is_same_chunk;
        if !is_settled && spec.start.after.iter().all(|after| after.job != job) {
            let kind = if self.is_same_chunk { DependencyKind::Each } else { DependencyKind::Ok };
            spec.start.after.push(Dependency { kind, job });
        }
        if !spec.inputs.uses.contains(&job) {
            spec.inputs.uses.push(job);
        }
        spec.inputs.results.push(input);
        Ok(())
    }

    fn input(&self, parent: &ParentJob) -> Result<ResultInput, ClientError> {
        let wrong = |what: &str| Err(ClientError::Request(format!("input job:{}: {what}", self.word)));
        if self.path.contains(['*', '?', '[']) {
            return wrong(
                "a pattern can only select results that exist, but the job has not ended. Use all of them (job:JOB), or \
                 wait for the job first: zg job wait",
            );
        }
        if matches!(self.target, Some("." | "./")) {
            return wrong("the names of the results are not known yet. Give them a directory, e.g. job:JOB:results");
        }
        let directory = match self.chunk.filter(|_| !self.is_same_chunk && !self.is_partial) {
            None => None,
            Some(chunk) => match chunk.parse().ok().and_then(|number| parent.array.index(number)) {
                Some(index) => parent.array.directory(index),
                None => return wrong("the job has no such chunk. Use a single chunk number, or %{CHUNK}"),
            },
        };
        let parts = directory.as_deref().into_iter().chain(Some(self.path).filter(|path| !path.is_empty()));
        let path = parts.collect::<Vec<&str>>().join("/").into_bytes();
        let own_name = match self.path.rsplit('/').next() {
            Some("") | None if parent.name.is_empty() => b"results".to_vec(),
            Some("") | None => parent.name.clone(),
            Some(last) => last.as_bytes().to_vec(),
        };
        let to = match self.target {
            None => own_name,
            Some(target) if target.ends_with('/') && !self.path.is_empty() => [target.as_bytes(), &own_name].concat(),
            Some(target) => target.trim_end_matches('/').as_bytes().to_vec(),
        };
        Ok(ResultInput { job: parent.job, is_same_chunk: self.is_same_chunk, path, to })
    }
}
