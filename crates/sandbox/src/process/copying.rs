//! Runs the copier before the program of a run: a child that copies the inputs (`backend/copies.rs`),
//! restores a checkpoint (`collect/restore.rs`), or both.
//!
//! Meanwhile the copier is the run's main process, so it is killed like a program. If it does not
//! succeed, the run is reported as not started.

use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;

use wire::Record;

use super::spawn::in_slot;
use super::{Copier, RunningProgram, SlotProcess};
use crate::backend;
use crate::collect::restore::Restore;
use crate::linux::clock::now;
use crate::linux::syscall::fork;
use crate::protocol::outcome::RunEnd;
use crate::protocol::start::StartProgram;
use crate::protocol::{SlotReport, StartError};
use crate::security::child;

impl SlotProcess {
    /// Starts the copier of a run, or its program if it needs none.
    pub(super) fn prepare_and_start(&mut self, start: StartProgram) {
        let run = start.run;
        match self.launch_copier(&start).map_err(in_slot) {
            Ok(None) => self.start(start),
            Ok(Some(copier)) => {
                let mut running = RunningProgram::new(run, copier.pid, now());
                running.copying = Some((copier, start));
                self.running = Some(running);
            }
            Err(error) => self.report(&SlotReport::Failed { run, error }),
        }
    }

    /// Starts the copier as the run's user. It exits with 0 if the run's files are complete.
    fn launch_copier(&mut self, start: &StartProgram) -> io::Result<Option<Copier>> {
        let backend = backend::of(&start.files.inputs);
        let mut steps = Vec::from_iter(backend.preparation(&mut self.sandbox)?);
        if let Some(checkpoint) = &start.checkpoint {
            steps.push(Box::new(Restore::open(
                &mut self.sandbox,
                start,
                checkpoint,
            )?));
        }
        if steps.is_empty() {
            return Ok(None);
        }

        // The previous run's memory limit may be too small for the list of copied files.
        if let Some(memory) = &mut self.memory {
            memory.limit(None)?;
        }

        let (failure, mut writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&failure, true)?;
        let mut needed = vec![writer.as_raw_fd()];
        needed.extend(steps.iter().flat_map(|step| step.descriptors()));

        let pid = fork(|| {
            child::confine(start.user.as_ref(), needed)?;

            let Err(error) = steps.iter().try_for_each(|step| step.run()) else {
                return Ok(());
            };
            writer.write_all(&error.to_record())?;
            Err(io::Error::other(error.message))
        })?;
        Ok(Some(Copier {
            pid,
            is_canceled: false,
            failure,
        }))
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

impl Copier {
    /// Returns the reason why the copier failed. The error number is `EINTR` if the copier was
    /// killed.
    fn error(mut self) -> StartError {
        let mut bytes = Vec::new();
        let _ = self.failure.read_to_end(&mut bytes);

        match StartError::from_record(&bytes) {
            Ok(error) if !bytes.is_empty() => error,
            Ok(_) | Err(_) => {
                let message = "the program was not started: its inputs were being copied";
                StartError::new(libc::EINTR, message.to_owned())
            }
        }
    }
}
