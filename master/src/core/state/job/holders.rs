//! The holders of a job's chunks: the runs that may still be running.
//!
//! A leased chunk has a holder from before its start, and any other chunk from its cancellation. No
//! other worker can start or end a chunk that has a holder. A chunk that has ended with a holder is
//! *stopping*, and keeps its job live.

use node::core::range_map::complement;
use wire::event::LogEvent;
use wire::{ChunkRange, WallTime};

use super::super::WorkerBoot;
use super::{AcceptedJob, ChunkHolder, JobChanges};

/// A run that may overlap with its next attempt is abandoned after a silence of its age divided by
/// this number.
pub const AGE_DIVISOR: u32 = 10;

/// Minimum silence after which a run with a short lease is abandoned. The lease is a part of it.
const SHORT_WAIT_MS: u64 = 20_000;

/// The run that holds a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Holder {
    #[bilrost(1)]
    pub of: WorkerBoot,
    #[bilrost(2)]
    pub attempt: u32,
    /// How long the worker may be silent before the run is abandoned.
    #[bilrost(3)]
    pub wait_ms: u64,
    /// Number of the last request that asked to start the run. Only a later request can release the
    /// run.
    #[bilrost(4)]
    pub request: u64,
    /// Time at which the run became the holder.
    #[bilrost(5)]
    pub since: WallTime,
}

/// The reason why a run no longer holds its chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Enumeration)]
pub enum Release {
    /// The run's result has arrived, and is applied next.
    Reported = 0,
    /// The run's worker no longer lists the run.
    Returned = 1,
    /// The run was abandoned, because its worker was silent for too long or has restarted.
    Abandoned = 2,
}

impl AcceptedJob {
    /// True if a worker may become the holder of this attempt.
    pub fn may_lease(&self, chunk: u32, attempt: u32) -> bool {
        self.settings.is_leased
            && !self.has_members()
            && self.open.contains(chunk)
            && self.tries.of(chunk).attempt == attempt
            && !self.holders.contains_key(&chunk)
    }

    /// True if each holder of an open chunk runs it, or is about to.
    pub fn leases_only_runs(&self) -> bool {
        self.settings.is_leased && (!self.settings.has_short_lease || self.has_members())
    }

    pub(super) fn held_chunks(&self) -> impl Iterator<Item = u32> {
        self.holders.keys().chain(self.gangs.keys()).copied()
    }

    /// The chunks that have ended while their runs may still continue.
    pub fn stopping(&self) -> impl Iterator<Item = u32> {
        let held = self.held_chunks();
        held.filter(|chunk| !self.open.contains(*chunk))
    }

    /// Returns the holders of the chunks in `range`, in chunk order. A chunk with a gang may have
    /// several holders.
    pub fn holders_in(&self, range: ChunkRange) -> impl Iterator<Item = (u32, &Holder)> {
        let plain = self.holders.range(range.first..);
        let members = self
            .gangs
            .range(range.first..)
            .flat_map(|(chunk, gang)| gang.holders().map(move |holder| (chunk, holder)));

        plain
            .chain(members)
            .map(|(chunk, holder)| (*chunk, holder))
            .take_while(move |(chunk, _)| range.contains(*chunk))
    }

    pub fn holders_of(&self, chunk: u32) -> impl Iterator<Item = &Holder> {
        let holders = self.holders_in(ChunkRange::one(chunk));
        holders.map(|(_, holder)| holder)
    }

    /// The `holders_in` that may be running: all except the candidates of gangs.
    pub fn started_holders(&self, range: ChunkRange) -> impl Iterator<Item = (u32, &Holder)> {
        self.holders_in(range)
            .filter(|(chunk, _)| !self.has_members() || self.started_gang(*chunk).is_some())
    }

    /// The parts of `range` that have no holder.
    pub fn unheld(&self, range: ChunkRange) -> Vec<ChunkRange> {
        let mut held: Vec<u32> = self.holders_in(range).map(|(chunk, _)| chunk).collect();
        held.dedup();
        complement(range, held.into_iter().map(ChunkRange::one))
    }

    /// The parts of `range` that a load balancer's `lost` request can take from this boot.
    pub fn losable(&self, of: WorkerBoot, range: ChunkRange) -> Vec<ChunkRange> {
        let kept = self
            .started_holders(range)
            .filter(|(_, holder)| !self.has_members() || holder.of == of);
        complement(range, kept.map(|(chunk, _)| ChunkRange::one(chunk)))
    }

    /// True if the holder is abandoned after a silence of `silence_ms` that ends at `now`. The
    /// silence has already lasted for the grace period.
    pub fn is_overdue(&self, chunk: u32, holder: &Holder, silence_ms: u64, now: WallTime) -> bool {
        let by_age = |started_at: WallTime| {
            let since_start_ms = now.0.saturating_sub(started_at.0) / 1_000;
            since_start_ms.saturating_sub(silence_ms) / u64::from(AGE_DIVISOR)
        };
        let wait_ms = match self.gangs.get(&chunk).map(|gang| gang.started_at) {
            Some(None) => 0,
            Some(Some(at)) if self.settings.has_short_lease => by_age(at).max(SHORT_WAIT_MS),
            Some(Some(at)) if !self.settings.forbids_overlap => by_age(at),
            None if self.settings.has_short_lease => by_age(holder.since).max(SHORT_WAIT_MS),
            Some(Some(_)) | None => holder.wait_ms,
        };
        wait_ms.min(holder.wait_ms) <= silence_ms
    }

    /// The silence for which a leased run that is frozen without its lease is never abandoned.
    pub fn leased_wait_ms(&self, holder: &Holder) -> u64 {
        if self.settings.has_short_lease {
            holder.wait_ms.min(SHORT_WAIT_MS)
        } else {
            holder.wait_ms
        }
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
    /// no two runs ever hold the same attempt.
    pub fn release(
        &mut self,
        chunk: u32,
        of: WorkerBoot,
        why: Release,
        stamp: WallTime,
    ) -> JobChanges {
        if self.has_members() {
            return self.release_member(chunk, of, why, stamp);
        }

        let holder = self.holders.remove(&chunk).expect("the chunk has a holder");

        let mut changes = JobChanges::default();
        if !self.open.contains(chunk) {
            changes = self.end_stopping(chunk, stamp);
        } else if why != Release::Reported {
            let is_crash = why == Release::Abandoned;
            changes = self.lose(ChunkRange::one(chunk), holder.attempt, is_crash, stamp);
            changes.holder = Some(ChunkHolder {
                worker: holder.of.worker,
                boot: holder.of.boot,
                attempt_max: holder.attempt,
            });
        }
        changes
    }

    /// Applies the release of the last holder of a chunk that has ended.
    pub(super) fn end_stopping(&mut self, chunk: u32, stamp: WallTime) -> JobChanges {
        let mut changes = JobChanges {
            stopped: Some(chunk),
            ..JobChanges::default()
        };
        self.finish(stamp, &mut changes);
        changes
    }
}
