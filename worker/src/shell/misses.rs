//! Reports to the core the runs that may have missed an input or read wrong data.
//!
//! The mount knows only the slot of a reader. A slot with a range may have moved on, so a miss waits
//! in its slot until the run that it belongs to is reported.

use sandbox::{SlotEvent, SlotReport};
use wire::JobId;
use wire::stream::ClientStdin;

use super::Shell;
use crate::ShellError;
use crate::core::{Disturbance, Event, SlotIndex};
use crate::mount::{Miss, Missed};

impl Shell {
    /// Takes the misses from the mount. Must be called after the slots' `events` were received.
    /// Returns the number of the current mount, if a run with inputs has ended.
    pub(super) fn take_misses(
        &mut self,
        events: &[(SlotIndex, SlotEvent)],
    ) -> Result<Option<u64>, ShellError> {
        let Some(mount) = self.inputs.mount.clone() else {
            return Ok(None);
        };

        let mut ended = events.iter().filter(|(_, event)| event.is_end());
        let has_inputs = ended.any(|(slot, _)| {
            let current = self.runs.slots.at(*slot).current.as_ref();
            current.is_some_and(|current| current.mount.is_some())
        });
        if has_inputs {
            mount.check_open_files();
        }

        for miss in mount.take_missed() {
            match miss.who {
                Missed::Process(process) => {
                    if let Some(slot) = self.runs.slots.with_process(process) {
                        slot.misses.push(miss);
                    }
                }
                Missed::Job(job) => self.on_job_missed(job, &miss)?,
            }
        }
        Ok(has_inputs.then(|| mount.current()).flatten())
    }

    /// Disturbs all runs that use the inputs with this id.
    fn on_job_missed(&mut self, job: JobId, miss: &Miss) -> Result<(), ShellError> {
        for slot in self.runs.slots.iter_mut().filter(|slot| slot.has_range()) {
            if slot.appended[0].run.job.id == job {
                slot.misses.push(miss.clone());
            }
        }
        for current in self.runs.slots.runs_of_workspace(job) {
            current.note = Some(note_of(miss));
        }

        let by = miss.error.kind;
        let event = match self.runs.slots.run_with_own_inputs(job) {
            Some(run) => Event::Disturbed { run, by },
            None => Event::JobDisturbed { job, by },
        };
        self.step(event)
    }

    /// Reports what has happened to the inputs of a run that this event ends. `mount` is the result
    /// of `take_misses`.
    pub(super) fn check_inputs(
        &mut self,
        index: SlotIndex,
        event: &SlotEvent,
        mount: Option<u64>,
    ) -> Result<(), ShellError> {
        let current = self.runs.slots.at(index).current.as_ref();
        let Some(current) = current.filter(|_| event.is_end()) else {
            return Ok(());
        };

        if current.mount.is_some() && current.mount != mount {
            // The run may have started without its inputs, or lost them.
            let run = current.run.id;
            let by = Disturbance::Temporary;
            self.step(Event::Disturbed { run, by })?;
        }

        let ended_at = match event {
            SlotEvent::Reported(SlotReport::Exited {
                ended_at,
                collected: Some(_),
                ..
            }) => *ended_at,
            SlotEvent::Reported(_) | SlotEvent::Died { .. } => u64::MAX,
        };
        self.report_misses(index, ended_at)
    }

    /// Reports the remaining misses of the slots without a range.
    pub(super) fn report_current_misses(&mut self) -> Result<(), ShellError> {
        for index in self.runs.slots.with_misses() {
            self.report_misses(index, u64::MAX)?;
        }
        Ok(())
    }

    /// Reports the misses of a slot's current run, which has ended at this time.
    fn report_misses(&mut self, index: SlotIndex, ended_at: u64) -> Result<(), ShellError> {
        let slot = self.runs.slots.at(index);
        // A wrong file is discovered after it was read, so that affects the earlier runs too.
        let affecting = slot
            .misses
            .iter()
            .filter(|miss| miss.at <= ended_at || matches!(miss.who, Missed::Job(_)));
        let worst = affecting.rev().max_by_key(|miss| miss.error.kind).cloned();
        slot.misses.retain(|miss| ended_at < miss.at);

        let Some((miss, current)) = worst.zip(slot.current.as_mut()) else {
            return Ok(());
        };
        current.note = Some(note_of(&miss));

        let run = current.run.id;
        let by = miss.error.kind;
        let has_workspace = current.run.job.spec.project.workspace.is_some();
        let has_calls = current.run.client_stdin() == ClientStdin::Socket;
        self.step(Event::Disturbed { run, by })?;

        // The program may swallow the error, and then answer calls, or wait for one file after another.
        if has_calls || has_workspace && by != Disturbance::Temporary {
            self.step(Event::Abandoned { run })?;
        }
        Ok(())
    }
}

fn note_of(miss: &Miss) -> String {
    format!("cannot read an input: {}", miss.error)
}
