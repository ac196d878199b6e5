//! The holders of a job's chunks: the runs that are not known to be gone.
//!
//! A leased chunk has a holder from before its start, and any other chunk from its cancellation. No
//! other worker can start or end a chunk that has a holder. A chunk that has ended with a holder is
//! *stopping*, and keeps its job live.

use wire::event::LogEvent;
use wire::range_map::complement;
use wire::{ChunkRange, WallTime};

use super::super::WorkerBoot;
use super::{AcceptedJob, ChunkHolder, JobChanges};

/// The run that holds a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Holder {
    #[bilrost(1)]
    pub of: WorkerBoot,
    #[bilrost(2)]
    pub attempt: u32,
    /// Silence after which the run is given up.
    #[bilrost(3)]
    pub wait_ms: u64,
    /// Number of the last request that asked to start it. Only a later one can release it.
    #[bilrost(4)]
    pub request: u64,
}

/// Why a run no longer holds its chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Release {
    /// Its result has arrived, and is applied next.
    Reported,
    /// Its worker no longer lists it.
    Returned,
    /// Its worker was silent for too long, or has restarted.
    GivenUp,
}

impl AcceptedJob {
    /// True if a worker may become the holder of this attempt.
    pub fn may_lease(&self, chunk: u32, attempt: u32) -> bool {
        self.settings.is_leased
            && self.open.contains(chunk)
            && self.tries.of(chunk).attempt == attempt
            && !self.holders.contains_key(&chunk)
    }

    /// The chunks that have ended while their runs may go on.
    pub fn stopping(&self) -> impl Iterator<Item = u32> {
        let held = self.holders.keys().copied();
        held.filter(|chunk| !self.open.contains(*chunk))
    }

    pub fn holders_in(&self, range: ChunkRange) -> impl Iterator<Item = (u32, &Holder)> {
        self.holders
            .range(range.first..)
            .map(|(chunk, holder)| (*chunk, holder))
            .take_while(move |(chunk, _)| range.contains(*chunk))
    }

    /// The parts of `range` that have no holder.
    pub fn unheld(&self, range: ChunkRange) -> Vec<ChunkRange> {
        let held = self.holders_in(range);
        complement(range, held.map(|(chunk, _)| ChunkRange::one(chunk)))
    }

    /// The event that announces the holder of an open chunk.
    pub fn leased_event(&self, chunk: u32, holder: &Holder) -> LogEvent<'static> {
        LogEvent::ChunksLeased {
            job: self.job,
            worker: holder.of.worker,
            boot: holder.of.boot,
            attempt: holder.attempt,
            range: ChunkRange::one(chunk),
        }
    }

    /// Removes the holder of a chunk. Without a result, an open chunk gets a new attempt, so that
    /// no two runs ever hold the same one.
    pub fn release(&mut self, chunk: u32, why: Release, stamp: WallTime) -> JobChanges {
        let holder = self.holders.remove(&chunk).expect("the chunk has a holder");

        let mut changes = JobChanges::default();
        if !self.open.contains(chunk) {
            changes.stopped = Some(chunk);
            self.finish(stamp, &mut changes);
        } else if why != Release::Reported {
            let is_crash = why == Release::GivenUp;
            changes = self.lose(ChunkRange::one(chunk), holder.attempt, is_crash, stamp);
            changes.holder = Some(ChunkHolder {
                worker: holder.of.worker,
                boot: holder.of.boot,
                attempt_max: holder.attempt,
            });
        }
        changes
    }
}
