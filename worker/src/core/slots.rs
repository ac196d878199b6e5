//! The slots and their runs. Each run holds the resources that its chunk needs.
//!
//! The GPUs and the memory that other programs on the machine occupy are not free either.

use std::collections::BTreeMap;

use wire::credit::{ChunkNeed, SLOTS_PER_CPU, WorkerCapacity};
use wire::limit::SLOTS_MAX;
use wire::record::RunLoad;
use wire::resources::WHOLE;
use wire::result::ChunkResult;
use wire::{ChunkRange, Duration, Instant, JobId, Resources};

use super::event::{Disturbance, KeyedRun, SlotIndex};
use super::gpus::Gpus;
use super::queue::Origin;
use super::retry::{FailedStarts, Retry};
use super::stop_reason::StopReason;

/// Memory in use is rounded up to a multiple of this many bytes, so that small changes in usage
/// seldom change the credit.
const MEMORY_STEP: u64 = 16 << 20;
/// For the same reason, the memory that other programs occupy is rounded up to a multiple of the
/// offered memory divided by this number.
const OCCUPIED_STEPS: u64 = 256;

/// A chunk in a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SlotRun {
    pub(super) run: u64,
    pub(super) job: JobId,
    pub(super) chunk: u32,
    pub(super) attempt: u32,
    pub(super) origin: Origin,
    /// The run's most recently measured resource usage.
    pub(super) load: Option<RunLoad>,
    pub(super) started_at: Instant,
    /// Time for which the run was frozen, which does not count towards its time limit.
    pub(super) frozen: Duration,
    /// True once the log has revoked the run's lease.
    pub(super) is_abandoned: bool,
    pub(super) stop: StopReason,
    /// True once the run was killed because the disk is almost full.
    pub(super) is_evicted: bool,
    pub(super) failed_starts: FailedStarts,
    /// Set while `Timer::Retry` runs.
    pub(super) retry: Option<Retry>,
    /// True once the warning signal before the time limit was sent.
    pub(super) is_warned: bool,
    /// The nonces of the latest `signal_chunk` requests, newest first.
    pub(super) signal_nonces: [Option<u64>; 4],
    /// The latest save that a client has requested.
    pub(super) requested_save: Option<RequestedSave>,
    pub(super) disturbance: Option<Disturbance>,
    /// Time at which the run is killed, or at which the reading of its files is stopped.
    pub(super) deadline: Option<Instant>,
    /// Set if the program has ended and its result is held back until this time. See `RESULT_HOLD`.
    pub(super) held_until: Option<Instant>,
    /// Set when the program has ended, while the outputs are collected and the slot is cleaned.
    pub(super) result: Option<ChunkResult>,
    /// The run's cache key, if its job is cached.
    pub(super) keyed: Option<KeyedRun>,
    /// True if its slot has started the run by itself.
    pub(super) is_appended: bool,
    /// True if no further chunks are appended to the run.
    pub(super) is_alone: bool,
    /// See `Event::SlotReset`.
    pub(super) is_reset: bool,
    /// See `Event::Unsignaled`.
    pub(super) is_unsignaled: bool,
}

/// The progress of a save that a client has requested. See `requested_saves.rs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestedSave {
    /// The run's next save includes its files.
    Wanted,
    Begun {
        save: u64,
    },
    Ended {
        save: u64,
        is_stored: bool,
    },
}

impl SlotRun {
    /// True if the run is being stopped, or its program has ended.
    pub(super) fn is_ending(&self) -> bool {
        self.stop != StopReason::No || self.result.is_some()
    }
}

/// The resources of a run.
#[derive(Debug)]
struct RunHold {
    need: ChunkNeed,
    /// The indexes of the run's devices.
    devices: Vec<u32>,
    /// The memory of the run's processes in bytes, if no cgroup measures the run.
    resident: Option<u64>,
}

impl RunHold {
    /// The memory that the run was last seen to use, in bytes.
    fn memory_used(&self, run: &SlotRun) -> u64 {
        let measured = run.load.map(|load| load.memory);
        self.resident.or(measured).unwrap_or(0)
    }
}

