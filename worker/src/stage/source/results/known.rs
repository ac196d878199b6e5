//! What a staged job remembers of the jobs whose results it reads, so that its runs need not ask the
//! masters.

use std::collections::BTreeMap;
use std::sync::Arc;

use node::Clock;
use parking_lot::Mutex;
use wire::job::{ResultChunks, ResultInput};
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkState, Duration, Instant, JobId};

use crate::stage::masters::{MasterQueries, QueryError};
use crate::stage::records::RecentSegments;

/// How long the record of a finished chunk is used. A chunk is queued for a much shorter time, and
/// its input may be computed again before it comes back.
const RECORD_AGE_MAX: Duration = Duration::from_secs(5);

/// The chunks that an input selects, in their order.
#[derive(Debug)]
pub(super) struct SelectedChunks {
    pub(super) records: Vec<ChunkRecord>,
    pub(super) directories: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct KnownChunks {
    /// The chunks of ended jobs that inputs select for every run.
    pub(super) selected: Mutex<Vec<(ResultInput, Arc<SelectedChunks>)>>,
    pub(super) segments: RecentSegments,
    jobs: Mutex<BTreeMap<JobId, Arc<JobRecord>>>,
    /// The finished chunks that were listed ahead, each with the time of that.
    finished: Mutex<BTreeMap<(JobId, u32), (ChunkRecord, Instant)>>,
}

impl KnownChunks {
    /// Returns the job that an input names. An input that follows a job chunk by chunk needs only
    /// what never changes.
    pub(super) fn job_of(
        &self,
        wanted: &ResultInput,
        masters: &MasterQueries,
    ) -> Result<Arc<JobRecord>, QueryError> {
        let known = self.jobs.lock().get(&wanted.job).cloned();
        let is_enough = |job: &Arc<JobRecord>| {
            wanted.chunks == ResultChunks::Same || job.counts.finished == job.counts.total()
        };
        if let Some(job) = known.filter(is_enough) {
            return Ok(job);
        }

        let job = Arc::new(masters.job(wanted.job)?);
        self.jobs.lock().insert(wanted.job, job.clone());
        Ok(job)
    }

    pub(super) fn add_finished(&self, job: JobId, records: &[ChunkRecord]) {
        let now = Clock::new().now();
        let mut finished = self.finished.lock();
        finished.retain(|_, (_, at)| now.since(*at) < RECORD_AGE_MAX);

        for record in records
            .iter()
            .filter(|record| record.state == ChunkState::Finished)
        {
            finished.insert((job, record.chunk), (record.clone(), now));
        }
    }

    pub(super) fn finished(&self, job: JobId, chunk: u32) -> Option<ChunkRecord> {
        let (record, at) = self.finished.lock().get(&(job, chunk))?.clone();
        (Clock::new().now().since(at) < RECORD_AGE_MAX).then_some(record)
    }
}
