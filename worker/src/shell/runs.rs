//! The life of a run in its slot: start, end, and cleanup.

use std::io;
use std::sync::atomic::Ordering;

use sandbox::outcome::SlotContents;
use sandbox::{ENGINE_AWAY, SlotEvent, SlotLink, SlotReport, StartError, remove_overlay};
use wire::resources::exact_size_text;
use wire::stream::SessionCommand;
use wire::{Duration, JobId, SignalTarget, WallTime};

use crate::ShellError;
use crate::core::{Disturbance, Event, HELD_DURATION_MIN, RunEnd, SlotIndex, StartTrouble, Usage};
use crate::host::launcher::Launcher;
use crate::mount::fetcher::InputError;
use crate::output::pack::Pack;
use crate::output::refused_write;
use crate::plan::job::stages_each_run;
use crate::plan::slot::SlotNeeds;
use crate::run::container;
use crate::run::current_run::CurrentRun;
use crate::run::record::RunRecord;
use crate::run::slots::CommandError;
use crate::shell::{Pending, Shell};
use crate::stage::chunk_run::ChunkRun;

/// Interval at which the CPU time and memory of running programs are read.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// The same for the machine. Without cgroups, that reads a file for each thread of each program.
const MACHINE_INTERVAL: Duration = Duration::from_secs(2);
/// The reason given for a run that was stopped before its start.
const NOT_STARTED: &str = "the program was not started";
/// The reason why the job of another account is refused.
const NOT_FOR_SALE: &str = "cannot run the program: this worker has no sandbox, user ids or cgroups \
                            for the jobs of other accounts. Its owner must start it as root";

impl Shell {
    /// Puts a run into its slot, and starts it once its files are staged.
    pub(super) fn start(
        &mut self,
        index: SlotIndex,
        mut run: ChunkRun,
        cpus: Vec<u32>,
        lease_end: Option<u64>,
    ) {
        run.name_hosts(&self.runs.host);

        let slot = self.runs.slots.open(index, &self.directory);
        // The worker may have been rented out before it was restarted with different settings.
        if run.job.is_foreign && !self.runs.isolates {
            slot.current = Some(CurrentRun::new(run));
            return self.abandon(index, NOT_FOR_SALE.to_owned());
        }
        if let Some(why) = self.inputs.stage_failures.get(&run.job.id).cloned() {
            slot.current = Some(CurrentRun::new(run));
            return self.abandon(index, format!("cannot fetch the inputs: {why}"));
        }
        if let Some(staged) = self.inputs.staged_jobs.get(&run.job.id) {
            run.staged = staged.clone();
            run.shared_inputs.extend(staged.shared_inputs.clone());
        }
        if let Some(why) = run.staged.unfit.clone() {
            slot.current = Some(CurrentRun::new(run));
            return self.abandon(index, format!("cannot run the program: {why}"));
        }
        if run.plan.has_chunk_inputs {
            run.inputs = JobId::now();
        }

        let row = run.staged.row(&run.job.spec.table, run.chunk_number());
        let lacks_row = row.is_none();
        if let Some(row) = row {
            run.set_row(row);
        }

        // Never start a run without its image: the command would run directly on this machine.
        let image = run.job.spec.inputs.image.map(|position| {
            self.inputs
                .images
                .at(run.job.inputs[position as usize])
                .expect("the image of a staged job is unpacked")
        });

        let has_secrets = job::secret::needed_secrets(&run.job.spec.command)
            .next()
            .is_some();
        run.proof = has_secrets.then(|| self.core.proof_for(index)).flatten();
        let is_staging = lacks_row || run.plan.has_chunk_inputs || stages_each_run(&run.job);
        let staged = is_staging.then(|| run.clone());
        let current = CurrentRun {
            image,
            cpus,
            lease_end,
            is_staging,
            ..CurrentRun::new(run)
        };
        self.runs.slots.at(index).current = Some(current);
        let Some(run) = staged else {
            return self.try_start(index);
        };

        if let Err(error) = self.inputs.stage_run(run) {
            self.runs.slots.current(index).is_staging = false;
            self.on_stage_failed(index, InputError::temporary(error));
        }
    }

