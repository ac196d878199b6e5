//! Runs the copier before the program of a run: a child that copies the inputs (`copy_mode.rs`),
//! restores a checkpoint (`collect/restore.rs`), or both.
//!
//! Meanwhile the copier is the run's main process, so it is killed like a program. If it does not
//! succeed, the run is reported as not started.

use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;

use wire::Record;

use super::spawn::in_slot;
use super::{Copier, RunningProgram, SlotProcess};
use crate::collect::restore::Restore;
use crate::copy_mode::{CopyFiles, copy_inputs};
use crate::linux::clock::now;
use crate::linux::syscall::fork;
use crate::protocol::outcome::RunEnd;
use crate::protocol::start::{CopyOrder, StartProgram};
use crate::protocol::{SlotReport, StartError};
use crate::security::child;

impl SlotProcess {
    pub(super) fn start_copying(&mut self, start: StartProgram) {
        let run = start.run;
        match self.launch_copier(&start).map_err(in_slot) {
            Ok(copier) => {
                let mut running = RunningProgram::new(run, copier.pid, now());
                running.copying = Some((copier, start));
                self.running = Some(running);
            }
            Err(error) => self.report(&SlotReport::Failed { run, error }),
        }
    }

    /// Starts the copier as the run's user. It exits with 0 if the run's files are complete.
    fn launch_copier(&mut self, start: &StartProgram) -> io::Result<Copier> {
        // The previous run's memory limit may be too small for the list of copied files.
        if let Some(memory) = &mut self.memory {
            memory.limit(None)?;
        }

        let (failure, mut writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&failure, true)?;
        let mut needed = vec![writer.as_raw_fd()];

        let mut copy = None;
        if let Some((order, inputs)) = start.copy.as_ref().zip(start.inputs.as_ref()) {
            let files = CopyFiles::open(&mut self.sandbox, inputs)?;
            needed.extend(files.descriptors());
            copy = Some((order, files));
        }
        let restore = start.restore.as_ref();
        let restore = restore.map(|order| Restore::open(&mut self.sandbox, start, order));
        let restore = restore.transpose()?;
        needed.extend(restore.iter().flat_map(Restore::descriptors));

        let pid = fork(|| {
            child::confine(start.user.as_ref(), needed)?;

            let Err(error) = write_files(copy, restore) else {
                return Ok(());
            };
            writer.write_all(&error.to_record())?;
            Err(io::Error::other(error.message))
        })?;
        Ok(Copier {
            pid,
            is_canceled: false,
            failure,
        })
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

fn write_files(
    copy: Option<(&CopyOrder, CopyFiles)>,
    restore: Option<Restore<'_>>,
) -> Result<(), StartError> {
    if let Some((order, files)) = copy {
        copy_inputs(order, &files).map_err(|error| error.to_start_error())?;
    }
    if let Some(restore) = restore {
        restore.run().map_err(|error| StartError {
            message: error.to_string(),
            ..StartError::of_slot(&error.source)
        })?;
    }
    Ok(())
}
