//! The life of a run in its slot: start, end, and cleanup.

use std::io;
use std::path::PathBuf;

use wire::{Duration, Instant, SandboxLevel};

use super::container;
use super::current_run::CurrentRun;
use super::left::RunRecord;
use super::program::{ChunkRun, SlotPlace, working_directory};
use super::slots::SlotNeeds;
use super::stage::StageOrder;
use super::user::UnixUser;
use super::{Pending, Shell, ShellError};
use crate::core::{Disturbance, Event, RunEnd, SlotIndex, Usage};
use crate::slot::{ENGINE_AWAY, SLOT, SlotEvent, SlotReport, StartError};
use crate::supply::InputError;

/// Number of retries if the machine lacks resources to start a program. The pauses double, and total 3 s.
const TRIES_MAX: u32 = 5;
const TRY_PAUSE: Duration = Duration::from_millis(100);
/// Number of retries while the Docker Engine is unavailable, for example during an upgrade. They span over a minute.
const ENGINE_TRIES_MAX: u32 = 25;
/// Number of retries while the mount is missing. They span 30 s; the mount normally returns within a second.
const MOUNT_TRIES_MAX: u32 = 300;
/// Pause before a slot is prepared or cleaned again: disk space must be freed first.
const READY_PAUSE: Duration = Duration::from_secs(1);

/// An operation to retry on a slot.
pub(super) enum Retry {
    Start,
    /// Start the run once its files are staged.
    Staging,
    /// Clean the directories of a run. The slot stays occupied until this succeeds.
    Clean {
        run: u64,
        is_kept: bool,
    },
}

impl Shell {
    pub(super) fn start(&mut self, index: SlotIndex, run: ChunkRun) {
        let slot = self.slots.open(index, &self.directory);
        if let Some(why) = self.stage_failures.get(&run.job.id).cloned() {
            slot.current = Some(CurrentRun::new(run, self.level));
            return self.give_up(index, format!("cannot fetch the inputs: {why}"));
        }
        // Never start a run without its image: the command would run directly on this machine.
        let image = run.job.spec.inputs.image.map(|position| {
            self.images.at(run.job.inputs[position as usize]).expect("the image of a staged job is unpacked")
        });
        let level = if run.job.spec.host.no_sandbox || image.is_some() { SandboxLevel::None } else { self.level };
        let has_sandbox = level != SandboxLevel::None || image.is_some();
        let zg = if has_sandbox { PathBuf::from(SLOT) } else { slot.path.join("zg") };
        // A wrong path is reported when the program starts.
        let directory = working_directory(&run, &zg, image.as_deref()).unwrap_or_else(|_| zg.join("work"));
        let foreign_directory = (directory != zg.join("work")).then_some(directory);
        let cpus = self.slots.cpus.take(run.job.spec.limits.cpus_milli);
        let needs_files = run.job.has_inputs_for_each() || run.job.additions.service.is_some();
        let may_have_previous = run.attempt > 1 && self.has_masters;
        let order = (needs_files || may_have_previous).then(|| StageOrder::Run(run.clone()));
        let current = CurrentRun { image, foreign_directory, cpus, ..CurrentRun::new(run, level) };
        self.slots.at(index).current = Some(current);
        let Some(order) = order else { return self.try_start(index) };
        self.retries.insert(index, (self.now + Duration::MAX, Retry::Staging));
        self.run_stager.push(order);
    }

    /// Handles the result of staging a run: its files are ready, or its inputs could not be fetched.
    pub(super) fn on_run_staged(&mut self, run: u64, result: Result<bool, InputError>) -> Result<(), ShellError> {
        let waits = |slot: &SlotIndex| matches!(self.retries.get(slot), Some((_, Retry::Staging)));
        let Some(slot) = self.slots.slot_of(run).filter(waits) else {
            self.discard(&self.directory.previous(run));
            return Ok(());
        };
        self.retries.remove(&slot);
        match result {
            Ok(has_previous) => {
                self.slots.current(slot).run.has_previous = has_previous;
                self.try_start(slot);
            }
            Err(InputError { why, kind }) => {
                self.discard(&self.directory.previous(run));
                self.pending.push_back(Pending::Disturbed { run, by: kind });
                self.give_up(slot, format!("cannot fetch the inputs: {why}"));
            }
        }
        self.settle()
    }