    /// Handles the result of staging a run: its files are ready, or its inputs could not be
    /// fetched.
    pub(super) fn on_run_staged(
        &mut self,
        run: u64,
        inputs: JobId,
        result: Result<ChunkRun, InputError>,
    ) -> Result<(), ShellError> {
        let Some(slot) = self
            .runs
            .slots
            .slot_of(run)
            .filter(|slot| self.runs.slots.current(*slot).is_staging)
        else {
            self.discard(&self.directory.checkpoint(run));
            // The run has ended before its own inputs were published.
            if !self.jobs.contains_key(&inputs) {
                self.release_inputs(inputs);
                self.discard(&self.directory.job(inputs));
            }
            return Ok(());
        };

        self.runs.slots.current(slot).is_staging = false;
        match result {
            Ok(run) => {
                self.pending.extend(
                    run.keyed
                        .map(|keyed| Pending::Event(Event::Keyed { run: run.id, keyed })),
                );
                let is_reused = run.keyed.is_some_and(|keyed| keyed.mark.is_reused);
                self.runs.slots.current(slot).run = run;
                if is_reused {
                    self.end_unstarted(slot, RunEnd::Code(0), NOT_STARTED.to_owned());
                } else {
                    self.try_start(slot);
                }
            }
            Err(error) => {
                self.discard(&self.directory.checkpoint(run));
                self.on_stage_failed(slot, error);
            }
        }
        self.settle()
    }

    fn on_stage_failed(&mut self, slot: SlotIndex, error: InputError) {
        let run = self.runs.slots.current(slot).run.id;
        let by = error.kind;
        self.pending
            .push_back(Pending::Event(Event::Disturbed { run, by }));
        self.abandon(slot, format!("cannot fetch the inputs: {}", error.why));
    }

    /// Starts a session command beside the program of a slot.
    pub(super) fn join(
        &mut self,
        index: SlotIndex,
        session: u64,
        command: &SessionCommand,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let start = self.runs.prepare_session(index, session, command)?;
        Ok(self.runs.slots.join(index, session, start)?)
    }

    /// Starts the slot's current run, or reports why it cannot be started.
    pub(super) fn try_start(&mut self, index: SlotIndex) {
        let current = self.runs.slots.current(index);
        if let Some(mount) = self
            .inputs
            .mount
            .as_ref()
            .filter(|_| current.run.job.has_inputs() && !current.run.plan.writes_inputs)
        {
            current.mount = mount.current();
            if current.mount.is_none() {
                return self.start_failed(
                    index,
                    StartTrouble::NoMount,
                    "its inputs cannot be mounted".to_owned(),
                );
            }
        }

        current.not_started = None;
        let needs = SlotNeeds::of(&current.run, current.run.machine_layout(), current.mount);

        // Reserve the memory of a run with a limit by first lowering the limit of the shared slots.
        // This can fail, because they may have grown since they were measured.
        if let Err(error) = self.runs.slots.limit_shared(self.runs.host.memory)
            && !needs.is_shared
        {
            self.runs.measure_at = self.now;
            return self.start_failed(
                index,
                StartTrouble::MemoryInUse,
                format!("its memory is not free: {error}"),
            );
        }

        self.runs.slots.at(index).forget_other_inputs();
        match self.runs.slots.make_ready(index, needs, &mut self.sweeper) {
            Ok(true) => {}
            Ok(false) => {
                return self.start_failed(
                    index,
                    StartTrouble::SlotNotReady,
                    NOT_STARTED.to_owned(),
                );
            }
            Err(error) => return self.slot_failed(index, &error),
        }

        let job = self.runs.slots.current(index).run.job.clone();
        let user = match self.runs.user_of(&job) {
            Ok(user) => user,
            Err(why) => return self.abandon(index, format!("cannot run the program: {why}")),
        };
        self.runs.slots.current(index).run.user.clone_from(&user);
        let slot = self.runs.slots.at(index);
        let user = user.map(|user| (user.ids.user, user.ids.group));
        if let Err(error) = slot.give_to(user) {
            return self.slot_failed(index, &error);
        }
        if let Err(why) = slot.open_port(self.runs.bound_ip) {
            return self.abandon(index, why.to_string());
        }

        if !self.make_space_for_copy(index) {
            let why = "the program was not started: not enough disk space for a copy of its inputs";
            return self.start_failed(index, StartTrouble::SlotNotReady, why.to_owned());
        }
        self.send_start(index);
    }

