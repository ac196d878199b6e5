//! Saves a checkpoint of a running program.
//!
//! Files that are copied while a program writes them may combine to a state that has never existed.
//! So every thread of the run is halted until the packer has ended, and the files are those that
//! `kill -9` would have left. If a thread cannot be halted, the save is skipped.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::time::Duration;

use libc::pid_t;
use wire::OutputStream;

use super::freezer::{Reason, Traced};
use super::{RunningPacker, SlotProcess};
use crate::linux::clock::now;
use crate::linux::process_tree as tree;
use crate::protocol::SlotReport;
use crate::protocol::pack::PackOrder;
use crate::protocol::start::Launcher;

/// Time that the threads get to halt, in each try. A thread may wait for another one that is halted
/// already, as a parent does after `vfork`. Only thawing the run resolves that.
const HALT_TIMES_MS: [u64; 8] = [20, 20, 50, 50, 100, 250, 500, 2_000];
/// Interval of checking whether all threads have halted, and the pause between two tries.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Why a save is skipped.
#[derive(Debug, thiserror::Error)]
enum SaveError {
    #[error("a Docker Engine runs the program, so it cannot be frozen")]
    InEngine,
    #[error("a process cannot be frozen, because it has a debugger or may not be traced")]
    Traced,
    #[error("a process cannot be frozen, because it is blocked in a system call")]
    Blocked,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl SlotProcess {
    /// Freezes the run and starts the packer.
    pub(super) fn save(&mut self, order: &PackOrder) {
        if let Err(error) = self.begin_save(order) {
            self.end_save(order.number, Some(error.to_string()));
        }
    }

    fn begin_save(&mut self, order: &PackOrder) -> Result<(), SaveError> {
        self.freeze_for_save()?;

        let report = SlotReport::Frozen {
            number: order.number,
            stdout_length: self.streams.flush(OutputStream::Output)?,
            stderr_length: self.streams.flush(OutputStream::Error)?,
        };
        self.report(&report);
        Ok(self.start_packer(order)?)
    }

    /// Handles the end of the packer of a save.
    pub(super) fn on_save_packed(&mut self, mut packer: RunningPacker, is_success: bool) {
        let failure = (!is_success).then(|| {
            let mut why = Vec::new();
            let _ = packer.failure.read_to_end(&mut why);
            String::from_utf8_lossy(&why).into_owned()
        });
        self.end_save(packer.order.number, failure);
    }

    /// Thaws the run, and reports the save. Of consecutive failures, only the first gets a note. A
    /// packer that was killed with its run has an empty `failure`.
    fn end_save(&mut self, number: u64, failure: Option<String>) {
        let running = self.running.as_mut();
        if let Some(running) = running.filter(|it| it.end.is_none() && it.grace.is_none()) {
            let why = failure.as_ref().filter(|why| !why.is_empty());
            if let Some(why) = why.filter(|_| !running.has_skipped_save) {
                let note = format!("zg: a periodic checkpoint was skipped: {why}\n");
                running.save_notes.note(&note);
            }
            running.has_skipped_save = why.is_some();
        }

        self.lease.freezer.thaw(Reason::Save);
        self.report(&SlotReport::Packed {
            number,
            is_interrupted: failure.is_some(),
            pack: None,
            is_reset: false,
        });
    }

    fn freeze_for_save(&mut self) -> Result<(), SaveError> {
        if let Some(Launcher::Engine { .. }) = self.running.as_ref().map(|run| &run.launcher) {
            return Err(SaveError::InEngine);
        }

        for milliseconds in HALT_TIMES_MS {
            // A thread halts only when its file operation is done, so the file server comes last.
            // From then on, the other members of a gang wait too.
            let time = Duration::from_millis(milliseconds);
            let helper = self
                .running
                .as_ref()
                .and_then(|it| it.live.as_ref()?.helper);
            if self.halt_within(time, helper)?
                && (helper.is_none() || self.halt_within(time, None)?)
            {
                return Ok(());
            }
            // A run whose lease has ended meanwhile stays frozen.
            self.enforce_lease();
            self.lease.freezer.thaw(Reason::Save);
            std::thread::sleep(CHECK_INTERVAL);
        }
        Err(SaveError::Blocked)
    }

    /// Returns true once all threads of the run have halted, except those of the process `spared`.
    fn halt_within(&mut self, time: Duration, spared: Option<pid_t>) -> Result<bool, SaveError> {
        let deadline = now() + time;
        let mut halted_before = None;
        loop {
            let mut others = self.strays.clone();
            others.extend(spared.map(|pid| (pid, tree::own_pid())));
            let frozen = self.lease.freezer.freeze(Reason::Save, &others);
            frozen.map_err(|Traced| SaveError::Traced)?;
            self.reap();

            let processes = self.processes_of_run().into_keys();
            let processes = processes.filter(|pid| Some(*pid) != spared);
            let threads: BTreeSet<_> = processes.flat_map(tree::threads_of).collect();
            let freezer = &self.lease.freezer;
            if threads.iter().all(|thread| freezer.has_halted(*thread)) {
                // A search misses the children of a process that exits during it.
                if halted_before.as_ref() == Some(&threads) {
                    return Ok(true);
                }
                halted_before = Some(threads);
            } else if deadline < now() {
                return Ok(false);
            } else {
                self.wait(false, Some(CHECK_INTERVAL))?;
            }
        }
    }
}
