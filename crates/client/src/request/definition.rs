//! Reads a submitted job back as the request that submits it again.

use std::collections::BTreeMap;

use wire::record::JobRecord;
use wire::{ErrorCode, JobId};

use crate::{ClientError, Connection, JobDraft, JobRequest};

impl Connection {
    /// Returns the request that submits the same job, without the inherited values. `None` for a
    /// graph, or if only the job's owner may see it.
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

        let mut request = self.request_for(&draft);
        request.hide_inherited(job.job.to_string());
        Ok(Some(request))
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
}