    /// Builds the command for the run of a prepared slot, and sends it to the slot process.
    fn send_start(&mut self, index: SlotIndex) {
        let mut start = match self.runs.prepare_run(index) {
            Ok(start) => start,
            Err(why) => return self.abandon(index, format!("cannot run the program: {why}")),
        };

        start.pack_on_success = self.pack_on_success(index);

        let slot = self.runs.slots.at(index);
        slot.is_reset = false;
        slot.note_inputs(&start.files.inputs.backend);
        let current = slot.current.as_mut().expect("the slot has a run");
        current.contents = SlotContents::default();

        slot.note_start();

        let program = start.program.to_string_lossy().into_owned();
        let why = match self.runs.slots.start(index, start) {
            Ok(()) => return,
            Err(CommandError::TooLong) => {
                format!("cannot run {program}: its arguments and environment are too long")
            }
            Err(error) => format!("cannot run {program}: {error}"),
        };
        self.abandon(index, why);
    }

    fn slot_failed(&mut self, index: SlotIndex, error: &io::Error) {
        tracing::error!(slot = index, %error, "the slot is not usable");
        self.start_failed(
            index,
            StartTrouble::SlotNotReady,
            format!("the slot is not usable: {error}"),
        );
    }

    /// Reports that the slot's current run cannot be started now. The core decides whether to try
    /// again.
    fn start_failed(&mut self, index: SlotIndex, trouble: StartTrouble, why: String) {
        let current = self.runs.slots.current(index);
        current.not_started = Some(why);
        // Close the port: it may lead to a container that never started.
        current.port = None;
        let event = Event::StartFailed {
            run: current.run.id,
            trouble,
            at: self.clock.wall(),
        };
        self.pending.push_back(Pending::Event(event));
    }

    /// Reports that the slot's current run can never be started.
    fn abandon(&mut self, index: SlotIndex, why: String) {
        self.end_unstarted(index, RunEnd::NOT_STARTABLE, why);
    }

    fn end_unstarted(&mut self, index: SlotIndex, end: RunEnd, why: String) {
        let current = self.runs.slots.current(index);
        current.not_started = Some(why);
        let event = Event::Exited {
            run: current.run.id,
            end,
            usage: Usage::default(),
            at: self.clock.wall(),
        };
        self.pending.push_back(Pending::Event(event));
    }

    /// Ends the slot's run if it waits for its files.
    pub(super) fn cancel_staging(&mut self, slot: SlotIndex, signal: i32) {
        let current = self.runs.slots.at(slot).current.as_mut();
        if let Some(current) = current.filter(|current| current.is_staging) {
            current.is_staging = false;
            current.run.has_ended.store(true, Ordering::Relaxed);
            tracing::info!(slot, "the run was ended before its program started");
            self.end_unstarted(slot, RunEnd::Signal(signal as u8), NOT_STARTED.to_owned());
        }
    }

