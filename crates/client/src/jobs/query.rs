//! Finds and lists the records of jobs.

use std::collections::BTreeSet;

use wire::query::{
    ChunkOfJob, FindJob, GetJob, ListFileUsers, ListJobs, ListRunning, ListStates, Paging,
};
use wire::record::{JobRecord, StateRecord};
use wire::{ArraySpec, ChunkSet, ErrorCode, FileId, JobId, NodeId};

use crate::{ClientError, Connection, JobSelector, array_text};

impl Connection {
    /// Returns the jobs of this account in the order of their numbers. With `all`, also those that
    /// have ended.
    pub fn jobs(&mut self, all: bool) -> Result<Vec<JobRecord>, ClientError> {
        self.jobs_of(all, false)
    }

    /// Like `jobs`. With `all_users`, also the jobs of others, without their names and commands.
    pub fn jobs_of(&mut self, all: bool, all_users: bool) -> Result<Vec<JobRecord>, ClientError> {
        self.list(ListJobs {
            with_ended: all,
            of_all_users: all_users,
            ..ListJobs::default()
        })
    }

    /// Returns the job, of any account, that has the highest number below `number`.
    pub fn job_before(&mut self, number: u64) -> Result<Option<JobRecord>, ClientError> {
        let query = ListJobs {
            with_ended: true,
            of_all_users: true,
            is_newest_first: true,
            page: Paging::new(number, 1),
        };
        Ok(self.ask(&query)?.items.pop())
    }

    /// Returns the jobs with numbers above `first` and up to `last`.
    pub(crate) fn jobs_between(
        &mut self,
        first: u64,
        last: u64,
    ) -> Result<Vec<JobRecord>, ClientError> {
        let page = Paging::starting_at(first);
        let query = ListJobs {
            with_ended: true,
            of_all_users: true,
            is_newest_first: false,
            page,
        };
        let mut jobs = self.list_below(query, last)?;
        jobs.retain(|job| job.number <= last);
        Ok(jobs)
    }

    /// Finds a job, like `job_or_graph`. Fails if it is a graph.
    pub fn job(&mut self, selector: &str) -> Result<JobRecord, ClientError> {
        let found = self.job_or_graph(selector)?;
        let JobRecord {
            number, num_jobs, ..
        } = found;
        let detail = match num_jobs {
            None => return Ok(found),
            Some(1) => format!("{number} is a graph with one job: use {}", number + 1),
            Some(count) => format!(
                "{number} is a graph: use one of its jobs, {} to {}",
                number + 1,
                number + count
            ),
        };
        Err(ClientError::Refused {
            code: ErrorCode::JobIsGraph,
            detail,
        })
    }

    /// Finds a job or a graph by a selector, as described at `FindJob`.
    pub fn job_or_graph(&mut self, word: &str) -> Result<JobRecord, ClientError> {
        self.ask(&FindJob {
            word: word.into(),
            is_for_change: false,
        })
    }

    /// Like `job_or_graph`, but refuses a name that is shared by several unfinished jobs.
    pub fn job_to_change(&mut self, word: &str) -> Result<JobRecord, ClientError> {
        self.ask(&FindJob {
            word: word.into(),
            is_for_change: true,
        })
    }

    /// Reads the record of a job or a graph.
    pub fn job_by_id(&mut self, job: JobId) -> Result<JobRecord, ClientError> {
        self.ask(&GetJob { job })
    }

    /// Returns the selected jobs, and the jobs of selected graphs. `JobSelector::All` includes
    /// ended jobs only with `ended_too`.
    pub fn select_parts(
        &mut self,
        selector: &JobSelector,
        ended_too: bool,
    ) -> Result<Vec<JobRecord>, ClientError> {
        let mut parts = Vec::new();
        for selected in self.select_jobs(selector, ended_too)? {
            parts.extend(self.jobs_in(&selected)?);
        }
        parts.sort_by_key(|job| job.number);
        parts.dedup_by_key(|job| job.number);
        Ok(parts)
    }

    /// Returns the selected jobs and graphs, each once, in the order of their numbers.
    /// `JobSelector::All` includes ended ones only with `ended_too`.
    pub fn select_jobs(
        &mut self,
        selector: &JobSelector,
        ended_too: bool,
    ) -> Result<Vec<JobRecord>, ClientError> {
        let mut jobs = match selector {
            JobSelector::One(text) => vec![self.job_or_graph(text)?],
            JobSelector::All => self.jobs(ended_too)?,
            JobSelector::Numbers(numbers) => self.numbered_jobs(numbers)?,
            JobSelector::Several(selectors) => {
                let mut jobs = Vec::new();
                for selector in selectors {
                    jobs.extend(self.select_jobs(selector, ended_too)?);
                }
                jobs
            }
        };

        jobs.sort_by_key(|job| job.number);
        jobs.dedup_by_key(|job| job.number);
        Ok(jobs)
    }

    /// Returns the jobs with these numbers. A single number must exist, and may belong to another
    /// account. A range selects only this account's jobs, so that an operator does not cancel or
    /// delete the jobs that others have submitted in between.
    fn numbered_jobs(&mut self, numbers: &ArraySpec) -> Result<Vec<JobRecord>, ClientError> {
        let mut jobs = self.jobs(true)?;
        jobs.retain(|job| numbers.index(job.number).is_some());

        let own: BTreeSet<u64> = jobs.iter().map(|job| job.number).collect();
        for (first, last, _) in &numbers.parts {
            if first == last && !own.contains(first) {
                jobs.push(self.job_or_graph(&first.to_string())?);
            }
        }

        if jobs.is_empty() {
            return Err(ClientError::NotFound(format!(
                "no job '{}': a range selects only your own jobs",
                array_text(numbers)
            )));
        }
        Ok(jobs)
    }

    /// Returns the jobs that use a file, directly or in a directory.
    pub fn jobs_with_file(&mut self, file: FileId) -> Result<Vec<JobRecord>, ClientError> {
        self.list(ListFileUsers {
            file,
            page: Paging::default(),
        })
    }

    /// Returns at most `limit` chunks that run on a worker, according to its last report. Newest
    /// jobs come first.
    pub fn running_on(&mut self, node: NodeId, limit: u32) -> Result<Vec<ChunkOfJob>, ClientError> {
        Ok(self
            .ask(&ListRunning {
                worker: node,
                page: Paging {
                    start: None,
                    limit: Some(limit),
                },
            })?
            .items)
    }

    /// Returns the running chunks of a job, which are the first record of its states.
    pub fn running_chunks(&mut self, job: JobId) -> Result<ChunkSet, ClientError> {
        let page = Paging::new(0, 1);
        let first = self.ask(&ListStates { job, page })?.items.pop();
        Ok(first.map(|record| record.chunks).unwrap_or_default())
    }

    /// Returns the states of a job's chunks. Chunks that are not listed are waiting.
    pub fn chunk_states(&mut self, job: JobId) -> Result<Vec<StateRecord>, ClientError> {
        self.list(ListStates {
            job,
            page: Paging::default(),
        })
    }
}
