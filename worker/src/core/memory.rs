//! The unreserved memory, which the chunks without a memory limit share.
//!
//! When this memory runs out, the kernel kills the largest process. That process need not belong to
//! the largest run, which is then killed too. A run is blamed only if it has used at least the
//! share of the worker's memory that corresponds to its CPUs.

use std::collections::BTreeMap;

use wire::record::RunLoad;

use super::Worker;
use super::event::{Action, Disturbance, Usage};
use super::slots::SlotRun;
use super::stop_reason::StopReason;

/// Many small processes can fill the memory between two measurements. After this many attempts, a
/// killed run is assumed to have used all memory that the other runs did not use. Otherwise it
/// could be retried forever.
const UNMEASURED_ATTEMPTS_MAX: u32 = 3;

impl Worker {
    pub(super) fn on_measured(&mut self, loads: &BTreeMap<u64, RunLoad>) {
        for (run, load) in loads {
            if let Some((_, held)) = self.slots.find(*run) {
                held.load = Some(*load);
            }
        }
    }

    /// Handles a run that the kernel has killed for lack of memory.
    pub(super) fn on_out_of_memory(&mut self, run: u64, usage: Usage, actions: &mut Vec<Action>) {
        if self.slots.need_of(run).is_memory_reserved {
            return;
        }

        let measured = |held: &SlotRun| held.load.map_or(0, |load| load.memory);
        let (_, killed) = self
            .slots
            .find(run)
            .expect("a run is in its slot until it has exited");
        let mut used = measured(killed).max(usage.max_rss_kib.saturating_mul(1024));
        let attempt = killed.attempt;
        if attempt > UNMEASURED_ATTEMPTS_MAX {
            let taken = |held: &SlotRun| match self.slots.need_of(held.run) {
                need if need.is_memory_reserved => need.resources.memory,
                _ => measured(held),
            };
            let others = self
                .slots
                .runs()
                .filter(|(_, held)| held.run != run)
                .map(|(_, held)| taken(held));
            used = used.max(others.fold(self.kind.total.memory, u64::saturating_sub));
        }

        if used < self.memory_part(run) {
            self.slots
                .disturb(Disturbance::Temporary, |held| held.run == run);
        }

        let shares = |held: &SlotRun| !self.slots.need_of(held.run).is_memory_reserved;
        let others = self
            .slots
            .runs()
            .filter(|(_, held)| held.run != run && held.result.is_none() && shares(held));
        let Some((slot, largest)) = others.max_by_key(|(_, held)| measured(held)) else {
            return;
        };
        let is_to_blame =
            measured(largest) > used && measured(largest) >= self.memory_part(largest.run);
        if is_to_blame && largest.stop == StopReason::No && largest.retry.is_none() {
            actions.push(Action::Kill {
                slot,
                run: largest.run,
            });
            self.slots.at(slot).expect("listed above").stop = StopReason::OutOfMemory;
            self.stop_timers(slot);
        }
    }

    /// The part of the worker's memory that corresponds to the CPUs of a run, in bytes.
    fn memory_part(&self, run: u64) -> u64 {
        let cpus_milli = self.slots.need_of(run).resources.cpus_milli;
        let total = &self.kind.total;
        (u128::from(total.memory) * u128::from(cpus_milli) / u128::from(total.cpus_milli.max(1)))
            as u64
    }
}