    /// Sends a signal that the job's owner has asked for. If the run is still being prepared, the
    /// signal is sent when its program starts.
    pub(super) fn signal(&mut self, index: SlotIndex, run: u64, number: u8, target: SignalTarget) {
        let slot = self.runs.slots.at(index);
        if let Some(current) = slot.current.as_mut().filter(|it| !it.has_started) {
            current.pending_signals.retain(|it| *it != (number, target));
            current.pending_signals.push((number, target));

            // These would end the program at its start, so its files are not needed.
            let is_fatal = [libc::SIGINT, libc::SIGTERM, libc::SIGKILL].contains(&number.into());
            if is_fatal && matches!(target, SignalTarget::Program | SignalTarget::All) {
                self.cancel_staging(index, number.into());
            }
            return;
        }

        let (number, target) = match slot.current.as_ref().and_then(|it| it.run.roster.as_ref()) {
            Some(roster) => gang::signal_for_member(roster, number, target),
            None => (number, target),
        };
        slot.signal(run, number, target);
    }

    pub(super) fn kill(&mut self, slot: SlotIndex, run: u64) {
        self.cancel_staging(slot, libc::SIGKILL);
        self.runs.slots.at(slot).kill(run);
    }

    pub(super) fn on_slot_event(
        &mut self,
        slot: SlotIndex,
        event: SlotEvent,
    ) -> Result<(), ShellError> {
        match event {
            SlotEvent::Reported(SlotReport::Ready) => Ok(()),
            SlotEvent::Reported(SlotReport::Started { run, pid }) => {
                tracing::debug!(run, pid, slot, "started");
                let current = self.runs.slots.at(slot).current.as_mut();
                if let Some(current) = current.filter(|current| current.run.id == run) {
                    current.has_started = true;
                    current.bytes_being_copied = 0;
                    current.run.secrets.clear();

                    let job = current.run.job.id;
                    let chunk = current.run.chunk;
                    // A container's runtime may still fail, and the start is then repeated.
                    let is_restored = current.run.is_resumed && current.image.is_none();
                    for (number, target) in std::mem::take(&mut current.pending_signals) {
                        self.signal(slot, run, number, target);
                    }
                    if is_restored {
                        self.discard(&self.directory.checkpoint(run));
                    }
                    self.runs.close_ports(job, chunk);
                    self.serve_waiting_streams(slot, run);
                }
                Ok(())
            }
            SlotEvent::Reported(SlotReport::Exited {
                run,
                end,
                usage,
                memory_peak_bytes,
                contents,
                ended_at,
                collected,
            }) => {
                self.runs.slots.current(slot).contents = contents;
                self.on_collected_by_slot(slot, collected);
                self.check_signals(slot, usage);

                let age_us = sandbox::boot_time_us().saturating_sub(ended_at);
                let at = WallTime(self.clock.wall().0.saturating_sub(age_us));
                self.on_program_exited(slot, run, end, usage, memory_peak_bytes, at)
            }
            SlotEvent::Reported(SlotReport::Opened {
                run,
                session,
                count,
            }) => {
                let link = self.runs.slots.at(slot).link.as_mut();
                let files = link.map(|link| link.take_files(count)).unwrap_or_default();
                self.on_streams_opened(slot, run, session, files)
            }
            SlotEvent::Reported(SlotReport::Left {
                run,
                session,
                exit_code,
            }) => {
                self.streams.on_session_ended(run, session, exit_code);
                Ok(())
            }
            SlotEvent::Reported(SlotReport::Failed { run, error }) => {
                self.on_start_failed(slot, run, error)
            }
            SlotEvent::Reported(SlotReport::Frozen {
                number,
                stdout_length,
                stderr_length,
            }) => {
                self.on_frozen(slot, number, stdout_length, stderr_length);
                Ok(())
            }
            SlotEvent::Reported(SlotReport::Packed {
                number,
                is_interrupted,
                pack,
                is_reset,
            }) => {
                self.runs.slots.at(slot).is_reset |= is_reset;
                match pack {
                    Some(pack) => self.finish_collecting(slot, Some(Ok(Pack::Bytes(pack)))),
                    None => self.on_packed(slot, number, is_interrupted),
                }
                self.settle()
            }
            SlotEvent::Reported(SlotReport::Interrupted { run }) => {
                tracing::warn!(
                    slot,
                    run,
                    "killed a run whose lease has ended: it has a tracer, so it cannot be frozen"
                );
                let by = Disturbance::Temporary;
                self.step(Event::Disturbed { run, by })
            }
            SlotEvent::Reported(SlotReport::Continued) => {
                if let Some(current) = &mut self.runs.slots.at(slot).current {
                    current.is_continued = true;
                }
                Ok(())
            }
            SlotEvent::Reported(SlotReport::Signaled) => self.step(Event::SlotSignaled { slot }),
            SlotEvent::Died { unfinished, .. } if unfinished.is_empty() => {
                self.on_idle_process_ended(slot)
            }
            SlotEvent::Died {
                unfinished: _,
                status,
                died_before_ready: true,
                is_out_of_memory: _,
            } => {
                tracing::error!(slot, %status, "a slot process died before it was ready");
                self.slot_failed(
                    slot,
                    &io::Error::other("the slot process died before it was ready"),
                );
                self.settle()
            }
            SlotEvent::Died {
                unfinished,
                status,
                died_before_ready: false,
                is_out_of_memory,
            } => {
                tracing::error!(slot, %status, "a slot process died: its run was killed");
                for run in unfinished {
                    self.on_run_lost(slot, run, is_out_of_memory)?;
                }
                Ok(())
            }
        }
    }

