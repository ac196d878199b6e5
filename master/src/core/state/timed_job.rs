//! The key of sets that order jobs by a time.

use wire::{JobId, WallTime};

/// A job, with the time at which it ended or may begin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct TimedJob {
    #[bilrost(0)]
    pub at: WallTime,
    #[bilrost(1)]
    pub job: JobId,
}

impl TimedJob {
    pub fn new(at: WallTime, job: JobId) -> Self {
        Self { at, job }
    }
}
