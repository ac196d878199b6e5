//! The file requests that workers make for a job's workspace, and the uploads that satisfy them.
//!
//! The list of uploads is append-only, so all chunks and attempts see the same files. A chunk whose
//! run has stopped waiting is held until a request that was open at that time is settled. The log
//! does not record which chunk requested which file, so it grows with the data and not with the
//! number of chunks.

use wire::JobId;
use wire::event::LogEvent;
use wire::workspace::{UPLOADS_MAX, WorkspaceUpload};

use super::super::entry::NewFileRequests;
use super::job::{PendingFileRequest, event_ranges};
use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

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

    pub(super) fn add_file_requests(
        &mut self,
        asked: NewFileRequests,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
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
        applied.asking.push(asked.job);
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
        let software = layer.filter(|_| upload.is_software);
        job.file_requests.software.extend(software);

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
