//! Queries for the cluster's state: jobs, chunks, files, nodes and status.

use std::ops::Range;

use wire::job::Input;
use wire::record::{ChunkRecord, FileRecord, JobRecord, NodeInputs, NodeRecord, StateRecord, StatusRecord};
use wire::segment::SegmentRecord;
use wire::{
    ClientKey, DecodeError, ErrorCode, FileId, FixedPart, JobId, MasterAddress, NodeId, QUERY_ALL, QUERY_ALL_USERS,
    QUERY_NEWEST, QUERY_SEAL, Query, Reader, Subject, ToClient,
};

use crate::{ClientError, Connection, JobSelector};

/// Largest number of records in one page.
const PAGE_RECORDS_MAX: u32 = 10_000;

/// The parameters of a query, except for those that select the page.
#[derive(Clone, Copy)]
pub(crate) struct Question<'a> {
    subject: Subject,
    flags: u32,
    uuid: [u8; 16],
    body: &'a [u8],
}

impl<'a> Question<'a> {
    pub(crate) fn about(subject: Subject) -> Self {
        Self { subject, flags: 0, uuid: [0; 16], body: b"" }
    }

    pub(crate) fn of_ledger(path: &'a str) -> Self {
        Self { body: path.as_bytes(), ..Self::about(Subject::Ledger) }
    }

    pub(crate) fn of_token(key: &'a ClientKey) -> Self {
        Self { body: &key.0, ..Self::about(Subject::TokenOwner) }
    }

    pub(crate) fn of_job(subject: Subject, job: JobId) -> Self {
        Self { uuid: job.0, ..Self::about(subject) }
    }

    fn frame(&self, sender: NodeId, index: u64, after: u64, limit: u32, request: u64) -> Vec<u8> {
        let fixed = Query {
            request,
            subject: self.subject as u16,
            flags: self.flags,
            uuid: self.uuid,
            after,
            limit,
            index,
            ..Query::DEFAULT
        };
        fixed.frame(sender, self.body)
    }
}

/// Records, and the key after which the next page begins, if there is one.
type Page<T> = (Vec<T>, Option<u64>);