    /// Starts the slot's current run, schedules a retry, or reports that it cannot be started.
    fn try_start(&mut self, index: SlotIndex) {
        let current = self.slots.current(index);
        let level = current.level;
        if let Some(mount) = self.mount.as_ref().filter(|_| current.run.job.has_inputs()) {
            current.mount = mount.current();
            if current.mount.is_none() && current.mount_tries < MOUNT_TRIES_MAX {
                current.mount_tries += 1;
                self.retries.insert(index, (self.now + TRY_PAUSE, Retry::Start));
                return;
            }
            if current.mount.is_none() {
                self.pending.push_back(Pending::Disturbed { run: current.run.id, by: Disturbance::Temporary });
                return self.give_up(index, "its inputs cannot be mounted".to_owned());
            }
        }
        current.not_started = None;
        let needs = SlotNeeds {
            level,
            mount: current.mount,
            account: Some(current.run.job.user_id.unwrap_or_else(|| rustix::process::geteuid().as_raw())),
        };
        match self.slots.make_ready(index, needs, &mut self.sweeper) {
            Ok(true) => {}
            Ok(false) => {
                self.retries.insert(index, (self.now + READY_PAUSE, Retry::Start));
                return;
            }
            Err(error) => return self.start_later(index, &error),
        }
        let job = self.slots.current(index).run.job.clone();
        // The user database may be slow, so it is read once for each job.
        let user = match self.users.get(&job.id).map_or_else(|| UnixUser::of_job(&job, level), |user| Ok(user.clone()))
        {
            Ok(user) => self.users.entry(job.id).or_insert(user).clone(),
            Err(why) => return self.give_up(index, format!("cannot run the program: {why}")),
        };
        let slot = self.slots.at(index);
        slot.current.as_mut().expect("the slot has a run").run.user.clone_from(&user);
        let user = user.map(|user| (user.ids.user, user.ids.group));
        if let Err(error) = slot.give_to(user) {
            return self.start_later(index, &error);
        }
        if let Err(why) = slot.open_port(self.host) {
            return self.give_up(index, why);
        }
        let current = slot.current.as_ref().expect("the slot has a run");
        let place = SlotPlace {
            path: &slot.path,
            has_sandbox: level != SandboxLevel::None,
            changes: slot.changes,
            cpus: &current.cpus,
            output_size_max: self.output_limits.size_max,
        };
        let why = match self.environment.start(&current.run, &self.directory, &place, current.image.as_deref()) {
            Ok(start) => {
                let program = start.program.to_string_lossy().into_owned();
                self.slots.current(index).ids.clone_from(&start.user);
                match self.slots.start(index, start) {
                    Ok(true) => return,
                    Ok(false) => format!("cannot run {program}: its arguments and environment are too long"),
                    Err(error) => format!("cannot run {program}: {error}"),
                }
            }
            Err(why) => format!("cannot run the program: {why}"),
        };
        self.give_up(index, why);
    }

    fn start_later(&mut self, index: SlotIndex, error: &io::Error) {
        tracing::error!(slot = index, %error, "the slot is not usable: trying again soon");
        self.slots.current(index).not_started = Some(format!("the slot is not usable: {error}"));
        self.retries.insert(index, (self.now + READY_PAUSE, Retry::Start));
    }

    /// Reports that the slot's current run cannot be started.
    fn give_up(&mut self, index: SlotIndex, why: String) {
        let current = self.slots.current(index);
        current.not_started = Some(why);
        let end = RunEnd::NotStarted { exit_code: 126 };
        self.pending.push_back(Pending::Exited { run: current.run.id, end, usage: Usage::default() });
    }

    /// Ends a run that is waiting for a retry of its start.
    pub(super) fn cancel_start(&mut self, slot: SlotIndex, run: u64, signal: i32) {
        if let Some((_, Retry::Start | Retry::Staging)) = self.retries.get(&slot) {
            self.retries.remove(&slot);
            self.slots.current(slot).not_started.get_or_insert_with(|| "the program was not started".to_owned());
            tracing::info!(slot, run, "the run was ended before its program started");
            self.pending.push_back(Pending::Exited { run, end: RunEnd::Signal(signal as u8), usage: Usage::default() });
        }
    }

