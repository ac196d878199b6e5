//! Graphs: jobs that are submitted together and depend on each other.

use std::collections::BTreeMap;

use wire::graph::GraphBody;
use wire::job::{Dependency, ResultInput};
use wire::record::JobRecord;
use wire::{
    ChunkRange, DependencyKind, ErrorCode, FixedPart, JobId, JobState, SubmitGraph, ToClient,
    bytes_text, limit,
};

use crate::{ClientError, Connection, JobDraft, JobRequest, Resumption, Submitted};

/// Jobs that have not been submitted. Each may depend only on earlier jobs of the graph and on existing jobs.
#[derive(Debug, Clone)]
pub struct GraphDraft {
    /// The ID of the graph. Submitting the same draft again does not create a second graph.
    pub graph: JobId,
    pub name: Vec<u8>,
    pub jobs: Vec<JobDraft>,
    /// Those of `jobs` that take over the results of earlier jobs.
    pub resumed: Vec<Resumption>,
}

/// The chunks of a job to run again.
#[derive(Debug, Clone, Copy)]
pub enum Rerun<'a> {
    All,
    /// These chunks, as a job of their own.
    Only(&'a [u32]),
    /// These chunks, none of which has finished. If possible, the new job has the results of the finished ones too.
    Repair(&'a [u32]),
}

impl GraphDraft {
    pub fn new(name: Vec<u8>, jobs: Vec<JobDraft>) -> Self {
        Self {
            graph: JobId::now(),
            name,
            jobs,
            resumed: Vec::new(),
        }
    }
}

impl Connection {
    /// Submits all jobs of a graph, or none. Returns when a majority of the masters has stored them. The jobs are
    /// numbered consecutively after the graph. A single job is submitted by itself.
    pub fn submit_graph(&mut self, draft: &GraphDraft) -> Result<Submitted, ClientError> {
        if draft.resumed.is_empty() {
            self.submit_jobs(draft)
        } else {
            self.submit_resumed(draft)
        }
    }

    pub(crate) fn submit_jobs(&mut self, draft: &GraphDraft) -> Result<Submitted, ClientError> {
        if let [job] = &draft.jobs[..] {
            let mut job = job.clone();
            if job.spec.name.is_empty() {
                job.spec.name = draft.name.clone();
            }
            return self.submit(&job);
        }
        let sender = self.cluster.node;
        let jobs = draft
            .jobs
            .iter()
            .map(|job| job.frame(sender, 0))
            .collect::<Result<Vec<_>, _>>()?;
        if jobs.len() > limit::GRAPH_JOBS_MAX {
            let (count, max) = (jobs.len(), limit::GRAPH_JOBS_MAX);
            return Err(ClientError::Request(format!(
                "the graph has {count} jobs, the limit is {max}"
            )));
        }
        let sizes = [
            jobs.iter().map(|job| job.len() as u64 + 5).sum(),
            limit::GRAPH_SIZE_MAX - limit::KIB as u64,
        ];
        let body = GraphBody {
            name: draft.name.clone(),
            jobs,
        }
        .encode();
        for [size, max] in [sizes, [body.len() as u64, limit::SUBMIT_SIZE_MAX as u64]] {
            if size > max {
                let what = "Pass large values in files, and many files as a directory";
                return Err(ClientError::Request(format!(
                    "the jobs of the graph take {size} bytes, the limit is {max}. {what}"
                )));
            }
        }
        let frame = self.request(|request| {
            SubmitGraph {
                request,
                job_uuid: draft.graph,
                ..SubmitGraph::DEFAULT
            }
            .frame(sender, &body)
        })?;
        let ToClient::JobAccepted(accepted, _) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a submission".into(),
            ));
        };
        Ok(Submitted {
            job: draft.graph,
            number: accepted.number,
            index: accepted.index,
        })
    }

    /// Returns the jobs of a graph in order, or just the job if `record` is not a graph.
    pub fn jobs_in(&mut self, record: &JobRecord) -> Result<Vec<JobRecord>, ClientError> {
        let Some(num_jobs) = record.num_jobs else {
            return Ok(vec![record.clone()]);
        };
        let mut jobs = self.jobs_between(record.number, record.number + num_jobs)?;
        jobs.retain(|job| job.graph == Some(record.number));
        Ok(jobs)
    }

    /// Returns the request that submits the same job. `None` for a graph, or if only the job's owner may see it.
    pub fn request_of(&mut self, job: &JobRecord) -> Result<Option<JobRequest>, ClientError> {
        if job.num_jobs.is_some() {
            return Ok(None);
        }
        let draft = match self.definition(job) {
            Ok(draft) => draft,
            Err(ClientError::Refused {
                code: ErrorCode::NotAllowed,
                ..
            }) => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok(Some(self.request_for(&draft)))
    }

    /// Returns the request that submits a job whose files are stored.
    pub fn request_for(&mut self, draft: &JobDraft) -> JobRequest {
        let mut numbers: BTreeMap<JobId, String> = BTreeMap::new();
        for other in draft
            .spec
            .start
            .after
            .iter()
            .map(|after| after.job)
            .chain(draft.spec.needed_jobs())
        {
            let known = self.job_by_id(other).map(|job| job.number.to_string());
            numbers.insert(other, known.unwrap_or_else(|_| other.to_string()));
        }
        JobRequest::of(draft, |job| {
            numbers
                .get(&job)
                .cloned()
                .unwrap_or_else(|| job.to_string())
        })
    }

    /// Builds a graph that reruns chunks of `job`. `with_dependents` adds the jobs that were
    /// aborted because of it. The new jobs have the same dependencies on each other as the old ones.
    pub fn again(
        &mut self,
        job: &JobRecord,
        rerun: Rerun<'_>,
        with_dependents: bool,
    ) -> Result<GraphDraft, ClientError> {
        let mut first = self.definition(job)?;
        let mut resumed = Vec::new();
        match rerun {
            Rerun::All => {}
            Rerun::Repair(chunks) if self.can_resume(job, &first)?.is_ok() => {
                let only = Some(chunks.iter().copied().map(ChunkRange::one).collect());
                resumed.push(Resumption {
                    job: first.job,
                    earlier: job.clone(),
                    only,
                });
            }
            Rerun::Only(chunks) | Rerun::Repair(chunks) => first.retain(chunks),
        }
        first.start_at_once();
        self.wait_for_results(&mut first, job)?;
        // Each old job to rerun, with the draft that replaces it.
        let mut again: Vec<(JobRecord, JobDraft)> = vec![(job.clone(), first)];
        let others = if with_dependents {
            self.jobs_of(true, true)?
        } else {
            Vec::new()
        };
        for dependent in others {
            let is_next = dependent.number > job.number
                && again
                    .iter()
                    .any(|(old, _)| Some(old.number) == dependent.unmet);
            if !is_next {
                continue;
            }
            let mut draft = self.definition(&dependent)?;
            let after = std::mem::take(&mut draft.spec.start.after);
            draft.start_at_once();
            for mut dependency in after {
                let Some((_, parent)) = again.iter().find(|(old, _)| old.job == dependency.job)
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
                    let numbers =
                        (0..parent.chunk_count()?).map(|chunk| parent.spec.array.number(chunk));
                    let same: Vec<u32> = numbers.filter_map(|number| array.index(number)).collect();
                    draft.retain(&same);
                }
                draft.spec.start.after.push(dependency);
            }
            let results = std::mem::take(&mut draft.spec.inputs.results);
            for result in results {
                match again.iter().find(|(old, _)| old.job == result.job) {
                    Some((old, new)) => {
                        draft.spec.inputs.uses.push(new.job);
                        draft
                            .spec
                            .inputs
                            .results
                            .extend(renewed(&result, old, new)?);
                    }
                    None => draft.spec.inputs.results.push(result),
                }
            }
            let is_new = |job: JobId| {
                again
                    .iter()
                    .any(|(old, new)| [old.job, new.job].contains(&job))
            };
            let others = draft
                .spec
                .inputs
                .results
                .iter()
                .filter(|result| !is_new(result.job))
                .cloned()
                .collect();
            let mut rest = JobDraft::new(Vec::new());
            (rest.spec.inputs.results, rest.spec.array) = (others, draft.spec.array.clone());
            self.wait_for_results(&mut rest, &dependent)?;
            draft.spec.start.after.extend(rest.spec.start.after);
            if !resumed.is_empty() && self.can_resume(&dependent, &draft)?.is_ok() {
                resumed.push(Resumption {
                    job: draft.job,
                    earlier: dependent.clone(),
                    only: None,
                });
            }
            again.push((dependent, draft));
        }
        let mut jobs: Vec<JobDraft> = again.into_iter().map(|(_, draft)| draft).collect();
        jobs.iter_mut()
            .try_for_each(|draft| self.find_earlier_jobs(&mut draft.spec))?;
        Ok(GraphDraft {
            resumed,
            ..GraphDraft::new(job.name.clone(), jobs)
        })
    }

    /// Makes a resubmitted job wait for the results that it uses. Fails if some of them will never exist.
    fn wait_for_results(
        &mut self,
        draft: &mut JobDraft,
        old: &JobRecord,
    ) -> Result<(), ClientError> {
        for result in draft.spec.inputs.results.clone() {
            let parent = self.job_by_id(result.job)?;
            let is_same = result.is_same_chunk && parent.array.parts == draft.spec.array.parts;
            let kind = if is_same {
                DependencyKind::Each
            } else {
                DependencyKind::Ok
            };
            let is_known = draft
                .spec
                .start
                .after
                .iter()
                .any(|after| after.is_on(parent.job));
            if !parent.state.is_terminal() && !is_known {
                draft
                    .spec
                    .start
                    .after
                    .push(Dependency::on(kind, parent.job));
            }
            let needs_all = !result.is_same_chunk && result.path.is_empty();
            if parent.state.is_terminal() && parent.state != JobState::Finished && needs_all {
                let (number, own) = (parent.number, old.number);
                return Err(ClientError::Request(format!(
                    "job {own} needs all results of job {number}, which did not finish. Run both again: zg job resubmit \
                     {number}.failed --with-dependents"
                )));
            }
        }
        Ok(())
    }
}