    /// Tells the core if no signal that stops this worker can have ended the slot's program. The
    /// slot process has reported its own signals before the end.
    fn check_signals(&mut self, index: SlotIndex, usage: Usage) {
        let is_known = self.runs.launcher == Launcher::SignalsSlotFirst;
        if !is_known || Duration::from_micros(usage.duration_us) < HELD_DURATION_MIN / 2 {
            return;
        }

        // Without a sandbox, a slot process cannot tell who has signaled it.
        let slot = self.runs.slots.at(index);
        let current = slot.current.as_ref().expect("the slot has a run");
        let is_first = slot
            .link
            .as_ref()
            .is_some_and(SlotLink::precedes_its_programs);
        if is_first && current.run.plan.has_sandbox() && !current.is_continued {
            let run = current.run.id;
            self.pending
                .push_back(Pending::Event(Event::Unsignaled { run }));
        }
    }

    /// Ends a run whose slot process has died.
    fn on_run_lost(
        &mut self,
        slot: SlotIndex,
        run: u64,
        is_out_of_memory: bool,
    ) -> Result<(), ShellError> {
        let state = self.runs.slots.at(slot);
        state.appended.clear();
        state.leftover_container = state
            .current
            .as_ref()
            .and_then(|current| current.engine().cloned());
        if let Err(why) = state.remove_leftover_container() {
            tracing::warn!(
                slot,
                why = why.to_string(),
                "cannot remove a container: trying again before the slot is used"
            );
        }

        let end = if is_out_of_memory {
            self.note_out_of_memory(slot, None);
            RunEnd::OutOfMemory
        } else {
            let current = self.runs.slots.current(slot);
            // Only a program without a sandbox can kill its slot process.
            if !current.run.plan.exposes_slot() || current.bytes_being_copied > 0 {
                self.pending.push_back(Pending::Event(Event::Disturbed {
                    run,
                    by: Disturbance::Temporary,
                }));
            }
            RunEnd::Signal(libc::SIGKILL as u8)
        };
        self.exited(run, end, Usage::default(), self.clock.wall())
    }