    /// Retries all operations that are due.
    pub(super) fn retry_due(&mut self) -> Result<(), ShellError> {
        let is_due = |(slot, (due, _)): (&SlotIndex, &(Instant, Retry))| (*due <= self.now).then_some(*slot);
        let slots: Vec<SlotIndex> = self.retries.iter().filter_map(is_due).collect();
        for slot in slots {
            match self.retries.remove(&slot) {
                Some((_, Retry::Start)) => self.try_start(slot),
                Some((_, Retry::Clean { run, is_kept })) => self.clean(slot, run, is_kept),
                Some((_, Retry::Staging)) | None => {}
            }
            self.settle()?;
        }
        Ok(())
    }

    pub(super) fn on_slot_event(&mut self, slot: SlotIndex, event: SlotEvent) -> Result<(), ShellError> {
        match event {
            SlotEvent::Reported(SlotReport::Ready) => Ok(()),
            SlotEvent::Reported(SlotReport::Started { run, pid }) => {
                tracing::debug!(run, pid, slot, "started");
                let current = self.slots.at(slot).current.as_mut();
                current
                    .filter(|current| current.run.id == run)
                    .into_iter()
                    .for_each(|current| current.has_started = true);
                Ok(())
            }
            SlotEvent::Reported(SlotReport::Exited { run, end, usage, memory_peak_bytes }) => {
                self.on_program_exited(slot, run, end, usage, memory_peak_bytes)
            }
            SlotEvent::Reported(SlotReport::Joined { session, exit_code, .. }) => {
                self.sessions.on_joined(session, exit_code);
                Ok(())
            }
            SlotEvent::Reported(SlotReport::Failed { run, error }) => self.on_start_failed(slot, run, error),
            SlotEvent::Reported(SlotReport::Packed { number, is_interrupted }) => {
                self.on_packed(slot, number, is_interrupted);
                self.settle()
            }
            SlotEvent::Reported(SlotReport::Signaled) => self.step(Event::SlotSignaled { slot }),
            SlotEvent::Died { unfinished, .. } if unfinished.is_empty() => self.on_idle_process_ended(slot),
            SlotEvent::Died { unfinished: _, status, died_before_ready: true, is_out_of_memory: _ } => {
                tracing::error!(slot, %status, "a slot process died before it was ready");
                self.start_later(slot, &io::Error::other("the slot process died before it was ready"));
                Ok(())
            }
            SlotEvent::Died { unfinished, status, died_before_ready: false, is_out_of_memory } => {
                tracing::error!(slot, %status, "a slot process died: its run was killed");
                for run in unfinished {
                    let state = self.slots.at(slot);
                    state.leftover_container = state.current.as_ref().and_then(|current| current.image.clone());
                    if let Err(why) = state.remove_leftover_container() {
                        tracing::warn!(slot, why, "cannot remove a container: trying again before the slot is used");
                    }
                    let end = if is_out_of_memory {
                        self.note_out_of_memory(slot, 0);
                        RunEnd::OutOfMemory
                    } else {
                        let current = self.slots.current(slot);
                        // Only a program without a sandbox can kill its slot process.
                        if current.level != SandboxLevel::None || current.image.is_some() {
                            self.pending.push_back(Pending::Disturbed { run, by: Disturbance::Temporary });
                        }
                        RunEnd::Signal(libc::SIGKILL as u8)
                    };
                    self.exited(run, end, Usage::default())?;
                }
                Ok(())
            }
        }
    }

    /// Handles the end of a slot process that ran no program.
    fn on_idle_process_ended(&mut self, index: SlotIndex) -> Result<(), ShellError> {
        let slot = self.slots.at(index);
        if slot.has_process() {
            // An earlier event has started its successor already.
            return Ok(());
        }
        if !std::mem::take(&mut slot.is_replaced) {
            tracing::error!(slot = index, "a slot process died");
        }
        if let Some(run) = slot.current.as_ref().filter(|current| current.take.is_some()).map(|current| current.run.id)
        {
            self.on_packed(index, run, true);
        } else if let Some((_, Retry::Start)) = self.retries.get(&index) {
            self.retries.remove(&index);
            self.try_start(index);
        }
        self.settle()
    }

