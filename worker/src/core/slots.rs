//! The slots and their runs. A chunk starts when a slot is free and enough CPUs and memory are available for it.

use std::collections::BTreeMap;

use wire::result::ChunkResult;
use wire::{ChunkRange, Instant, JobId};

use super::event::{Disturbance, SlotIndex};
use super::queue::Origin;
use super::retry::{FailedStarts, Retry};

/// Number of slots per CPU. More than one, because a chunk may need only a fraction of a CPU.
const RUNS_PER_CPU_MAX: u32 = 4;

/// Resources that a running chunk needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Need {
    pub(super) cpus_milli: u32,
    /// Bytes.
    pub(super) memory: u64,
}

/// Why a run was stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StopReason {
    /// The run was not stopped.
    No,
    TimedOut,
    /// The disk was almost full, and this run used the most space.
    Overfull,
    /// The job's owner requeued the chunk, or the worker returns it because it stops.
    Requeued,
    Canceled,
}

/// A chunk in a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SlotRun {
    pub(super) run: u64,
    pub(super) job: JobId,
    pub(super) chunk: u32,
    pub(super) attempt: u32,
    pub(super) origin: Origin,
    pub(super) need: Need,
    pub(super) started_at: Instant,
    pub(super) stop: StopReason,
    /// True once it was killed because the disk is almost full.
    pub(super) is_evicted: bool,
    pub(super) failed_starts: FailedStarts,
    /// Set while `Timer::Retry` runs.
    pub(super) retry: Option<Retry>,
    /// True once the warning signal before the time limit was sent.
    pub(super) is_warned: bool,
    pub(super) disturbance: Option<Disturbance>,
    /// Time at which the run is killed, or at which the reading of its files is stopped.
    pub(super) deadline: Option<Instant>,
    /// Set if the program has ended and its result is held back until this time. See `RESULT_HOLD`.
    pub(super) held_until: Option<Instant>,
    /// Set when the program has ended, while the outputs are collected and the slot is cleaned.
    pub(super) result: Option<ChunkResult>,
}

/// All slots of a worker.
#[derive(Debug)]
pub(super) struct Slots {
    runs: Vec<Option<SlotRun>>,
    total: Need,
    used: Need,
    /// Resources set aside for reserved containers, even while they are not running.
    kept: BTreeMap<JobId, Need>,
}

impl Slots {
    pub(super) fn new(cpus: u32, memory: u64) -> Self {
        let total = Need { cpus_milli: cpus.saturating_mul(1000), memory };
        let runs = vec![None; cpus.saturating_mul(RUNS_PER_CPU_MAX) as usize];
        Self { runs, total, used: Need::default(), kept: BTreeMap::new() }
    }

    pub(super) fn total(&self) -> Need {
        self.total
    }

    /// True if `need` fits on this worker when it is idle.
    pub(super) fn can_ever_fit(&self, need: Need) -> bool {
        need.cpus_milli <= self.total.cpus_milli && need.memory <= self.total.memory
    }

    /// Returns a free slot if enough resources are available. A job with reserved resources runs one chunk at a time.
    pub(super) fn fits(&self, job: JobId, need: Need) -> Option<SlotIndex> {
        let kept = self.kept.get(&job);
        if kept.is_some() && self.runs().any(|(_, run)| run.job == job) {
            return None;
        }
        let kept = kept.copied().unwrap_or_default();
        let cpus_milli = (self.used.cpus_milli - kept.cpus_milli).checked_add(need.cpus_milli)?;
        let memory = (self.used.memory - kept.memory).checked_add(need.memory)?;
        if cpus_milli > self.total.cpus_milli || memory > self.total.memory {
            return None;
        }
        self.runs.iter().position(Option::is_none).map(|slot| slot as SlotIndex)
    }

    pub(super) fn occupy(&mut self, slot: SlotIndex, run: SlotRun) {
        let place = &mut self.runs[slot as usize];
        assert!(place.is_none(), "slot {slot} is double-booked: {place:?} and {run:?}");
        *place = Some(run);
        let is_kept = self.kept.remove(&run.job).map(|need| self.give_back(need)).is_some();
        self.take(run.need);
        if is_kept {
            self.kept.insert(run.job, run.need);
        }
    }

    fn take(&mut self, need: Need) {
        self.used.cpus_milli += need.cpus_milli;
        self.used.memory += need.memory;
    }

    fn give_back(&mut self, need: Need) {
        self.used.cpus_milli -= need.cpus_milli;
        self.used.memory -= need.memory;
    }

    /// Reserves resources for a job's runs, even if other runs are still using them. Chunks of other jobs then start
    /// only if they fit into the remaining resources.
    pub(super) fn keep(&mut self, job: JobId, need: Need) {
        if !self.kept.contains_key(&job) {
            self.take(need);
            self.kept.insert(job, need);
        }
    }

    /// Frees a job's reserved resources. The job must have no running chunk.
    pub(super) fn stop_keeping(&mut self, job: JobId) {
        if let Some(need) = self.kept.remove(&job) {
            self.give_back(need);
        }
    }

    pub(super) fn release(&mut self, slot: SlotIndex) -> SlotRun {
        let run = self.runs[slot as usize].take().expect("only an occupied slot is released");
        if !self.kept.contains_key(&run.job) {
            self.give_back(run.need);
        }
        run
    }

    pub(super) fn at(&mut self, slot: SlotIndex) -> Option<&mut SlotRun> {
        self.runs.get_mut(slot as usize).and_then(Option::as_mut)
    }

    pub(super) fn find(&mut self, run: u64) -> Option<(SlotIndex, &mut SlotRun)> {
        let slot = self.runs.iter().position(|place| place.as_ref().is_some_and(|held| held.run == run))?;
        self.runs[slot].as_mut().map(|run| (slot as SlotIndex, run))
    }

    /// Records a disturbance of the selected runs.
    pub(super) fn disturb(&mut self, by: Disturbance, is_selected: impl Fn(&SlotRun) -> bool) {
        for run in self.runs.iter_mut().flatten().filter(|run| is_selected(run)) {
            run.disturbance = run.disturbance.max(Some(by));
        }
    }

    /// Raises the attempt number of the runs in `range` to at least `attempt`.
    pub(super) fn raise_attempt(&mut self, job: JobId, range: ChunkRange, attempt: u32, origin: Origin) {
        let runs = self.runs.iter_mut().flatten();
        for run in runs.filter(|run| run.job == job && range.contains(run.chunk) && run.attempt < attempt) {
            (run.attempt, run.origin) = (attempt, origin);
        }
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = (SlotIndex, &SlotRun)> {
        let slots = self.runs.iter().enumerate();
        slots.filter_map(|(slot, place)| place.as_ref().map(|run| (slot as SlotIndex, run)))
    }

    /// The runs of chunks in the range.
    pub(super) fn within(&self, job: JobId, range: ChunkRange) -> impl Iterator<Item = (SlotIndex, &SlotRun)> {
        self.runs().filter(move |(_, run)| run.job == job && range.contains(run.chunk))
    }
}
