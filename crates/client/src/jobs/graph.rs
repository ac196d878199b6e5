//! Graphs: jobs that are submitted together and depend on each other.

use std::collections::BTreeMap;

use wire::graph::GraphBody;
use wire::record::JobRecord;
use wire::{ChunkSet, FixedPart, JobId, SubmitGraph, ToClient, limit};

use crate::{ClientError, Connection, JobDraft, Submitted};

/// Jobs that have not been submitted. Each may depend only on earlier jobs of the graph and on
/// existing jobs.
#[derive(Debug, Clone)]
pub struct GraphDraft {
    /// The ID of the graph. Submitting the same draft again does not create a second graph.
    pub graph: JobId,
    pub name: Vec<u8>,
    pub jobs: Vec<JobDraft>,
    /// The entries of `jobs` that take over the results of earlier jobs.
    pub resumed: Vec<Resumption>,
}

/// A new job, and the earlier job whose results it takes over.
#[derive(Debug, Clone)]
pub struct Resumption {
    pub job: JobId,
    pub earlier: JobRecord,
    /// The chunks to run, or `None` for all unfinished chunks. Any other unfinished chunks are
    /// canceled.
    pub only: Option<ChunkSet>,
    /// Maps the index of each earlier chunk that is also in the new job to its new index. `None` if
    /// both jobs have the same chunks.
    pub moved: Option<BTreeMap<u32, u32>>,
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
    /// Submits all jobs of a graph, or none. Returns when a majority of the masters has stored
    /// them. The jobs are numbered consecutively after the graph. A single job is submitted by
    /// itself.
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
            let count = jobs.len();
            let max = limit::GRAPH_JOBS_MAX;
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
}