/// All slots of a worker.
#[derive(Debug)]
pub(super) struct Slots {
    /// The run in each slot. The list grows when all slots are occupied.
    runs: Vec<Option<SlotRun>>,
    /// For each slot, whether its last run had a memory limit.
    had_limit: Vec<bool>,
    /// The resources that each run holds, by run number.
    holds: BTreeMap<u64, RunHold>,
    unused: WorkerCapacity,
    pub(super) gpus: Gpus,
    /// Bytes of the offered memory that are neither available nor used by runs.
    memory_occupied: u64,
}

impl Slots {
    pub(super) fn new(total: &Resources) -> Self {
        let slots = (total.cpus_milli / 1000 * SLOTS_PER_CPU).min(SLOTS_MAX.into()) as u32;
        Self {
            runs: Vec::new(),
            had_limit: Vec::new(),
            holds: BTreeMap::new(),
            unused: WorkerCapacity::unused(total, slots),
            gpus: Gpus::new((total.gpus_milli / WHOLE) as usize),
            memory_occupied: 0,
        }
    }

    pub(super) fn run_count(&self) -> usize {
        self.holds.len()
    }

    /// Derives the memory that other programs occupy from the machine's `available` memory.
    ///
    /// The amount stays the same while runs start, grow and end. Therefore a run's whole limit is
    /// deducted from the available memory even before the run has touched it.
    pub(super) fn on_memory_measured(&mut self, available: u64, resident: &BTreeMap<u64, u64>) {
        let offered = self.unused.free.memory;
        let mut missing = offered.saturating_sub(available);

        let mut runs: Vec<&SlotRun> = self.runs.iter().flatten().collect();
        runs.sort_by_key(|run| !self.holds[&run.run].need.is_memory_reserved);
        for run in runs {
            // The sum over processes counts shared pages repeatedly, so it can only explain memory
            // that is missing.
            let hold = self.holds.get_mut(&run.run).expect("each run has a hold");
            hold.resident = resident.get(&run.run).map(|bytes| missing.min(*bytes));

            // Without cgroups, a run can exceed its limit.
            let mut used = hold.memory_used(run);
            if hold.need.is_memory_reserved {
                used = used.min(hold.need.resources.memory);
            }
            missing = missing.saturating_sub(used);
        }

        let step = (offered / OCCUPIED_STEPS).max(1);
        self.memory_occupied = missing.next_multiple_of(step);
    }

    /// See `Credit::occupied`.
    pub(super) fn occupied(&self) -> Resources {
        Resources {
            memory: self.memory_occupied,
            gpus_milli: self.gpus.occupied().count() as u64 * WHOLE,
            ..Resources::default()
        }
    }

    /// The resources that no run holds, and that no other program occupies.
    pub(super) fn capacity(&self) -> WorkerCapacity {
        self.capacity_beside(|_| true)
    }

    /// The resources that would be free if only the runs with the selected numbers existed.
    pub(super) fn capacity_beside(&self, is_selected: impl Fn(u64) -> bool) -> WorkerCapacity {
        let mut capacity = self.unused.clone();
        for device in self.gpus.occupied() {
            capacity.devices[device].free_milli = 0;
            capacity.free.gpus_milli -= WHOLE;
        }

        let mut counted = 0_u64;
        let mut used = 0_u64;
        for (_, run) in self.runs().filter(|(_, run)| is_selected(run.run)) {
            let hold = &self.holds[&run.run];
            capacity.take_on(&hold.need, &hold.devices);
            if !hold.need.is_memory_reserved {
                counted = counted.saturating_add(hold.need.resources.memory);
                used = used.saturating_add(hold.memory_used(run));
            }
        }
        capacity.memory_in_use = used
            .saturating_sub(counted)
            .div_ceil(MEMORY_STEP)
            .saturating_mul(MEMORY_STEP)
            .saturating_add(self.memory_occupied);
        capacity
    }

    pub(super) fn need_of(&self, run: u64) -> &ChunkNeed {
        &self.holds[&run].need
    }