/// Rewrites an input for a job that is rerun: rerun chunks supply their new results, and the others their old ones.
fn renewed(
    result: &ResultInput,
    old: &JobRecord,
    new: &JobDraft,
) -> Result<Vec<ResultInput>, ClientError> {
    let (before, after) = (&old.array, &new.spec.array);
    if result.is_same_chunk || before.directory(0).is_none() || before.parts == after.parts {
        return Ok(vec![ResultInput {
            job: new.job,
            ..result.clone()
        }]);
    }
    // For a chunk of the old job: the job that now supplies its results, its directory in that job, and its old
    // directory.
    let place = |chunk: u32| {
        let directory = before.directory(chunk).unwrap_or_default();
        match after.index(before.number(chunk)) {
            Some(again) => (
                new.job,
                after.directory(again).unwrap_or_default(),
                directory,
            ),
            None => (old.job, directory.clone(), directory),
        }
    };
    if result.is_merged {
        let number = old.number;
        return Err(ClientError::Request(format!(
            "merged results come from one job. Rerun the whole job: zg job resubmit {number} --with-dependents"
        )));
    }
    if !result.path.is_empty() {
        let path = bytes_text(&result.path);
        let (chunk, rest) = path
            .split_once('/')
            .map_or((&path[..], None), |(chunk, rest)| (chunk, Some(rest)));
        let chunk = chunk.parse().ok().and_then(|number| before.index(number));
        let Some((job, directory, _)) = chunk.map(place) else {
            return Ok(vec![result.clone()]);
        };
        let path = [Some(&directory[..]), rest]
            .into_iter()
            .flatten()
            .filter(|part| !part.is_empty());
        return Ok(vec![ResultInput {
            job,
            path: path.collect::<Vec<_>>().join("/").into_bytes(),
            ..result.clone()
        }]);
    }
    let count = old.counts.total();
    if count > limit::INPUTS_MAX as u64 {
        let number = old.number;
        return Err(ClientError::Request(format!(
            "job {number} has too many chunks to combine old and new results. Rerun the whole job: zg job resubmit \
             {number} --with-dependents"
        )));
    }
    let each = (0..count as u32).map(place).map(|(job, path, name)| {
        let to = [&result.to[..], b"/", name.as_bytes()].concat();
        ResultInput {
            job,
            path: path.into_bytes(),
            to,
            is_same_chunk: false,
            is_merged: false,
        }
    });
    Ok(each.collect())
}
