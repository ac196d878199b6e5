//! The worker and start time of chunks that were running when they were canceled.
//!
//! Canceled runs have no results, so the leader's view at the time of the cancel is kept instead, as ranges of chunks.

use wire::range_map::RangeMap;
use wire::{ChunkRange, DecodeError, NodeId, Reader, WallTime, Writer};

use super::ranges::{decode_ranges, encode_ranges};
use super::results::{RUN_COST, position};

/// The canceled runs of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CanceledRuns {
    runs: RangeMap<PackedCanceledRun>,
    /// The workers that ran the chunks. Runs refer to them by position.
    workers: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PackedCanceledRun {
    worker: u32,
    started_at: WallTime,
    canceled_at: WallTime,
}

/// The canceled run of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CanceledRun {
    pub worker: NodeId,
    /// Zero if unknown.
    pub started_at: WallTime,
    pub canceled_at: WallTime,
}

impl CanceledRuns {
    /// Adds the canceled runs of all chunks in `range`. These chunks must not have a canceled run yet.
    pub fn keep(&mut self, range: ChunkRange, run: CanceledRun) {
        let CanceledRun { worker, started_at, canceled_at } = run;
        let worker = position(&mut self.workers, worker);
        self.runs.insert_apart(range, PackedCanceledRun { worker, started_at, canceled_at });
    }

    /// Removes the canceled runs in `range`.
    pub fn remove(&mut self, range: ChunkRange) {
        self.runs.remove(range);
    }

    /// The first chunk from `from` on that has a canceled run.
    pub fn next(&self, from: u32) -> Option<u32> {
        self.runs.next(from)
    }

    /// Approximate memory in bytes.
    pub fn bytes(&self) -> u64 {
        (self.runs.len() * RUN_COST) as u64
    }

    pub fn of(&self, chunk: u32) -> Option<CanceledRun> {
        let (_, PackedCanceledRun { worker, started_at, canceled_at }) = self.runs.with(chunk)?;
        Some(CanceledRun { worker: self.workers[worker as usize], started_at, canceled_at })
    }

    pub fn ranges(&self) -> impl Iterator<Item = ChunkRange> + '_ {
        self.runs.iter().map(|(range, _)| range)
    }

    pub fn encode(&self, to: &mut Writer) {
        to.list(&self.workers);
        encode_ranges(&self.runs, to, |run, to| {
            to.varint(run.worker.into()).varint(run.started_at.0).varint(run.canceled_at.0)
        });
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let workers: Vec<NodeId> = from.list()?.to_vec();
        let decode = |from: &mut Reader<'_>| {
            let (worker, started_at) = (from.varint32()?, WallTime(from.varint()?));
            let run = PackedCanceledRun { worker, started_at, canceled_at: WallTime(from.varint()?) };
            let is_listed = (worker as usize) < workers.len();
            is_listed.then_some(run).ok_or(DecodeError::Body { what: "the worker of a canceled run is not listed" })
        };
        let runs = decode_ranges(from, decode)?;
        Ok(Self { runs, workers })
    }
}
