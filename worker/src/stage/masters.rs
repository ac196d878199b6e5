//! Lets helper threads query the masters about jobs and their results. The main loop forwards the
//! queries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use content::tree::TreeFile;
use node::channel::{self, Inbox, Outbox};
use wire::query::{
    AnyQuery, CheckShown, CheckStored, ExistingFiles, FileVerdicts, GetJob, ListPartialOutputs,
    ListSegments, Paging, TypedQuery,
};
use wire::record::{JobRecord, SegmentRecord};
use wire::result::Bundle;
use wire::{DecodeError, ErrorCode, FileId, JobId};

use crate::core::{JobDetails, Refusal};
use crate::mount::fetcher::InputError;
use crate::mount::listing::ReadableFiles;

/// Number of attempts to request in one query. It is small, because attempts of later chunks fill
/// the rest of the page.
const ATTEMPTS_PER_QUERY: u32 = 100;
/// Maximum number of files in one query, which makes the query 512 KiB.
const FILES_PER_QUERY: usize = 32_768;

type AnswerSender = channel::Sender<Result<Vec<u8>, Refusal>>;

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("this worker has no masters configured")]
    NoMasters,
    #[error("the worker is stopping")]
    Stopping,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

impl QueryError {
    /// True if the masters do not know the job that the query names.
    pub(crate) fn is_unknown_job(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == Some(ErrorCode::UnknownJob))
    }
}

impl From<QueryError> for InputError {
    fn from(error: QueryError) -> Self {
        Self::lasting(error)
    }
}

/// A query and the channel for its answer.
pub(crate) struct MasterQuery {
    pub request: u64,
    pub query: AnyQuery,
    pub answer: AnswerSender,
}

/// Unanswered queries, by number.
pub(crate) type OpenQueries = BTreeMap<u64, AnswerSender>;

/// The handle through which a helper thread sends queries. Its methods wait until the masters have
/// answered.
#[derive(Clone)]
pub(crate) struct MasterQueries {
    /// `None` if the settings name no masters.
    queries: Option<Outbox<MasterQuery>>,
    last_request: Arc<AtomicU64>,
}

/// Queries the masters for the files that the owner of a job may read.
pub(crate) struct OwnerFiles {
    masters: MasterQueries,
    job: JobId,
}

impl fmt::Debug for OwnerFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "OwnerFiles({})", self.job)
    }
}

impl ReadableFiles for OwnerFiles {
    fn missing(&self, files: &[FileId]) -> Result<BTreeSet<FileId>, InputError> {
        let mut missing = BTreeSet::new();
        for files in files.chunks(FILES_PER_QUERY) {
            let FileVerdicts { are_allowed } = self.masters.ask(CheckShown {
                job: self.job,
                files: files.to_vec(),
            })?;
            for (position, file) in files.iter().enumerate() {
                if are_allowed.get(position) != Some(&true) {
                    missing.insert(*file);
                }
            }
        }
        Ok(missing)
    }
}

impl MasterQueries {
    pub(crate) fn new(queries: Option<Outbox<MasterQuery>>) -> Self {
        Self {
            queries,
            last_request: Arc::default(),
        }
    }

    /// False if the settings name no masters, so that every query fails.
    pub(crate) fn are_configured(&self) -> bool {
        self.queries.is_some()
    }

    pub(crate) fn ask<Q: TypedQuery>(&self, query: Q) -> Result<Q::Answer, QueryError> {
        let queries = self.queries.as_ref().ok_or(QueryError::NoMasters)?;

        let (answer, answers) = channel::unbounded();
        let request = self.last_request.fetch_add(1, Ordering::Relaxed) + 1;
        let query = MasterQuery {
            request,
            query: query.into(),
            answer,
        };
        queries.send(query).map_err(|_| QueryError::Stopping)?;

        let body = answers.recv().map_err(|_| QueryError::Stopping)??;
        Ok(Q::read_answer(&body)?)
    }

