//! Passes the core's ranges to the slots. See `core/range.rs`.

use super::{Pending, Shell, slots_failed};
use crate::ShellError;
use crate::core::{AppendedRun, Event, RANGE_READ_INTERVAL, SlotIndex};
use crate::output::collect::OUTBOX_MEMORY_MAX;

impl Shell {
    /// True if the reports of the slots with a range must be read in this turn.
    pub(super) fn are_ranges_due(&mut self) -> bool {
        let is_due = self.runs.read_ranges_at <= self.now;
        if is_due {
            self.runs.read_ranges_at = self.now + RANGE_READ_INTERVAL;
        }
        is_due
    }

    /// See `Action::Append`.
    pub(super) fn append(
        &mut self,
        slot: SlotIndex,
        runs: &[AppendedRun],
    ) -> Result<(), ShellError> {
        // The streams of a client read the slot's files, and would go on to the next run.
        let current = self.runs.slots.current(slot).run.id;
        let is_refused = self.streams.runs.contains_key(&current)
            || self.outputs.outbox_memory >= OUTBOX_MEMORY_MAX;

        let mut count = 0;
        if !is_refused {
            let planned = runs
                .iter()
                .map_while(|run| self.runs.prepare_next(slot, *run))
                .collect();
            count = self.runs.slots.at(slot).append(planned);
        }
        if let Some(refused) = runs.get(count) {
            let first = refused.run;
            self.pending
                .push_back(Pending::Event(Event::Recalled { slot, first }));
        }
        self.runs.slots.update_epoll(slot).map_err(slots_failed)
    }

    /// See `Action::Recall`.
    pub(super) fn recall(&mut self, slot: SlotIndex) {
        if let Some(first) = self.runs.slots.at(slot).recall() {
            self.pending
                .push_back(Pending::Event(Event::Recalled { slot, first }));
        }
        self.runs.read_ranges_at = self.now;

        let run = self.runs.slots.current(slot).run.id;
        self.serve_waiting_streams(slot, run);
    }
}