    /// Handles the end of a slot process that ran no program.
    fn on_idle_process_ended(&mut self, index: SlotIndex) -> Result<(), ShellError> {
        let slot = self.runs.slots.at(index);
        if slot.has_process() {
            // An earlier event has already started a new slot process.
            return Ok(());
        }

        if !std::mem::take(&mut slot.is_replaced) {
            tracing::error!(slot = index, "a slot process died");
        }
        if let Some(run) = slot
            .current
            .as_ref()
            .filter(|current| current.take.is_some())
            .map(|current| current.run.id)
        {
            self.on_packed(index, run, true);
            return self.settle();
        }
        self.step(Event::SlotProcessEnded { slot: index })
    }

    fn on_program_exited(
        &mut self,
        index: SlotIndex,
        run: u64,
        mut end: RunEnd,
        mut usage: Usage,
        memory_peak_bytes: Option<u64>,
        at: WallTime,
    ) -> Result<(), ShellError> {
        if self.runs.slots.current(index).image.is_some() {
            let path = &self.runs.slots.at(index).path;
            let used = container::usage(path);
            if let Some(used) = &used {
                usage = Usage {
                    cpu_us: used.cpu_us,
                    max_rss_kib: used.memory_bytes / 1024,
                    ..usage
                };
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
            self.runs.slots.current(index).note = Some(note.to_owned());
        }

        // A missing file does not explain why a run was stopped, as the members of a gang are.
        let is_stopped = [libc::SIGTERM, libc::SIGKILL]
            .iter()
            .any(|signal| end == RunEnd::Signal(*signal as u8));
        if end != RunEnd::Code(0) && !is_stopped {
            self.note_refused_write(index);
            self.runs.slots.current(index).note_hidden_paths();
        }
        self.runs.note_covered_path(index);

        if end != RunEnd::Code(0) {
            // The run may have failed because it filled the disk.
            self.check_disk()?;
            if let Some(usage) = self.disk.usage_when_full(run) {
                self.step(Event::FailedOnFullDisk { run, usage: &usage })?;
            }
        }
        self.exited(run, end, usage, at)
    }

    fn note_refused_write(&mut self, index: SlotIndex) {
        let slot = self.runs.slots.at(index);
        let current = slot.current.as_mut().expect("the slot has a run");
        let spec = &current.run.job.spec;
        let is_protected = job::writable_directories(spec).is_some() && spec.inputs.image.is_none();
        if is_protected && current.note.is_none() {
            let workspace = spec.project.workspace.as_ref();
            let in_place = workspace.map_or_default(|workspace| &workspace.in_place[..]);
            current.note =
                refused_write::hint(&slot.path, current.run.plan.has_sandbox(), in_place);
        }
    }

    /// Handles a program that the slot process could not start.
    fn on_start_failed(
        &mut self,
        slot: SlotIndex,
        run: u64,
        error: StartError,
    ) -> Result<(), ShellError> {
        let StartError {
            exit_code,
            errno,
            message,
        } = error;

        let state = self.runs.slots.at(slot);
        state.appended.clear();

        // The copy may be incomplete, and would no longer match its stamps.
        let is_resumed = state.current.as_ref().is_some_and(|it| it.run.is_resumed);
        let was_copying = state.has_copy() || is_resumed;
        state.forget_copy();
        let current = self.runs.slots.current(slot);
        current.bytes_being_copied = 0;
        current.has_started = false;

        let trouble = match errno {
            // The copier was killed, or another run has taken its disk space.
            libc::EINTR | libc::ENOSPC | libc::EDQUOT if was_copying => StartTrouble::NoResources,
            libc::EAGAIN | libc::ENOMEM | libc::EMFILE | libc::ENFILE | libc::EBUSY => {
                StartTrouble::NoResources
            }
            ENGINE_AWAY => StartTrouble::EngineAway,
            _ => {
                self.end_unstarted(slot, RunEnd::NotStarted { exit_code }, message);
                return self.settle();
            }
        };

        tracing::warn!(slot, run, message, "cannot start a program now");
        self.start_failed(slot, trouble, message);
        self.settle()
    }

    fn exited(
        &mut self,
        run: u64,
        end: RunEnd,
        usage: Usage,
        at: WallTime,
    ) -> Result<(), ShellError> {
        self.check_stdin(run);
        // A disturbance of the run may be pending.
        self.settle()?;
        self.step(Event::Exited {
            run,
            end,
            usage,
            at,
        })
    }

    /// Adds a note to standard error that the run was killed for lack of memory. `peak` is its peak
    /// memory in bytes, if known.
    fn note_out_of_memory(&mut self, slot: SlotIndex, peak: Option<u64>) {
        let current = self.runs.slots.current(slot);
        let note = match (current.run.memory, peak) {
            (None, _) => {
                "killed: the memory for chunks without a limit has run out. Reserve some with --mem"
                    .to_owned()
            }
            (Some(limit), None) => {
                format!("killed: out of memory (limit: {})", exact_size_text(limit))
            }
            (Some(limit), Some(peak)) => format!(
                "killed: out of memory: {} MiB used (limit: {})",
                peak.div_ceil(1024 * 1024),
                exact_size_text(limit)
            ),
        };
        tracing::info!(slot, run = current.run.id, note, "out of memory");
        current.note = Some(note);
    }

    /// Releases what a run has used, once its outputs are collected, and cleans its slot.
    pub(super) fn free_slot(&mut self, index: SlotIndex, current: CurrentRun, is_kept: bool) {
        let run = &current.run;
        let slot = self.runs.slots.at(index);
        if current.is_recorded
            && let Some(Err(error)) = slot.record.as_ref().map(RunRecord::clear)
        {
            tracing::warn!(%error, "cannot record the run of a slot");
            slot.record = None;
        }

        if slot.has_range() {
            let run = run.id;
            slot.advance(current);
            return self
                .pending
                .push_back(Pending::Event(Event::Collected { run, is_kept }));
        }

        if current.image.is_some() && !run.job.spec.command.secrets.is_empty() {
            container::remove_settings(&slot.path);
        }

        if let Some(overlay) = run.plan.machine_overlay(&slot.path) {
            remove_overlay(&overlay);
        }
        // An interrupted run may have left large files among the copies.
        if slot.has_copy() && (current.is_ending || !slot.has_process()) {
            slot.forget_copy();
        }

        if run.is_resumed {
            self.discard(&self.directory.checkpoint(run.id));
        }
        if run.inputs != run.job.id {
            self.release_inputs(run.inputs);
            self.discard(&self.directory.job(run.inputs));
        }
        if run.memory.is_some() {
            // This can fail only while another run waits for its memory, and that run tries again.
            let _ = self.runs.slots.limit_shared(self.runs.host.memory);
        }

        self.clean(index, run.id, is_kept);
    }

    /// Reports the resource usage of the running programs, if a measurement is due.
    pub(super) fn measure_runs(&mut self) -> Result<(), ShellError> {
        if self.now < self.runs.measure_at {
            return Ok(());
        }
        self.runs.measure_at = self.now + MEASURE_INTERVAL;
        let loads = self.runs.slots.measure(self.now);
        self.step(Event::Measured { loads: &loads })?;
        if self.now < self.measure_machine_at {
            return Ok(());
        }

        self.measure_machine_at = self.now + MACHINE_INTERVAL;
        let resident = self.runs.slots.measure_processes(&loads);
        let Some(machine) = self.machine_meter.measure() else {
            return Ok(());
        };
        self.step(Event::MachineMeasured {
            machine,
            resident: &resident,
        })
    }

    /// Cleans the slot and reports the result to the core.
    pub(super) fn clean(&mut self, slot: SlotIndex, run: u64, is_kept: bool) {
        let event = match self.runs.slots.at(slot).clean(&mut self.sweeper) {
            Ok(()) => Event::Collected { run, is_kept },
            Err(error) => {
                tracing::error!(slot, run, %error, "cannot clean the slot");
                Event::CleanFailed { run, is_kept }
            }
        };
        self.pending.push_back(Pending::Event(event));
    }
}
