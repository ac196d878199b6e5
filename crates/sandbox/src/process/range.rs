//! Runs a range of short chunks without waiting for the worker.
//!
//! The slot continues only after a run that has succeeded, and whose outputs it has collected and
//! deleted by itself. After any other run the range ends, and the worker decides what to keep.

use std::collections::VecDeque;

use super::SlotProcess;
use crate::protocol::pack::{Collected, PackOrder};
use crate::protocol::start::{NextRun, StartProgram};

#[derive(Default)]
pub(super) struct Range {
    /// The appended runs. The worker may have taken some of them back.
    pub(super) runs: VecDeque<NextRun>,
    /// The command of the last run, while the slot is ready to continue after it.
    pub(super) previous: Option<StartProgram>,
    /// A ticket that has arrived before its run.
    ticket: Option<u64>,
    /// The last run that was taken from `runs`.
    pub(super) last_taken: Option<u64>,
}

impl Range {
    pub(super) fn awaits_ticket(&self) -> bool {
        self.previous.is_some() && self.ticket.is_none()
    }
}

impl SlotProcess {
    /// Makes the next run of the range a waiting run. Returns false if there is none, or if the
    /// slot may not continue.
    pub(super) fn take_next_run(&mut self) -> bool {
        let range = &mut self.range;
        if let Some(previous) = range.previous.as_ref().filter(|_| range.ticket.is_none()) {
            let mut tickets = std::iter::from_fn(|| self.tickets.take());
            range.ticket = tickets.find(|run| previous.run < *run);
        }
        let Some(run) = range.ticket else {
            return false;
        };

        while range
            .runs
            .pop_front_if(|next| next.start.run < run)
            .is_some()
        {}
        let Some(next) = range.runs.pop_front() else {
            return false;
        };

        let previous = range
            .previous
            .take()
            .expect("a ticket is taken after a run");
        range.last_taken = range.ticket.take();
        self.waiting.push_back(next.following(previous));
        true
    }

    /// Collects the outputs of a run that has succeeded, and deletes its files. Returns `None` if
    /// they are too large or need a packer process. Nothing has changed then.
    pub(super) fn collect(&mut self, order: &mut PackOrder) -> Option<Collected> {
        let contents = self.additions.as_ref()?.contents();
        let [stdout, stderr] = self.streams.read_short()?;

        let mut pack = None;
        if order.scope.needs_pack(contents, &order.outputs) {
            // The order also serves the next run.
            let size_max = order.size_max;
            order.size_max = size_max.saturating_sub((stdout.len() + stderr.len()) as u64);
            pack = self.pack_in_memory(order);
            order.size_max = size_max;
            pack.as_ref()?;
        }

        self.streams.discard().ok()?;
        Some(Collected {
            stdout,
            stderr,
            pack,
            is_reset: self.reset(order),
        })
    }
}
