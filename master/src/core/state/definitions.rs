//! Tracks ended jobs whose full definition is kept in memory, so that they can be submitted again.
//!
//! The leader moves the oldest definitions to files when their total size is too large
//! (`archive.rs`).

use std::collections::BTreeSet;

use wire::{JobId, WallTime};

use super::job::AcceptedJob;

/// Maximum size of a definition in one reply, in bytes. Larger definitions move to files as soon as
/// their jobs have ended.
const SIZE_MAX: usize = 256 << 10;
/// Maximum total size of definitions, in bytes. Beyond this size, the oldest definitions are
/// dropped even if they are not archived.
const BYTES_MAX: usize = 256 << 20;

/// The ended jobs with a definition in memory, ordered by end time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Definitions {
    jobs: BTreeSet<Definition>,
    large: BTreeSet<JobId>,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Definition {
    ended_at: WallTime,
    job: JobId,
    bytes: usize,
}

fn entry(job: &AcceptedJob) -> Option<Definition> {
    let definition = job.definition().filter(|_| !job.is_live())?;
    Some(Definition {
        ended_at: job.finished_at?,
        job: job.job,
        bytes: definition.len(),
    })
}

impl Definitions {
    pub fn of<'a>(jobs: impl Iterator<Item = &'a AcceptedJob>) -> Self {
        let mut definitions = Self::default();
        for job in jobs {
            definitions.insert(job);
        }
        definitions
    }

    pub fn insert(&mut self, job: &AcceptedJob) {
        if let Some(entry) = entry(job).filter(|entry| self.jobs.insert(*entry)) {
            self.bytes += entry.bytes;
            if entry.bytes > SIZE_MAX {
                self.large.insert(entry.job);
            }
        }
    }

    pub fn remove(&mut self, job: &AcceptedJob) {
        if let Some(entry) = entry(job).filter(|entry| self.jobs.remove(entry)) {
            self.bytes -= entry.bytes;
            self.large.remove(&entry.job);
        }
    }

    /// The job whose definition should move to a file next, given a total limit of `bytes_max`.
    pub fn surplus(&self, bytes_max: usize) -> Option<JobId> {
        let oldest = self
            .jobs
            .first()
            .filter(|_| self.bytes > bytes_max)
            .map(|oldest| oldest.job);
        self.large.first().copied().or(oldest)
    }

    /// The oldest job, if the memory limit is exceeded and its definition must be dropped.
    pub fn lost(&self) -> Option<JobId> {
        self.jobs
            .first()
            .filter(|_| self.bytes > BYTES_MAX)
            .map(|oldest| oldest.job)
    }
}
