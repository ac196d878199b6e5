//! The pool of slots: starts and replaces their processes, and collects their events.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use node::remove::remove_tree;
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use sandbox::{
    Group, Groups, PackOrder, SlotEvent, SlotLink, SlotSettings, StartProgram, WORKER_EXECUTABLE,
};
use wire::record::RunLoad;
use wire::{Instant, JobId, SandboxLevel, WallTime};

use super::current_run::CurrentRun;
use super::last_save::LastSave;
use super::slot::Slot;
use crate::core::SlotIndex;
use crate::host::directory::{Directory, HELD_ENTRIES_MAX, Held};
use crate::host::sweep::Sweeper;
use crate::mount::Mount;
use crate::plan::container::CONTAINER;
use crate::plan::slot::SlotNeeds;

/// Maximum number of times in a row that a slot process may die before it is ready. After that the
/// worker exits, because this machine cannot run anything, and other workers get its chunks. Deaths
/// during a run do not count: otherwise a single bad job would stop one worker after another.
const DEATHS_MAX: u32 = 5;
/// Maximum number of slots handled per `epoll_wait` call.
const READY_MAX: usize = 64;

/// Memory of a slot process in the shared cgroup, in bytes. It does not count against the programs.
const SLOT_MEMORY: u64 = 4 << 20;

/// Why a start command could not be sent to a slot process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("the command is too long")]
    TooLong,
    #[error(transparent)]
    Link(#[from] io::Error),
}

/// All slots that have been used, with one descriptor that is readable when any of them has an
/// event.
pub(crate) struct SlotPool {
    epoll: OwnedFd,
    slots: BTreeMap<SlotIndex, Slot>,
    /// Locked while a program file is written and while a slot process is started. Between fork and
    /// exec, a child holds a copy of every open descriptor, and a file that is open for writing
    /// cannot be executed.
    gate: Arc<Mutex<()>>,
    /// Files and directories that programs in a sandbox must not see.
    hidden: Vec<PathBuf>,
    mount: Option<Arc<Mount>>,
    /// Dropped last, after all slot processes have ended.
    pub(crate) groups: Groups,
}

