//! Lets helper threads query the masters about jobs and their results. The main loop forwards the queries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use node::channel::{Inbox, Outbox};
use wire::record::{ChunkRecord, JobRecord};
use wire::result::Bundle;
use wire::segment::SegmentRecord;
use wire::{DecodeError, FileId, JobId, QUERY_SEAL, Query, Reader, Subject};

use crate::core::MasterAnswer;

/// Maximum number of earlier attempts of a chunk whose files are used.
const ATTEMPTS_MAX: u32 = 100;
/// Number of files in one query: 512 KiB.
const FILES_PER_QUERY: usize = 32_768;

type AnswerSender = mpsc::Sender<Result<MasterAnswer, String>>;

/// A query and the channel for its answer.
pub(super) struct MasterQuestion {
    pub query: Query,
    pub body: Vec<u8>,
    pub answer: AnswerSender,
}

/// Unanswered queries, by number.
pub(super) type OpenQuestions = BTreeMap<u64, AnswerSender>;

/// The handle through which a helper thread sends queries. Its methods wait until the masters have answered.
#[derive(Clone)]
pub(super) struct MasterQueries {
    questions: Outbox<MasterQuestion>,
    last_request: Arc<AtomicU64>,
}

impl MasterQueries {
    pub(super) fn new(questions: Outbox<MasterQuestion>) -> Self {
        Self { questions, last_request: Arc::default() }
    }

    fn ask<T>(
        &self,
        query: Query,
        body: &[u8],
        decode: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<(Vec<T>, u64), String> {
        let stops = |_| "the worker is stopping".to_owned();
        let (answer, answers) = mpsc::channel();
        let request = self.last_request.fetch_add(1, Ordering::Relaxed) + 1;
        let question = MasterQuestion { query: Query { request, ..query }, body: body.to_vec(), answer };
        self.questions.send(question).map_err(|_| stops(mpsc::RecvError))?;
        let MasterAnswer { next, num_records, body } = answers.recv().map_err(stops)??;
        let from = &mut Reader::new(&body);
        let records = (0..num_records).map(|_| decode(from)).collect::<Result<_, _>>();
        Ok((records.map_err(|error| error.to_string())?, next))
    }

    fn about(subject: Subject, job: JobId) -> Query {
        Query { subject: subject as u16, uuid: job.0, ..Query::DEFAULT }
    }

    pub(super) fn job(&self, job: JobId) -> Result<JobRecord, String> {
        let (mut records, _) = self.ask(Self::about(Subject::Job, job), &[], JobRecord::decode)?;
        records.pop().ok_or_else(|| format!("no job {job}"))
    }

    /// Returns the record of a chunk, or `None` if it has been archived to a segment on storage.
    pub(super) fn chunk(&self, job: JobId, chunk: u32) -> Result<Option<ChunkRecord>, String> {
        let query = Query { after: chunk.into(), limit: 1, ..Self::about(Subject::Chunks, job) };
        let (mut records, _) = self.ask(query, &[], ChunkRecord::decode)?;
        Ok(records.pop().filter(|record| record.chunk == chunk))
    }

    /// Returns the segments (archived chunk records) of a job, starting with the one that contains chunk `first`. The
    /// query also makes the masters write any segments that are still missing.
    pub(super) fn segments(&self, job: JobId, first: u32) -> Result<Vec<SegmentRecord>, String> {
        let mut segments = Vec::new();
        let mut query = Query { flags: QUERY_SEAL, after: first.into(), ..Self::about(Subject::Segments, job) };
        loop {
            let (page, next) = self.ask(query, &[], SegmentRecord::decode)?;
            segments.extend(page);
            if next <= query.after {
                return Ok(segments);
            }
            query.after = next;
        }
    }

    /// Fails unless the trees among the job's inputs may show all these files.
    pub(super) fn check_shown(&self, job: JobId, files: &[FileId]) -> Result<(), String> {
        for files in files.chunks(FILES_PER_QUERY) {
            let body: Vec<u8> = files.iter().flat_map(|file| file.0).collect();
            let (mut records, _) =
                self.ask(Self::about(Subject::Shown, job), &body, |from| Ok(from.string()?.to_vec()))?;
            let bits = records.pop().filter(|bits| bits.len() == files.len().div_ceil(8));
            let bits = bits.ok_or("the answer of the masters is malformed")?;
            if let Some(hidden) = (0..files.len()).find(|position| !wire::bit(&bits, *position)) {
                return Err(format!("it lists file {}, which the job's owner has not stored", files[hidden]));
            }
        }
        Ok(())
    }

    /// The bundles left by the attempts of a chunk before `attempt`, oldest first.
    pub(super) fn previous(&self, job: JobId, chunk: u32, attempt: u32) -> Result<Vec<Bundle>, String> {
        let query = Query { after: u64::from(chunk) << 32, limit: ATTEMPTS_MAX, ..Self::about(Subject::Remains, job) };
        let (mut records, _) = self.ask(query, &[], ChunkRecord::decode)?;
        records.retain(|record| record.chunk == chunk && record.attempt < attempt);
        let bundles = records.into_iter().filter_map(|record| record.result?.bundle);
        Ok(bundles.filter(Bundle::has_outputs).collect())
    }
}

/// The channel on which the main loop receives queries.
pub(super) type QuestionInbox = Inbox<MasterQuestion>;
