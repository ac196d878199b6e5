//! The worker and start time of chunks that were running when they were canceled.
//!
//! Canceled runs have no results, so the leader's view at the time of the cancel is kept instead,
//! as ranges of chunks.

use node::core::range_map::RangeMap;
use wire::{ChunkRange, NodeId, WallTime};

use super::results::{RUN_COST, position};

/// The canceled runs of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct CanceledRuns {
    #[bilrost(1)]
    runs: RangeMap<PackedCanceledRun>,
    /// The workers that ran the chunks. Runs refer to them by position.
    #[bilrost(tag(2), encoding(packed))]
    workers: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
struct PackedCanceledRun {
    #[bilrost(1)]
    worker: u32,
    #[bilrost(2)]
    started_at: Option<WallTime>,
    #[bilrost(3)]
    canceled_at: WallTime,
}

/// The canceled run of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CanceledRun {
    pub worker: NodeId,
    /// Start time of the run; `None` if unknown.
    pub started_at: Option<WallTime>,
    pub canceled_at: WallTime,
}

impl CanceledRuns {
    /// Adds the canceled runs of all chunks in `range`. These chunks must not have a canceled run
    /// yet.
    pub fn keep(&mut self, range: ChunkRange, run: CanceledRun) {
        let CanceledRun {
            worker,
            started_at,
            canceled_at,
        } = run;
        let worker = position(&mut self.workers, worker);
        self.runs.insert_apart(
            range,
            PackedCanceledRun {
                worker,
                started_at,
                canceled_at,
            },
        );
    }

    /// Removes the canceled runs in `range`.
    pub fn remove(&mut self, range: ChunkRange) {
        self.runs.remove(range);
    }

    /// The first chunk from `from` on that has a canceled run.
    pub fn next(&self, from: u32) -> Option<u32> {
        self.runs.next(from)
    }

    /// Returns the approximate memory usage in bytes.
    pub fn bytes(&self) -> u64 {
        (self.runs.len() * RUN_COST) as u64
    }

    pub fn of(&self, chunk: u32) -> Option<CanceledRun> {
        let (
            _,
            PackedCanceledRun {
                worker,
                started_at,
                canceled_at,
            },
        ) = self.runs.with(chunk)?;
        Some(CanceledRun {
            worker: self.workers[worker as usize],
            started_at,
            canceled_at,
        })
    }

    pub fn ranges(&self) -> impl Iterator<Item = ChunkRange> + '_ {
        self.runs.iter().map(|(range, _)| range)
    }

    /// True if the runs are valid and their workers are listed.
    pub fn is_valid(&self) -> bool {
        self.runs.is_valid()
            && self
                .runs
                .iter()
                .all(|(_, run)| (run.worker as usize) < self.workers.len())
    }
}
