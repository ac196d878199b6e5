//! Runs the copier before the program of a run.
//!
//! Meanwhile the copier is the run's main process, so it is killed like a program. If it does not
//! succeed, the run is reported as not started.

use super::start::in_slot;
use super::{RunningProgram, SlotProcess};
use crate::copy_mode::{Copier, CopyFiles};
use crate::linux::clock::now;
use crate::protocol::outcome::RunEnd;
use crate::protocol::start::StartProgram;
use crate::protocol::{SlotReport, StartError};

impl SlotProcess {
    pub(super) fn start_copying(&mut self, start: StartProgram) {
        let run = start.run;
        match self.launch_copier(&start) {
            Ok(copier) => {
                let mut running = RunningProgram::new(run, copier.pid, now());
                running.copying = Some((copier, start));
                self.running = Some(running);
            }
            Err(error) => self.report(&SlotReport::Failed { run, error }),
        }
    }

    fn launch_copier(&mut self, start: &StartProgram) -> Result<Copier, StartError> {
        // The previous run's memory limit may be too small for the list of copied files.
        if let Some(memory) = &mut self.memory {
            memory.limit(None).map_err(in_slot)?;
        }

        let order = start.copy.as_ref().expect("the run has copies");
        let inputs = start.inputs.as_ref().expect("a run with copies has inputs");
        let files = CopyFiles::open(&mut self.sandbox, inputs).map_err(in_slot)?;
        Copier::start(order, start.user.as_ref(), files).map_err(in_slot)
    }

    /// Continues a run after its copier has exited.
    pub(super) fn finish_copying(&mut self) {
        let running = self.running.take().expect("the slot has a run");
        let (copier, start) = running.copying.expect("its inputs were being copied");

        if running.end == Some(RunEnd::Code(0)) && !copier.is_canceled {
            self.copied = Some(start.run);
            self.waiting.push_front(start);
        } else {
            let run = start.run;
            let error = copier.error();
            self.report(&SlotReport::Failed { run, error });
        }
    }
}