pub(crate) type Decode<T> = fn(&mut Reader<'_>) -> Result<T, DecodeError>;

impl Connection {
    /// Returns the jobs of this account in the order of their numbers. With `all`, also those that have ended.
    pub fn jobs(&mut self, all: bool) -> Result<Vec<JobRecord>, ClientError> {
        self.jobs_of(all, false)
    }

    /// Like `jobs`. With `all_users`, also the jobs of others, without their names and commands.
    pub fn jobs_of(&mut self, all: bool, all_users: bool) -> Result<Vec<JobRecord>, ClientError> {
        let flags = if all { QUERY_ALL } else { 0 } | if all_users { QUERY_ALL_USERS } else { 0 };
        self.query_all(Question { flags, ..Question::about(Subject::Jobs) }, JobRecord::decode)
    }

    /// Returns the jobs with numbers above `first` and up to `last`.
    pub(crate) fn jobs_between(&mut self, first: u64, last: u64) -> Result<Vec<JobRecord>, ClientError> {
        let question = Question { flags: QUERY_ALL | QUERY_ALL_USERS, ..Question::about(Subject::Jobs) };
        let mut jobs = self.query_range(question, first..last, JobRecord::decode)?;
        jobs.retain(|job| job.number <= last);
        Ok(jobs)
    }

    /// Finds a job, like `job_or_graph`. Fails if it is a graph.
    pub fn job(&mut self, selector: &str) -> Result<JobRecord, ClientError> {
        let found = self.job_or_graph(selector)?;
        let JobRecord { number, num_jobs, .. } = found;
        match num_jobs {
            0 => Ok(found),
            1 => Err(ClientError::Request(format!("{number} is a graph with one job: use {}", number + 1))),
            _ => {
                let (first, last) = (number + 1, number + num_jobs);
                Err(ClientError::Request(format!("{number} is a graph: use one of its jobs, {first} to {last}")))
            }
        }
    }

    /// Finds a job or a graph. `selector` is a number, a uuid, a unique prefix of one, or `last`.
    pub fn job_or_graph(&mut self, selector: &str) -> Result<JobRecord, ClientError> {
        let question = Question { body: selector.as_bytes(), ..Question::about(Subject::Job) };
        let (mut jobs, _) = self.query(question, 0, 1, JobRecord::decode)?;
        jobs.pop().ok_or_else(|| ClientError::NotFound(format!("no job '{selector}'")))
    }

    /// Returns the selected jobs, and the jobs of selected graphs. `JobSelector::All` includes ended jobs only with
    /// `ended_too`.
    pub fn select_parts(&mut self, selector: &JobSelector, ended_too: bool) -> Result<Vec<JobRecord>, ClientError> {
        let mut parts = Vec::new();
        for selected in self.select_jobs(selector, ended_too)? {
            parts.extend(self.jobs_in(&selected)?);
        }
        parts.sort_by_key(|job| job.number);
        parts.dedup_by_key(|job| job.number);
        Ok(parts)
    }

    /// Returns the selected jobs and graphs. `JobSelector::All` includes ended ones only with `ended_too`.
    pub fn select_jobs(&mut self, selector: &JobSelector, ended_too: bool) -> Result<Vec<JobRecord>, ClientError> {
        match selector {
            JobSelector::One(text) => Ok(vec![self.job_or_graph(text)?]),
            JobSelector::All => self.jobs(ended_too),
            JobSelector::Numbers(numbers) => {
                let mut jobs = self.jobs(true)?;
                // A range may have gaps, but a single number must exist.
                let mut named = numbers.parts.iter().filter(|(first, last, _)| first == last).map(|(first, ..)| *first);
                if let Some(missing) = named.find(|number| jobs.iter().all(|job| job.number != *number)) {
                    return Err(ClientError::NotFound(format!("no job '{missing}'")));
                }
                jobs.retain(|job| numbers.index(job.number).is_some());
                if jobs.is_empty() {
                    return Err(ClientError::NotFound(format!("no job '{selector}'")));
                }
                Ok(jobs)
            }
        }
    }

    /// Returns a page of at most `limit` jobs of all users after job number `after`. With `all`, also jobs that have
    /// ended.
    pub fn jobs_after(
        &mut self,
        all: bool,
        is_newest_first: bool,
        after: u64,
        limit: u32,
    ) -> Result<Page<JobRecord>, ClientError> {
        let flags = if all { QUERY_ALL } else { 0 } | if is_newest_first { QUERY_NEWEST } else { 0 };
        let flags = flags | QUERY_ALL_USERS;
        self.query(Question { flags, ..Question::about(Subject::Jobs) }, after, limit, JobRecord::decode)
    }

    /// Returns a page of at most `limit` input files of a job. `after` is the number of files to skip. For a job that
    /// has ended, masters keep only the first files.
    pub fn job_inputs(&mut self, job: JobId, after: u64, limit: u32) -> Result<Page<(FileId, Input)>, ClientError> {
        let decode: Decode<_> = |from| Ok((*from.plain()?, Input::decode(from)?));
        self.query(Question::of_job(Subject::JobInputs, job), after, limit, decode)
    }

    /// Returns the segments of a job, and makes the masters start moving the records of its remaining ended chunks to
    /// segments.
    pub(crate) fn sealed_segments(&mut self, job: JobId) -> Result<Vec<SegmentRecord>, ClientError> {
        self.query_all(
            Question { flags: QUERY_SEAL, ..Question::of_job(Subject::Segments, job) },
            SegmentRecord::decode,
        )
    }

    /// Returns the jobs that use a file, directly or in a directory.
    pub fn jobs_with_file(&mut self, file: FileId) -> Result<Vec<JobRecord>, ClientError> {
        self.query_all(Question { uuid: file.0, ..Question::about(Subject::FileUsers) }, JobRecord::decode)
    }

    /// Returns at most `limit` chunks that run on a worker, according to its last report. Newest jobs come first.
    pub fn running_on(&mut self, node: NodeId, limit: u32) -> Result<Vec<(JobId, ChunkRecord)>, ClientError> {
        let question = Question { uuid: node.0, ..Question::about(Subject::Running) };
        let decode: Decode<_> = |from| Ok((*from.plain()?, ChunkRecord::decode(from)?));
        Ok(self.query(question, 0, limit, decode)?.0)
    }

    /// Returns the states of a job's chunks. Chunks that are not listed are waiting.
    pub fn chunk_states(&mut self, job: JobId) -> Result<Vec<StateRecord>, ClientError> {
        self.query_all(Question::of_job(Subject::States, job), StateRecord::decode)
    }

    /// Returns a page of at most `limit` stored files, like `jobs_after`.
    pub fn files_after(
        &mut self,
        is_newest_first: bool,
        after: u64,
        limit: u32,
    ) -> Result<Page<FileRecord>, ClientError> {
        let flags = if is_newest_first { QUERY_NEWEST } else { 0 };
        self.query(Question { flags, ..Question::about(Subject::Files) }, after, limit, FileRecord::decode)
    }

    /// Returns the record of a stored file, if it exists.
    pub fn file(&mut self, file: FileId) -> Result<Option<FileRecord>, ClientError> {
        let question = Question { uuid: file.0, ..Question::about(Subject::File) };
        match self.query(question, 0, 1, FileRecord::decode) {
            Ok((mut files, _)) => Ok(files.pop()),
            Err(ClientError::Refused { code: ErrorCode::FileUnknown, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like `file`, for several files at the same time.
    pub(crate) fn each_file(&mut self, files: &[FileId]) -> Result<Vec<Option<FileRecord>>, ClientError> {
        let (sender, index) = (self.cluster.node, self.index);
        let about = |file: FileId| Question { uuid: file.0, ..Question::about(Subject::File) };
        let answers =
            self.request_each(files.len(), |at, request| about(files[at]).frame(sender, index, 0, 1, request));
        let mut records = Vec::with_capacity(files.len());
        for (file, answer) in files.iter().zip(answers) {
            let record = match answer.as_deref().map(ToClient::decode) {
                Some(Ok(ToClient::Answer(answer, body))) if answer.num_records == 1 => {
                    self.index = self.index.max(answer.index);
                    Some(FileRecord::decode(&mut Reader::new(body))?)
                }
                Some(Ok(ToClient::Error(error, _))) if error.code == ErrorCode::FileUnknown as u16 => None,
                _ => self.file(*file)?,
            };
            records.push(record);
        }
        Ok(records)
    }

    /// Returns all stored files.
    pub fn files(&mut self) -> Result<Vec<FileRecord>, ClientError> {
        self.query_all(Question::about(Subject::Files), FileRecord::decode)
    }

    /// Returns all nodes. New masters are added to cluster.toml, so that the next command finds them.
    pub fn nodes(&mut self) -> Result<Vec<NodeRecord>, ClientError> {
        let nodes = self.query_all(Question::about(Subject::Nodes), NodeRecord::decode)?;
        for address in nodes.iter().filter_map(MasterAddress::of) {
            if self.cluster.masters.iter().all(|known| known.key != address.key) {
                // Ignore errors: the file may belong to another user, whose own client will update it.
                let _ = self.cluster.add_master(&address.endpoint, address.key);
            }
        }
        Ok(nodes)
    }

    /// Returns statistics about how programs read their inputs on each worker.
    pub fn inputs(&mut self) -> Result<Vec<NodeInputs>, ClientError> {
        self.query_all(Question::about(Subject::Inputs), NodeInputs::decode)
    }

    /// Returns the state of the cluster.
    pub fn status(&mut self) -> Result<StatusRecord, ClientError> {
        let (mut status, _) = self.query(Question::about(Subject::Status), 0, 1, StatusRecord::decode)?;
        status.pop().ok_or_else(|| ClientError::Protocol("the answer to a status query is empty".into()))
    }

    pub(crate) fn query_all<T>(&mut self, question: Question<'_>, decode: Decode<T>) -> Result<Vec<T>, ClientError> {
        self.query_range(question, 0..u64::MAX, decode)
    }

    /// Returns all records with keys in `keys`. The result may also include records with higher keys.
    pub(crate) fn query_range<T>(
        &mut self,
        question: Question<'_>,
        keys: Range<u64>,
        decode: Decode<T>,
    ) -> Result<Vec<T>, ClientError> {
        let mut records = Vec::new();
        let mut after = keys.start;
        loop {
            let (page, next) = self.query(question, after, PAGE_RECORDS_MAX, decode)?;
            records.extend(page);
            let Some(next) = next.filter(|next| *next < keys.end) else { return Ok(records) };
            if next <= after {
                return Err(ClientError::Protocol(format!(
                    "paging does not advance from key {after}: the next key is {next}"
                )));
            }
            after = next;
        }
    }

    /// Returns one page.
    pub(crate) fn query<T>(
        &mut self,
        question: Question<'_>,
        after: u64,
        limit: u32,
        decode: Decode<T>,
    ) -> Result<Page<T>, ClientError> {
        let (sender, index) = (self.cluster.node, self.index);
        let frame = self.request_within(self.timeout.min(self.query_timeout), |request| {
            question.frame(sender, index, after, limit, request)
        })?;
        let ToClient::Answer(answer, body) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol("unexpected message in answer to a query".into()));
        };
        let mut from = Reader::new(body);
        let mut records = Vec::new();
        for _ in 0..answer.num_records {
            records.push(decode(&mut from)?);
        }
        Ok((records, Some(answer.next).filter(|next| *next != 0)))
    }
}
