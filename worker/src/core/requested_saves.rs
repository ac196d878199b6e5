//! Saves that a client requests, in order to list or fetch the files of a running chunk.
//!
//! The client repeats its request until a save has ended that began after its first request. Saves
//! are numbered in order, so the next number serves as the client's ticket, and the worker keeps
//! nothing for each client.

use wire::{ChunkSaved, Instant, Keep, PeerId, SaveChunk};

use super::event::{Action, SlotIndex};
use super::slots::RequestedSave;
use super::{Timer, Worker};

impl Worker {
    pub(super) fn on_save_chunk(
        &mut self,
        from: PeerId,
        request: &SaveChunk,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let mut answer = ChunkSaved {
            request: request.request,
            ..ChunkSaved::DEFAULT
        };
        let job = self.jobs.at(request.job_uuid);
        let keeps_files = job.is_some_and(|job| job.keep == Keep::All);
        let found = self.running_attempt(request.job_uuid, request.chunk, request.attempt);
        let Some((slot, _)) = found.filter(|_| keeps_files) else {
            return self.send(from, answer, b"", actions);
        };

        // A ticket of an earlier process of this worker may be too high.
        answer.ticket = match request.ticket {
            0 => self.last_run + 1,
            ticket => ticket.min(self.last_run + 1),
        };

        let run = self.slots.at(slot).expect("it was just found");
        match run.requested_save {
            Some(RequestedSave::Ended { save, is_stored }) if save >= answer.ticket => {
                answer.has_ended = true;
                answer.is_stored = is_stored;
            }
            Some(RequestedSave::Begun { .. }) => {}
            None | Some(RequestedSave::Wanted | RequestedSave::Ended { .. }) => {
                run.requested_save = Some(RequestedSave::Wanted);
                // The timer does not run during a save, which the next request then follows.
                if self.timers.is_set(Timer::Save(slot)) {
                    self.timers.set(Timer::Save(slot), now);
                }
            }
        }
        self.send(from, answer, b"", actions);
    }

    /// Returns true if a client waits for the files of the save that begins.
    pub(super) fn begin_requested_save(&mut self, slot: SlotIndex, save: u64) -> bool {
        let run = self.slots.at(slot).expect("only a run in a slot is saved");
        let is_wanted = run.requested_save == Some(RequestedSave::Wanted);
        if is_wanted {
            run.requested_save = Some(RequestedSave::Begun { save });
        }
        is_wanted
    }

    /// Records the outcome of a save if a client has requested it. Only the first call counts.
    pub(super) fn end_requested_save(&mut self, slot: SlotIndex, save: u64, is_stored: bool) {
        if let Some(run) = self.slots.at(slot)
            && run.requested_save == Some(RequestedSave::Begun { save })
        {
            run.requested_save = Some(RequestedSave::Ended { save, is_stored });
        }
    }
}
