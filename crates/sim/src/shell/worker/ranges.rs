//! Simulated slots that start appended chunks by themselves, and report their runs late.

use std::collections::VecDeque;

use wire::{Instant, JobId};
use worker::core::{AppendedRun, Event, RANGE_READ_INTERVAL, SlotIndex};

use super::{Delayed, SimProgram, SimStart, WorkerShell};
use crate::context::TurnContext;

/// How many successful runs in a thousand leave too much for their slots to collect, in a random
/// run.
const LARGE_OUTPUTS_PER_MILLE: u64 = 20;

#[derive(Debug)]
pub(super) struct SimSlot {
    job: JobId,
    /// The run that the slot has started last.
    last_run: u64,
    /// True if that run has ended, and the slot may start the next one.
    is_reset: bool,
    appended: VecDeque<AppendedRun>,
    /// What the core does not know yet.
    reports: VecDeque<Event<'static>>,
}

impl SimSlot {
    pub(super) fn new(job: JobId, run: u64) -> Self {
        Self {
            job,
            last_run: run,
            is_reset: false,
            appended: VecDeque::new(),
            reports: VecDeque::new(),
        }
    }
}

impl WorkerShell {
    pub(super) fn append(
        &mut self,
        slot: SlotIndex,
        runs: Vec<AppendedRun>,
        context: &mut TurnContext<'_>,
    ) {
        self.slot(slot).appended.extend(runs);
        self.start_appended(slot, context);
    }

    pub(super) fn recall(&mut self, slot: SlotIndex, context: &mut TurnContext<'_>) {
        if let Some(first) = std::mem::take(&mut self.slot(slot).appended).front() {
            let first = first.run;
            self.step(Event::Recalled { slot, first }, context);
        }
        self.delay(10, 200, Delayed::Reports { slot }, context);
    }

    /// True if the slot of a program that has succeeded collects its outputs by itself.
    pub(super) fn resets_slot(&self, program: &SimProgram, context: &mut TurnContext<'_>) -> bool {
        let is_member = context.journal.runs[program.number.0].member.is_some();
        let has_checkpoints = self.jobs[&program.job].spec.outputs.checkpoint_ms.is_some();
        let is_large = self.identity.is_random && context.random.happens(LARGE_OUTPUTS_PER_MILLE);

        !is_member && !has_checkpoints && !is_large && program.behaviour.uploads_max == 0
    }

    /// Reports the end of a run, and starts the next one of its range if the slot is reset.
    pub(super) fn report_end(
        &mut self,
        run: u64,
        end: Event<'static>,
        is_reset: bool,
        context: &mut TurnContext<'_>,
    ) {
        let mut slots = self.slots.iter_mut();
        let (&index, slot) = slots
            .find(|(_, slot)| slot.last_run == run)
            .expect("a run has a slot");
        slot.is_reset = is_reset;
        if !is_reset {
            slot.appended.clear();
            slot.reports.push_back(end);
            return self.deliver_reports(index, context);
        }

        slot.reports.extend([Event::SlotReset { run }, end]);
        let delay_max_us = if self.start_appended(index, context) {
            RANGE_READ_INTERVAL.as_micros() as u64
        } else {
            500
        };
        self.delay(20, delay_max_us, Delayed::Reports { slot: index }, context);
    }

    pub(super) fn deliver_reports(&mut self, slot: SlotIndex, context: &mut TurnContext<'_>) {
        while let Some(event) = self.slot(slot).reports.pop_front() {
            if let Event::SlotReset { run } = event {
                self.reset_run = Some(run);
            }
            self.step(event, context);
        }
    }

    /// Returns false if the slot may not continue, or has nothing to run.
    fn start_appended(&mut self, index: SlotIndex, context: &mut TurnContext<'_>) -> bool {
        let slot = self.slot(index);
        let is_reset = slot.is_reset;
        let Some(next) = slot.appended.pop_front_if(|_| is_reset) else {
            return false;
        };

        let start = SimStart {
            job: slot.job,
            chunk: next.chunk,
            attempt: next.attempt,
            lease_end: next.lease_end.map(Instant),
            member: None,
        };
        slot.is_reset = false;
        let previous = std::mem::replace(&mut slot.last_run, next.run);

        let resources = self
            .uses
            .remove(&previous)
            .expect("the run is not collected yet");
        self.uses.insert(next.run, resources);
        context.journal.appended_count += 1;
        self.try_start(next.run, start, context);
        true
    }

    fn slot(&mut self, index: SlotIndex) -> &mut SimSlot {
        self.slots.get_mut(&index).expect("the slot has had a run")
    }
}