    pub(crate) fn job(&self, job: JobId) -> Result<JobRecord, QueryError> {
        self.ask(GetJob { job })
    }

    /// Returns the segments (archived chunk records) of a job. The query also makes the masters
    /// write any segments that are still missing.
    pub(crate) fn segments(&self, job: JobId) -> Result<Vec<SegmentRecord>, QueryError> {
        self.list_segments(job, 0, true)
    }

    /// See `ListSegments`.
    pub(crate) fn list_segments(
        &self,
        job: JobId,
        first: u32,
        wants_all: bool,
    ) -> Result<Vec<SegmentRecord>, QueryError> {
        let mut segments = Vec::new();
        let mut start = u64::from(first);
        loop {
            let page = self.ask(ListSegments {
                job,
                wants_all,
                page: Paging::starting_at(start),
            })?;
            segments.extend(page.items);
            let Some(next) = page.next.filter(|next| *next > start) else {
                return Ok(segments);
            };
            start = next;
        }
    }

    /// True if the masters restrict the files that the job's trees may list. The first account may
    /// read every file.
    pub(crate) fn restrict_trees(&self, job: &JobDetails) -> bool {
        self.are_configured() && !job.account.is_first()
    }

    /// Refuses the stored files of a tree unless the job's owner may read them.
    pub(crate) fn check_parts(
        &self,
        job: &JobDetails,
        parts: &[TreeFile],
    ) -> Result<(), InputError> {
        let files: Vec<FileId> = parts.iter().map(TreeFile::file).collect();
        self.check_files(job, &files)
    }

    /// Refuses stored files unless the job's owner may read them.
    pub(crate) fn check_files(&self, job: &JobDetails, files: &[FileId]) -> Result<(), InputError> {
        if !self.restrict_trees(job) {
            return Ok(());
        }

        match self.files_of(job.id).missing(files)?.first() {
            Some(hidden) => {
                Err(format!("it lists file {hidden}, which the job's owner has not stored").into())
            }
            None => Ok(()),
        }
    }

    pub(crate) fn files_of(&self, job: JobId) -> OwnerFiles {
        OwnerFiles {
            masters: self.clone(),
            job,
        }
    }

    /// See `ExistingFiles::removals`.
    pub(crate) fn removals(&self) -> Result<u64, QueryError> {
        Ok(self.ask(CheckStored { files: Vec::new() })?.removals)
    }

    /// Returns the given files that the cluster no longer has.
    pub(crate) fn deleted(&self, files: &[FileId]) -> Result<Vec<FileId>, QueryError> {
        let mut deleted = Vec::new();
        for files in files.chunks(FILES_PER_QUERY) {
            let ExistingFiles { are_stored, .. } = self.ask(CheckStored {
                files: files.to_vec(),
            })?;
            deleted.extend(
                files
                    .iter()
                    .zip(are_stored)
                    .filter(|(_, exists)| !exists)
                    .map(|(file, _)| *file),
            );
        }
        Ok(deleted)
    }

    /// The newest checkpoint among the partial outputs of a chunk.
    pub(crate) fn last_checkpoint(
        &self,
        job: JobId,
        chunk: u32,
    ) -> Result<Option<Bundle>, QueryError> {
        let mut last = None;
        let mut start = None;
        loop {
            let page = self.ask(ListPartialOutputs {
                job,
                first_chunk: chunk,
                page: Paging {
                    start,
                    limit: Some(ATTEMPTS_PER_QUERY),
                },
            })?;

            for record in page.items {
                if record.chunk != chunk {
                    return Ok(last);
                }
                last = record.result.and_then(|it| it.checkpoint()).or(last);
            }

            if page.next <= start {
                return Ok(last);
            }
            start = page.next;
        }
    }
}

/// The channel on which the main loop receives queries.
pub(crate) type QueryInbox = Inbox<MasterQuery>;