impl SlotPool {
    pub(crate) fn new(
        gate: Arc<Mutex<()>>,
        hidden: &[PathBuf],
        groups: Groups,
        mount: Option<Arc<Mount>>,
    ) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Self {
            epoll,
            slots: BTreeMap::new(),
            gate,
            hidden: hidden.to_vec(),
            mount,
            groups,
        })
    }

    /// Starts a process in the unused slot at `index`, and waits until it is ready. Returns the
    /// reason if it has ended instead.
    pub(crate) fn try_process(
        &mut self,
        index: SlotIndex,
        needs: SlotNeeds,
        sweeper: &mut Sweeper,
    ) -> io::Result<Option<String>> {
        self.make_ready(index, needs, sweeper)?;

        let slot = self.at(index);
        let link = slot.link.as_mut().expect("it was just started");
        if link.wait_until_ready()? {
            return Ok(None);
        }
        Ok(slot.link.take().map(|link| link.failure().to_owned()))
    }

    /// Tests the sandbox for jobs of other accounts in the unused slot at `index`. Without their
    /// own user ids and cgroups, such jobs would act as the worker's owner, and could exhaust the
    /// machine.
    pub(crate) fn can_isolate(
        &mut self,
        index: SlotIndex,
        level: SandboxLevel,
        sweeper: &mut Sweeper,
    ) -> io::Result<bool> {
        let has_groups = self.groups.limits_memory() && self.groups.limits_cpus();
        if level != SandboxLevel::Full || !has_groups {
            tracing::info!(%level, has_groups, "this worker cannot be sold: that needs the sandbox level full, and cgroups for memory and CPUs");
            return Ok(false);
        }

        self.at(index).link = None;
        self.make_ready(
            index,
            SlotNeeds {
                is_foreign: true,
                ..SlotNeeds::idle(level, None)
            },
            sweeper,
        )?;
        self.at(index)
            .link
            .take()
            .expect("it was just started")
            .wait_until_ready()
    }

    /// Returns the slot, which may not be ready yet.
    pub(crate) fn open(&mut self, index: SlotIndex, directory: &Directory) -> &mut Slot {
        self.slots
            .entry(index)
            .or_insert_with(|| Slot::new(directory.slot(index)))
    }

    pub(crate) fn at(&mut self, index: SlotIndex) -> &mut Slot {
        self.slots
            .get_mut(&index)
            .expect("a slot is opened before it is used")
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.slots.values_mut()
    }

    /// Bytes of the copies of inputs in all slots.
    pub(crate) fn copy_bytes(&self) -> u64 {
        self.slots.values().map(Slot::copy_size).sum()
    }

    /// Bytes that copiers are writing now.
    pub(crate) fn bytes_being_copied(&self) -> u64 {
        let runs = self.slots.values().filter_map(|slot| slot.current.as_ref());
        runs.map(|current| current.bytes_being_copied).sum()
    }

    /// True if a run in another slot has a copy, whose space it will free.
    pub(crate) fn has_other_run_with_copy(&self, index: SlotIndex) -> bool {
        let has_run_and_copy = |slot: &Slot| {
            let current = slot.current.as_ref();
            slot.has_copy() && current.is_some_and(|current| current.not_started.is_none())
        };
        self.slots
            .iter()
            .any(|(other, slot)| *other != index && has_run_and_copy(slot))
    }

    /// Returns the run of an occupied slot.
    pub(crate) fn current(&mut self, index: SlotIndex) -> &mut CurrentRun {
        self.at(index).current.as_mut().expect("the slot has a run")
    }

    /// Returns the slot whose process has this id.
    pub(crate) fn with_process(&mut self, slot_process: u32) -> Option<&mut Slot> {
        let is_its = |slot: &&mut Slot| {
            slot.link
                .as_ref()
                .is_some_and(|link| link.pid() == slot_process)
        };
        self.slots.values_mut().find(is_its)
    }

    /// The slots that have misses and no range.
    pub(crate) fn with_misses(&self) -> Vec<SlotIndex> {
        let slots = self
            .slots
            .iter()
            .filter(|(_, slot)| !slot.misses.is_empty() && !slot.has_range());
        slots.map(|(index, _)| *index).collect()
    }

    /// The runs that use this job's workspace.
    pub(crate) fn runs_of_workspace(
        &mut self,
        job: JobId,
    ) -> impl Iterator<Item = &mut CurrentRun> {
        let runs = self
            .slots
            .values_mut()
            .filter_map(|slot| slot.current.as_mut());
        runs.filter(move |current| {
            current.run.job.id == job && current.run.job.spec.project.workspace.is_some()
        })
    }

    /// The run whose own inputs are published under this id.
    pub(crate) fn run_with_own_inputs(&self, inputs: JobId) -> Option<u64> {
        let mut runs = self
            .slots
            .values()
            .filter_map(|slot| Some(&slot.current.as_ref()?.run));
        runs.find(|run| run.inputs == inputs && run.job.id != inputs)
            .map(|run| run.id)
    }

    /// The process ids of the slot processes whose runs are being stopped.
    pub(crate) fn ending(&self) -> Vec<u32> {
        let is_ending = |slot: &&Slot| {
            slot.current
                .as_ref()
                .is_some_and(|current| current.is_ending)
        };
        self.slots
            .values()
            .filter(is_ending)
            .filter_map(|slot| Some(slot.link.as_ref()?.pid()))
            .collect()
    }

    /// The runs that are being staged, or whose slot process is in `readers`.
    pub(crate) fn awaiting_inputs(&self, readers: &BTreeSet<u32>) -> BTreeSet<u64> {
        let mut runs = BTreeSet::new();
        for slot in self.slots.values() {
            let is_reading = slot
                .link
                .as_ref()
                .is_some_and(|it| readers.contains(&it.pid()));
            if let Some(current) = &slot.current
                && (current.is_staging || is_reading)
            {
                runs.insert(current.run.id);
            }
        }
        runs
    }

    /// The slot that a run occupies.
    pub(crate) fn slot_of(&self, run: u64) -> Option<SlotIndex> {
        let has_it = |slot: &Slot| {
            slot.current
                .as_ref()
                .is_some_and(|current| current.run.id == run)
        };
        self.slots
            .iter()
            .find(|(_, slot)| has_it(slot))
            .map(|(index, _)| *index)
    }

    /// True while this run's program runs in the slot, and no other can follow it unnoticed.
    pub(crate) fn is_running(&self, index: SlotIndex, run: u64) -> bool {
        let slot = self.slots.get(&index).filter(|slot| !slot.has_range());
        let current = slot.and_then(|slot| slot.current.as_ref());
        current.is_some_and(|current| current.run.id == run && current.has_started)
    }

    /// Records that the outputs of a save are stored.
    pub(crate) fn on_saved(&mut self, save: u64, checkpoint: Option<&Arc<LastSave>>) {
        for current in self
            .slots
            .values_mut()
            .filter_map(|slot| slot.current.as_mut())
        {
            if let Some((_, lengths)) = current.saving.filter(|(number, _)| *number == save) {
                current.saved = lengths;
                if let Some(checkpoint) = checkpoint {
                    current.last_save = checkpoint.clone();
                }
            }
        }
    }

    /// Tells the user of the run that a save belongs to why it was not stored.
    pub(crate) fn on_save_failed(&mut self, save: u64, why: &str) {
        for slot in self.slots.values_mut() {
            if let (Some(current), Some(link)) = (&slot.current, &mut slot.link)
                && current.saving.is_some_and(|(number, _)| number == save)
            {
                link.note_failed_save(current.run.id, why);
            }
        }
    }

    /// Writes a `RunRecord` for each run that has started since the last call and is still running.
    pub(crate) fn record_runs(&mut self, now: WallTime) {
        self.slots.values_mut().for_each(|slot| slot.record(now));
    }

    /// True if any slot has a run.
    pub(crate) fn is_busy(&self) -> bool {
        self.slots.values().any(|slot| slot.current.is_some())
    }

    /// Limits the shared slots to the part of `total` bytes that no run has reserved. Fails if
    /// those slots already use more.
    pub(crate) fn limit_shared(&mut self, total: u64) -> io::Result<()> {
        let limits = self
            .slots
            .values()
            .filter_map(|slot| slot.current.as_ref()?.run.memory);
        let processes = self.slots.values().filter(|slot| slot.is_shared).count() as u64 + 1;
        self.groups.limit_shared(
            limits
                .fold(total, u64::saturating_sub)
                .saturating_add(processes * SLOT_MEMORY),
        )
    }

    /// The resource usage of each running program, if its cgroup reports it. A Docker Engine runs
    /// programs in its own cgroups.
    pub(crate) fn measure(&mut self, now: Instant) -> BTreeMap<u64, RunLoad> {
        let mut loads = BTreeMap::new();
        for slot in self.slots.values_mut() {
            let is_alone = !slot.has_range();
            let current = slot.current.as_mut().filter(|current| {
                is_alone && current.has_started && !current.run.plan.has_engine()
            });
            let group = current.as_ref().and(slot.group.as_ref());
            let read = group.and_then(Group::cpu_time_used).map(|used| (used, now));
            let before = std::mem::replace(&mut slot.cpu_time_read, read);
            let Some((current, memory)) = current.zip(group.and_then(Group::memory_used)) else {
                continue;
            };

            let cpus_milli = read.zip(before).and_then(|((used, _), (used_before, at))| {
                (used.saturating_sub(used_before) * 1000)
                    .checked_div(now.since(at).as_micros() as u64)
            });

            // At the first measurement, `before` may belong to the previous run.
            if let (Some(totals), Some((used, _)), Some((used_before, _))) =
                (&mut current.totals, read, before)
            {
                totals.cpu_us += used.saturating_sub(used_before);
            }
            let totals = current.totals.get_or_insert_default();
            totals.memory_peak = totals.memory_peak.max(memory);

            loads.insert(
                current.run.id,
                RunLoad {
                    cpus_milli: cpus_milli.unwrap_or(0),
                    memory,
                    totals: current.totals,
                },
            );
        }
        loads
    }

    /// The memory of the processes of each run that has no entry in `loads`, in bytes.
    pub(crate) fn measure_processes(&self, loads: &BTreeMap<u64, RunLoad>) -> BTreeMap<u64, u64> {
        let mut resident = BTreeMap::new();
        for slot in self.slots.values() {
            if let Some((current, link)) = slot.current.as_ref().zip(slot.link.as_ref())
                && !loads.contains_key(&current.run.id)
            {
                resident.insert(current.run.id, link.resident_memory());
            }
        }
        resident
    }

    /// The disk usage of each run whose program is still running.
    pub(crate) fn held_by_runs(&self) -> BTreeMap<u64, Held> {
        let mut held = BTreeMap::new();
        let mut large = Vec::new();
        for slot in self.slots.values().filter(|slot| !slot.has_range()) {
            let Some(current) = slot.current.as_ref().filter(|it| it.take.is_none()) else {
                continue;
            };
            let estimate = slot.held(HELD_ENTRIES_MAX);
            held.insert(current.run.id, estimate);
            if estimate.inodes >= HELD_ENTRIES_MAX {
                large.push((current.run.id, slot));
            }
        }

        // Counting further takes long, so it is done only to find out which run is the largest.
        if large.len() > 1 {
            for (run, slot) in large {
                held.insert(run, slot.held(5 * HELD_ENTRIES_MAX));
            }
        }
        held
    }

    /// Prepares the slot for a run: cleans its directories and starts its process. Returns false if
    /// the previous process has to exit first; `Died` follows then.
    pub(crate) fn make_ready(
        &mut self,
        index: SlotIndex,
        needs: SlotNeeds,
        sweeper: &mut Sweeper,
    ) -> io::Result<bool> {
        let has_groups = self.groups.limits_memory();
        let slot = self.at(index);
        let is_in_other_group = has_groups && slot.is_shared != needs.is_shared;
        let is_of_other = needs
            .account
            .zip(slot.account)
            .is_some_and(|(next, last)| next != last || needs.is_foreign != slot.is_foreign);
        let has_other_places = slot.places.is_some() && slot.places != needs.places;
        let renamed_for = needs.exposed_job.filter(|job| slot.named_for != Some(*job));
        let is_outdated = needs.mount.is_some() && slot.mount != needs.mount
            || has_other_places
            || renamed_for.is_some()
            || is_in_other_group;
        if let Some(link) = &slot.link
            && (is_of_other
                || slot.is_foreign != needs.is_foreign
                || is_outdated
                || link.level() != needs.level
                || link.is_dying()
                || slot.is_replaced)
        {
            slot.is_replaced |= !link.is_dying();
            link.close();
            return Ok(false);
        }

        slot.remove_leftover_container()?;
        if let Some(job) = renamed_for {
            slot.rename_for(job, index)?;
        }
        if is_of_other {
            for name in ["zg", "overlay", CONTAINER] {
                sweeper.discard(&slot.path.join(name))?;
            }
            slot.forget_copy();
        }
        slot.account = needs.account.or(slot.account);
        slot.places = needs.places;
        if !slot.is_clean {
            slot.clean(sweeper)?;
        }

        if slot.link.is_none() {
            // The new process would not truncate the spool files of an earlier run.
            for name in ["stdout", "stderr"] {
                remove_tree(&slot.path.join("spool").join(name))?;
            }
            slot.mount = needs.mount;
            slot.is_shared = needs.is_shared;
            slot.is_foreign = needs.is_foreign;
            slot.is_replaced = false;
            self.spawn(index, needs.level)?;
        }
        Ok(true)
    }

    fn spawn(&mut self, index: SlotIndex, level: SandboxLevel) -> io::Result<()> {
        let is_shared = self.at(index).is_shared;
        let group = self.groups.slot(index, is_shared)?;
        let slot = self.at(index);
        slot.cpu_time_read = None;
        slot.group.clone_from(&group);

        let directory = slot.path.clone();
        let is_foreign = slot.is_foreign;
        let settings = SlotSettings {
            level,
            directory,
            hidden: self.hidden.clone(),
            group: group.map_or(Vec::new(), |group| group.directories().to_vec()),
            is_foreign,
            namespaces: self.mount.as_ref().and_then(|mount| mount.namespaces()),
        };

        let link = {
            let _gate = self.gate.lock();
            SlotLink::spawn(Path::new(WORKER_EXECUTABLE), settings)?
        };
        // Closing the sockets of the previous process has removed them from the epoll set.
        let data = epoll::EventData::new_u64(index.into());
        epoll::add(&self.epoll, &link, data, epoll::EventFlags::empty())?;
        epoll::add(&self.epoll, link.wakeups(), data, epoll::EventFlags::IN)?;
        self.at(index).link = Some(link);
        Ok(())
    }

    /// Starts the packer of a slot. If the slot process has died with its sandbox, a new slot
    /// process without a sandbox runs the packer.
    pub(crate) fn pack(&mut self, index: SlotIndex, order: PackOrder) -> io::Result<()> {
        if self.at(index).link.is_none() {
            self.spawn(index, SandboxLevel::None)?;
            // The new process does not know the spool files of this run, so it must not start the
            // next run.
            self.at(index).is_replaced = true;
        }
        self.at(index)
            .link
            .as_mut()
            .expect("started above")
            .pack(order)
            .map_err(io::Error::other)?;
        self.update_epoll(index)
    }

    /// Starts a run in its slot, which is ready.
    pub(crate) fn start(
        &mut self,
        index: SlotIndex,
        start: StartProgram,
    ) -> Result<(), CommandError> {
        let link = self
            .at(index)
            .link
            .as_mut()
            .expect("a ready slot has a process");
        let is_started = link.start(start).is_ok();
        if link.wants_write() {
            self.update_epoll(index)?;
        }
        is_started.ok_or(CommandError::TooLong)
    }

    /// Starts a session command alongside the slot's program.
    pub(crate) fn join(
        &mut self,
        index: SlotIndex,
        session: u64,
        start: StartProgram,
    ) -> Result<(), CommandError> {
        let is_started = self
            .at(index)
            .link
            .as_mut()
            .is_some_and(|link| link.join(session, start).is_ok());
        self.update_epoll(index)?;
        is_started.ok_or(CommandError::TooLong)
    }

    /// Updates the epoll entry of a link, so that it reports writability only while commands are
    /// queued.
    pub(crate) fn update_epoll(&self, index: SlotIndex) -> io::Result<()> {
        let Some(link) = self.slots[&index]
            .link
            .as_ref()
            .filter(|link| !link.is_dying())
        else {
            return Ok(());
        };
        let write = if link.wants_write() {
            epoll::EventFlags::OUT
        } else {
            epoll::EventFlags::empty()
        };
        let data = epoll::EventData::new_u64(index.into());
        Ok(epoll::modify(&self.epoll, link, data, write)?)
    }

    /// True if a slot may have reports for which it has not woken this worker.
    pub(crate) fn has_ranges(&self) -> bool {
        self.slots.values().any(Slot::has_range)
    }

    /// Returns the events of the slots that have woken this worker. With `reads_ranges`, it adds
    /// those of the slots that run a range.
    pub(crate) fn take_events(
        &mut self,
        reads_ranges: bool,
    ) -> io::Result<Vec<(SlotIndex, SlotEvent)>> {
        let mut ready = Vec::with_capacity(READY_MAX);
        match epoll::wait(
            &self.epoll,
            spare_capacity(&mut ready),
            Some(&Timespec::default()),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut due = BTreeMap::new();
        for (index, slot) in self.slots.iter().filter(|_| reads_ranges) {
            due.extend(
                slot.has_range()
                    .then_some((*index, epoll::EventFlags::empty())),
            );
        }
        for epoll::Event { flags, data } in ready {
            *due.entry(data.u64() as SlotIndex).or_insert(flags) |= flags;
        }

        let mut events = Vec::new();
        for (index, flags) in due {
            let Some(slot) = self.slots.get_mut(&index) else {
                continue;
            };
            if flags.contains(epoll::EventFlags::IN)
                && let Some(link) = &slot.link
            {
                link.clear_wakeups();
            }

            while let Some(event) = slot.link.as_mut().and_then(SlotLink::try_recv) {
                match &event {
                    SlotEvent::Reported(_) => slot.deaths = 0,
                    SlotEvent::Died {
                        died_before_ready, ..
                    } => {
                        // Clear the link now: handling another slot's event may start a run in this
                        // slot.
                        slot.link = None;
                        slot.deaths = if *died_before_ready {
                            slot.deaths + 1
                        } else {
                            0
                        };
                        if slot.deaths > DEATHS_MAX {
                            let why = format!(
                                "the process of slot {index} keeps dying before it is ready"
                            );
                            return Err(io::Error::other(why));
                        }
                    }
                }
                events.push((index, event));
            }

            if let Some(link) = slot.link.as_ref().filter(|link| link.is_dying()) {
                let data = epoll::EventData::new_u64(index.into());
                match epoll::add(&self.epoll, link, data, epoll::EventFlags::IN) {
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
            if flags.contains(epoll::EventFlags::OUT) {
                self.update_epoll(index)?;
            }
        }
        Ok(events)
    }
}

impl Drop for SlotPool {
    fn drop(&mut self) {
        // Close all links first, so that the slot processes exit in parallel. Dropping a link waits
        // for its process.
        self.slots
            .values()
            .filter_map(|slot| slot.link.as_ref())
            .for_each(SlotLink::close);
    }
}

impl AsFd for SlotPool {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}