    fn on_program_exited(
        &mut self,
        index: SlotIndex,
        run: u64,
        mut end: RunEnd,
        mut usage: Usage,
        memory_peak_bytes: u64,
    ) -> Result<(), ShellError> {
        if self.slots.current(index).image.is_some() {
            let path = &self.slots.at(index).path;
            let used = container::usage(path);
            if let Some(used) = &used {
                usage = Usage { cpu_us: used.cpu_us, max_rss_kib: used.memory_bytes / 1024, ..usage };
            }
            if let RunEnd::Code(code) = end {
                match container::program_end(path, code, used.as_ref()) {
                    Ok(program_end) => end = program_end,
                    Err(error) => return self.on_start_failed(index, run, error),
                }
            }
        }
        if end == RunEnd::OutOfMemory {
            self.note_out_of_memory(index, memory_peak_bytes);
        }
        if end == RunEnd::OutputTooLarge {
            let note = "killed: standard output and error are too large, or the disk is full. The rest is lost";
            self.slots.current(index).note = Some(note.to_owned());
        }
        if end != RunEnd::Code(0) {
            // The run may have failed because it filled the disk.
            self.check_disk()?;
            let is_full_by_others = |shell: &mut Self| {
                shell.slots.at(index).held_bytes() < shell.disk.held_bytes_min()
                    || shell.directory.held_by_outbox() >= shell.disk.free_bytes_min
            };
            if self.disk.is_full() && is_full_by_others(self) {
                self.pending.push_back(Pending::Disturbed { run, by: Disturbance::Temporary });
            }
        }
        self.exited(run, end, usage)
    }

    /// Handles a program that could not be started: retries if the machine lacked resources, otherwise reports the
    /// failure.
    fn on_start_failed(&mut self, slot: SlotIndex, run: u64, error: StartError) -> Result<(), ShellError> {
        let StartError { exit_code, errno, message } = error;
        let current = self.slots.current(slot);
        let tries_max = match errno {
            libc::EAGAIN | libc::ENOMEM | libc::EMFILE | libc::ENFILE | libc::EBUSY => TRIES_MAX,
            ENGINE_AWAY => ENGINE_TRIES_MAX,
            _ => 0,
        };
        if current.tries < tries_max {
            tracing::warn!(slot, run, message, "cannot start a program: trying again soon");
            let pause = TRY_PAUSE * (1 << current.tries.min(TRIES_MAX));
            current.tries += 1;
            current.not_started = Some(message);
            // Close the port: it may lead to a container that never started.
            current.port = None;
            self.retries.insert(slot, (self.now + pause, Retry::Start));
            return Ok(());
        }
        current.not_started = Some(message);
        if errno == ENGINE_AWAY {
            self.pending.push_back(Pending::Disturbed { run, by: Disturbance::Temporary });
        }
        self.exited(run, RunEnd::NotStarted { exit_code }, Usage::default())
    }

    /// Adds a note to standard error that the run was killed for lack of memory. `peak` is its peak memory in bytes, or
    /// 0 if unknown.
    fn note_out_of_memory(&mut self, slot: SlotIndex, peak: u64) {
        let current = self.slots.current(slot);
        let note = match (current.run.memory, peak) {
            (0, _) => "killed: the machine has no memory left (the job has no memory limit)".to_owned(),
            (limit, 0) => format!("killed: out of memory (limit: {limit} bytes)"),
            (limit, peak) => format!("killed: out of memory: {peak} bytes used (limit: {limit} bytes)"),
        };
        tracing::info!(slot, run = current.run.id, note, "out of memory");
        current.note = Some(note);
    }

    /// Releases what a run has used, once its outputs are collected, and cleans its slot.
    pub(super) fn free_slot(&mut self, index: SlotIndex, current: &CurrentRun, is_kept: bool) {
        let run = &current.run;
        self.slots.cpus.give_back(&current.cpus, run.job.spec.limits.cpus_milli);
        let slot = self.slots.at(index);
        if current.is_recorded
            && let Some(Err(error)) = slot.record.as_ref().map(RunRecord::clear)
        {
            tracing::warn!(%error, "cannot record the run of a slot");
            slot.record = None;
        }
        if run.has_previous {
            self.discard(&self.directory.previous(run.id));
        }
        if run.inputs != run.job.id {
            self.release(run.inputs);
            self.discard(&self.directory.job(run.inputs));
        }
        self.clean(index, run.id, is_kept);
    }

    /// Cleans the slot and reports it to the core, or schedules a retry. The slot stays occupied until then.
    fn clean(&mut self, slot: SlotIndex, run: u64, is_kept: bool) {
        match self.slots.at(slot).clean(&mut self.sweeper) {
            Ok(()) => self.pending.push_back(Pending::Collected { run, is_kept }),
            Err(error) => {
                tracing::error!(slot, run, %error, "cannot clean the slot: trying again soon");
                self.retries.insert(slot, (self.now + READY_PAUSE, Retry::Clean { run, is_kept }));
            }
        }
    }
}