    /// Puts a run into a free slot, and records the resources and devices that it holds.
    pub(super) fn occupy(&mut self, run: SlotRun, need: ChunkNeed, devices: Vec<u32>) -> SlotIndex {
        // Runs with and without a memory limit are in different cgroups, so a slot that changes
        // between them needs a new process.
        let mut free = (0..self.runs.len()).filter(|slot| self.runs[*slot].is_none());
        let alike = free
            .clone()
            .find(|slot| self.had_limit[*slot] == need.is_memory_reserved);
        let has_spare = self.runs.len() as u64
            >= (2 * self.unused.free.cpus_milli / 1000).min(self.unused.slots.into());
        let slot = alike
            .or_else(|| free.next().filter(|_| has_spare))
            .unwrap_or(self.runs.len());
        if slot == self.runs.len() {
            self.runs.push(None);
            self.had_limit.push(false);
        }
        self.runs[slot] = Some(run);
        self.had_limit[slot] = need.is_memory_reserved;

        self.gpus.hold(&devices);
        let hold = RunHold {
            need,
            devices,
            resident: None,
        };
        self.holds.insert(run.run, hold);
        slot as SlotIndex
    }

    /// Gives a slot and its resources to the next run, and returns the run that had them.
    pub(super) fn replace(&mut self, slot: SlotIndex, next: SlotRun) -> SlotRun {
        let ended = self.runs[slot as usize]
            .replace(next)
            .expect("the slot has a run");
        let hold = self.holds.remove(&ended.run).expect("each run has a hold");
        self.holds.insert(
            next.run,
            RunHold {
                resident: None,
                ..hold
            },
        );
        ended
    }

    pub(super) fn release(&mut self, slot: SlotIndex) -> SlotRun {
        let run = self.runs[slot as usize]
            .take()
            .expect("only an occupied slot is released");
        let hold = self.holds.remove(&run.run).expect("each run has a hold");
        self.gpus.release(&hold.devices);
        run
    }

    /// Panics if the runs hold more than the worker has, or if a device serves two accounts.
    pub(super) fn check_invariants(&self) {
        let mut capacity = self.unused.clone();
        for RunHold { need, devices, .. } in self.holds.values() {
            assert!(
                capacity.free.covers(&need.resources) && capacity.slots > 0,
                "{need:?} overcommits the worker"
            );
            assert_eq!(
                devices.len() as u64,
                need.resources.gpus_milli.div_ceil(1000)
            );
            for device in devices
                .iter()
                .map(|position| &capacity.devices[*position as usize])
            {
                assert!(
                    device.account.is_none_or(|account| account == need.account),
                    "a device serves two accounts"
                );
                assert!(
                    need.resources.gpus_milli.min(1000) <= device.free_milli,
                    "a device is overcommitted"
                );
            }
            capacity.take_on(need, devices);
        }
    }

    pub(super) fn at(&mut self, slot: SlotIndex) -> Option<&mut SlotRun> {
        self.runs.get_mut(slot as usize).and_then(Option::as_mut)
    }

    pub(super) fn find(&mut self, run: u64) -> Option<(SlotIndex, &mut SlotRun)> {
        let slot = self
            .runs
            .iter()
            .position(|place| place.as_ref().is_some_and(|held| held.run == run))?;
        self.runs[slot].as_mut().map(|run| (slot as SlotIndex, run))
    }

    /// Records a disturbance of the selected runs.
    pub(super) fn disturb(&mut self, by: Disturbance, is_selected: impl Fn(&SlotRun) -> bool) {
        for run in self
            .runs
            .iter_mut()
            .flatten()
            .filter(|run| is_selected(run))
        {
            run.disturbance = run.disturbance.max(Some(by));
        }
    }

    /// Raises the attempt number of the runs in `range` to at least `attempt`.
    pub(super) fn raise_attempt(
        &mut self,
        job: JobId,
        range: ChunkRange,
        attempt: u32,
        origin: Origin,
    ) {
        let runs = self.runs.iter_mut().flatten();
        for run in
            runs.filter(|run| run.job == job && range.contains(run.chunk) && run.attempt < attempt)
        {
            (run.attempt, run.origin) = (attempt, origin);
        }
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = (SlotIndex, &SlotRun)> {
        let slots = self.runs.iter().enumerate();
        slots.filter_map(|(slot, place)| place.as_ref().map(|run| (slot as SlotIndex, run)))
    }

    /// The runs of chunks in the range.
    pub(super) fn within(
        &self,
        job: JobId,
        range: ChunkRange,
    ) -> impl Iterator<Item = (SlotIndex, &SlotRun)> {
        self.runs()
            .filter(move |(_, run)| run.job == job && range.contains(run.chunk))
    }
}
