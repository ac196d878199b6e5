//! Changes, cancels and deletes jobs.

use wire::change::JobStep;
use wire::{CancelJob, ChangeJob, ChunkRange, FixedPart, ForgetJob, JobId, Record};

use crate::{ClientError, Connection};

impl Connection {
    /// Holds or releases a job, or changes one of its settings, such as the priority. Returns false
    /// if nothing changed.
    pub fn change_job(&mut self, job: JobId, step: JobStep) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let body = step.to_record();
        Ok(self.commit(|request| {
            ChangeJob {
                request,
                job_uuid: job,
                ..ChangeJob::DEFAULT
            }
            .frame(sender, &body)
        })? > 0)
    }

    /// Cancels the unfinished chunks in `range`, or in the whole job. Returns the number of
    /// canceled chunks.
    pub fn cancel(&mut self, job: JobId, range: Option<ChunkRange>) -> Result<u64, ClientError> {
        Ok(self.cancel_each(&[(job, range.unwrap_or(ChunkRange::new(0, u32::MAX)))])?[0])
    }

    /// Cancels several ranges of chunks at the same time. Returns the number of canceled chunks for
    /// each range.
    pub fn cancel_each(&mut self, ranges: &[(JobId, ChunkRange)]) -> Result<Vec<u64>, ClientError> {
        let sender = self.cluster.node;
        self.commit_each(ranges.len(), |at, request| {
            let (job_uuid, ChunkRange { first, count }) = ranges[at];
            CancelJob {
                request,
                job_uuid,
                first,
                count,
                ..CancelJob::DEFAULT
            }
            .frame(sender, &[])
        })
    }

    /// Deletes the records of a job that has ended.
    pub fn forget_job(&mut self, job: JobId) -> Result<(), ClientError> {
        let sender = self.cluster.node;
        let fixed = ForgetJob {
            job_uuid: job,
            ..ForgetJob::DEFAULT
        };
        self.commit(|request| ForgetJob { request, ..fixed }.frame(sender, &[]))
            .map(drop)
    }
}
