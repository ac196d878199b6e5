//! The file requests that workers make for a job's workspace, and the uploads that satisfy them.
//!
//! The list of uploads is append-only, so all chunks and attempts see the same files. A chunk whose
//! run has stopped waiting is held until a request that was open at that time is settled. The log
//! does not record which chunk requested which file, so it grows with the data and not with the
//! number of chunks.

use std::collections::BTreeMap;

use wire::event::LogEvent;
use wire::view::{ALL_FILES, ANSWERS_MAX, QUESTIONS_MAX, ViewAnswer};
use wire::{ChunkRange, ChunkSet, FileId, JobId, WallTime};

use super::super::entry::NewQuestions;
use super::job::event_ranges;
use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

/// The file requests and uploads of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ViewQuestions {
    /// The open file requests, by path.
    #[bilrost(tag(1), encoding(map<plainbytes, general>))]
    pub open: BTreeMap<Vec<u8>, AskedQuestion>,
    /// The uploaded layers, in the order in which they apply.
    #[bilrost(tag(2), encoding(packed))]
    pub answers: Vec<FileId>,
    /// True if `ALL_FILES` was uploaded.
    #[bilrost(3)]
    pub has_all: bool,
    /// The chunks that wait for an upload. Some may have ended since.
    #[bilrost(4)]
    pub held: ChunkSet,
    /// True from the timeout of the file requests until the next upload. No chunk is held in that
    /// time.
    #[bilrost(5)]
    pub is_given_up: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AskedQuestion {
    #[bilrost(1)]
    pub asked_at: WallTime,
    /// True if a held chunk may be waiting for this request.
    #[bilrost(2)]
    pub holds_chunks: bool,
}

impl ViewQuestions {
    /// True if this path would become a new file request.
    pub fn is_new(&self, path: &[u8]) -> bool {
        let is_answered = path == ALL_FILES && self.has_all;
        self.open.len() < QUESTIONS_MAX && !self.open.contains_key(path) && !is_answered
    }

    /// The time of the oldest file request for which chunks are held.
    pub fn held_since(&self) -> Option<WallTime> {
        let holding = self.open.values().filter(|question| question.holds_chunks);
        holding.map(|question| question.asked_at).min()
    }

    /// Holds chunks whose runs did not get a requested file. Returns false if all requests have
    /// been settled in the meantime.
    pub(super) fn hold(&mut self, range: ChunkRange) -> bool {
        if self.open.is_empty() {
            return false;
        }

        for question in self.open.values_mut() {
            question.holds_chunks = true;
        }
        self.held.insert(range);
        true
    }

    /// Settles the requests for these paths. Returns true if held chunks may have been waiting for
    /// one of them.
    fn settle(&mut self, paths: &[Vec<u8>]) -> bool {
        let mut frees_chunks = false;
        for path in paths {
            let question = self.open.remove(path);
            frees_chunks |= question.is_some_and(|question| question.holds_chunks);
            self.has_all |= path == ALL_FILES;
        }
        frees_chunks
    }

    /// Drops the data that only a live job needs.
    pub(super) fn close(&mut self) {
        self.open.clear();
        self.held = ChunkSet::new();
    }
}

impl AcceptedJob {
    /// Lets all held chunks start again. Chunks whose files are still missing will be held again.
    fn release_held(&mut self, applied: &mut AppliedEntry<'_>) {
        for question in self.questions.open.values_mut() {
            question.holds_chunks = false;
        }

        let held = std::mem::take(&mut self.questions.held);
        let released = held.ranges().flat_map(|range| self.open_in(range));
        let job = self.job;
        for ranges in event_ranges(released) {
            applied
                .events
                .push(LogEvent::ChunksReleased { job, ranges });
        }
    }
}

impl State {
    /// Looks up a job with a workspace. Returns `None` if the job has ended.
    fn job_with_view(&mut self, id: JobId) -> Changed<Option<&mut AcceptedJob>> {
        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        if job.is_live() && job.settings.view.is_none() {
            let detail = format!("job {} has no workspace", job.number);
            return Err(RequestOutcome::refused(detail));
        }
        Ok(Some(job).filter(|job| job.is_live()))
    }

    pub(super) fn add_questions(&mut self, asked: NewQuestions) -> Changed {
        let question = AskedQuestion {
            asked_at: self.stamp,
            holds_chunks: false,
        };
        let Some(job) = self.job_with_view(asked.job)? else {
            return Ok(0);
        };

        let mut count = 0;
        for path in asked.paths {
            if job.questions.is_new(&path) {
                job.questions.open.insert(path, question);
                count += 1;
            }
        }
        Ok(count)
    }

    pub(super) fn add_answer(
        &mut self,
        id: JobId,
        answer: &ViewAnswer,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed<bool> {
        let owner = self.jobs.get(&id).map(|job| job.owner);
        if let Some((file, owner)) = answer.layer.zip(owner)
            && !self.may_read(file, owner)
        {
            return Err(RequestOutcome::UnknownFile { file });
        }
        let Some(job) = self.job_with_view(id)? else {
            return Ok(false);
        };

        let answers = &mut job.questions.answers;
        let layer = answer.layer.filter(|layer| !answers.contains(layer));
        if layer.is_some() && answers.len() == ANSWERS_MAX {
            let number = job.number;
            return Err(RequestOutcome::refused(format!(
                "job {number} has {ANSWERS_MAX} uploads, which is the limit: use --input"
            )));
        }
        answers.extend(layer);

        job.questions.is_given_up = false;
        if job.questions.settle(&answer.paths) {
            job.release_held(applied);
        }

        if let Some(layer) = layer {
            self.files.need(layer);
        }
        Ok(true)
    }

    /// Times out the wait of held chunks. They run again, so that each fails with the name of its
    /// missing file.
    pub(super) fn give_up_questions(
        &mut self,
        id: JobId,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed<bool> {
        let Some(job) = self.job_with_view(id)? else {
            return Ok(false);
        };

        job.questions.is_given_up = true;
        job.release_held(applied);
        Ok(true)
    }
}
