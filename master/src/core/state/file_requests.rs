//! The file requests that workers make for a job's workspace, and the uploads that satisfy them.
//!
//! The list of uploads is append-only, so all chunks and attempts see the same files. A chunk whose
//! run has stopped waiting is held until a request that was open at that time is settled. The log
//! does not record which chunk requested which file, so it grows with the data and not with the
//! number of chunks.

use std::collections::BTreeMap;

use wire::event::LogEvent;
use wire::workspace::{FILE_REQUESTS_MAX, UPLOADS_MAX, WorkspaceUpload};
use wire::{ChunkRange, ChunkSet, FileId, JobId, WallTime};

use super::super::entry::NewFileRequests;
use super::job::event_ranges;
use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

/// The file requests and uploads of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct FileRequests {
    /// The open file requests, by path.
    #[bilrost(tag(1), encoding(map<plainbytes, general>))]
    pub open: BTreeMap<Vec<u8>, PendingFileRequest>,
    /// The uploaded layers, in the order in which they apply.
    #[bilrost(tag(2), encoding(packed))]
    pub uploads: Vec<FileId>,
    /// The chunks that wait for an upload. Some may have ended since.
    #[bilrost(4)]
    pub held: ChunkSet,
    /// True from the timeout of the file requests until the next upload. No chunk is held in that
    /// time.
    #[bilrost(5)]
    pub is_abandoned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct PendingFileRequest {
    #[bilrost(1)]
    pub asked_at: WallTime,
    /// True if a held chunk may be waiting for this request.
    #[bilrost(2)]
    pub holds_chunks: bool,
}

impl FileRequests {
    /// True if this path would become a new file request.
    pub fn is_new(&self, path: &[u8]) -> bool {
        self.open.len() < FILE_REQUESTS_MAX && !self.open.contains_key(path)
    }

    /// The time of the oldest file request for which chunks are held.
    pub fn held_since(&self) -> Option<WallTime> {
        let holding = self
            .open
            .values()
            .filter(|file_request| file_request.holds_chunks);
        holding.map(|file_request| file_request.asked_at).min()
    }

    /// Holds chunks whose runs did not get a requested file. Returns false if all requests have
    /// been settled in the meantime.
    pub(super) fn hold(&mut self, range: ChunkRange) -> bool {
        if self.open.is_empty() {
            return false;
        }

        for file_request in self.open.values_mut() {
            file_request.holds_chunks = true;
        }
        self.held.insert(range);
        true
    }

    /// Settles the requests for these paths. Returns true if held chunks may have been waiting for
    /// one of them.
    fn settle(&mut self, paths: &[Vec<u8>]) -> bool {
        let mut frees_chunks = false;
        for path in paths {
            let file_request = self.open.remove(path);
            frees_chunks |= file_request.is_some_and(|file_request| file_request.holds_chunks);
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
        for file_request in self.file_requests.open.values_mut() {
            file_request.holds_chunks = false;
        }

        let held = std::mem::take(&mut self.file_requests.held);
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
    fn job_with_workspace(&mut self, id: JobId) -> Changed<Option<&mut AcceptedJob>> {
        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        if job.is_live() && job.settings.workspace.is_none() {
            let detail = format!("job {} has no workspace", job.number);
            return Err(RequestOutcome::refused(detail));
        }
        Ok(Some(job).filter(|job| job.is_live()))
    }

    pub(super) fn add_file_requests(&mut self, asked: NewFileRequests) -> Changed {
        let file_request = PendingFileRequest {
            asked_at: self.stamp,
            holds_chunks: false,
        };
        let Some(job) = self.job_with_workspace(asked.job)? else {
            return Ok(0);
        };

        let mut count = 0;
        for path in asked.paths {
            if job.file_requests.is_new(&path) {
                job.file_requests.open.insert(path, file_request);
                count += 1;
            }
        }
        Ok(count)
    }

    pub(super) fn add_upload(
        &mut self,
        id: JobId,
        upload: &WorkspaceUpload,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed<bool> {
        let owner = self.jobs.get(&id).map(|job| job.owner);
        if let Some((file, owner)) = upload.layer.zip(owner)
            && !self.may_read(file, owner)
        {
            return Err(RequestOutcome::UnknownFile { file });
        }
        let Some(job) = self.job_with_workspace(id)? else {
            return Ok(false);
        };

        let uploads = &mut job.file_requests.uploads;
        let layer = upload.layer.filter(|layer| !uploads.contains(layer));
        if layer.is_some() && uploads.len() == UPLOADS_MAX {
            let number = job.number;
            return Err(RequestOutcome::refused(format!(
                "job {number} has {UPLOADS_MAX} uploads, which is the limit: use --input"
            )));
        }
        uploads.extend(layer);

        job.file_requests.is_abandoned = false;
        if job.file_requests.settle(&upload.paths) {
            job.release_held(applied);
        }

        if let Some(layer) = layer {
            self.files.need(layer);
        }
        Ok(true)
    }

    /// Times out the wait of held chunks. They run again, so that each fails with the name of its
    /// missing file.
    pub(super) fn abandon_file_requests(
        &mut self,
        id: JobId,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed<bool> {
        let Some(job) = self.job_with_workspace(id)? else {
            return Ok(false);
        };

        job.file_requests.is_abandoned = true;
        job.release_held(applied);
        Ok(true)
    }
}
