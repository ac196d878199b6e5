//! The slots: each has a slot process and directories that its runs use one after another.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use image::Port;
use node::remove::{metadata, remove_tree};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use rustix::process::geteuid;
use sandbox::Group;
use sandbox::directory_state::{Snapshot, is_untouched};
use sandbox::{
    Groups, PackOrder, SlotEvent, SlotLink, SlotSettings, StartProgram, WORKER_EXECUTABLE, c_string,
};
use wire::Instant;
use wire::record::RunLoad;
use wire::{Hash, JobId, SandboxLevel, WallTime};

use super::container::{self, CONTAINER, UnpackedImage};
use super::current_run::CurrentRun;
use crate::core::SlotIndex;
use crate::lock;
use crate::shell::directory::{Directory, held_by_tree, make_empty, make_empty_now, restore_mode};
use crate::shell::outputs::left::RunRecord;
use crate::shell::outputs::outbox::READ_SIZE_MAX;
use crate::shell::sweep::Sweeper;

/// Number of times in a row that a slot process may die before it is ready. After that the worker exits, because this
/// machine cannot run anything, and other workers get its chunks. Deaths during a run do not count: otherwise a single
/// bad job would stop one worker after another.
const DEATHS_MAX: u32 = 5;
/// Slots handled per `epoll_wait` call.
const READY_MAX: usize = 64;

/// Memory of a slot process in the shared group, in bytes. It does not count against the programs.
const SLOT_MEMORY: u64 = 4 << 20;
/// The directories that programs find in `/zg`. The last three are mount points.
const DIRECTORIES: &[&str] = &["work", "out", "tmp", "in", "bin", "prev"];

/// The port of a reserved container cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open the container's port at {address}: {source}")]
pub(crate) struct PortError {
    address: SocketAddr,
    source: io::Error,
}

/// One slot.
#[derive(Debug)]
pub(crate) struct Slot {
    /// `None` if its process has been reaped or could not be started yet.
    link: Option<SlotLink>,
    pub(crate) path: PathBuf,
    pub(crate) current: Option<CurrentRun>,
    /// True if its directories are ready for the next program.
    pub(crate) is_clean: bool,
    /// Snapshot of the directories that programs see, taken when they were last clean. `None` if a later change could
    /// go undetected.
    clean_state: Option<Snapshot>,
    /// The owner of these directories. Valid while they match `clean_state`.
    owner: Option<u32>,
    /// The user id of the account that has used the slot last. See `JobDetails::user_id`.
    account: Option<u32>,
    /// True while its process is exiting because the next run needs a new one.
    pub(crate) is_replaced: bool,
    /// Consecutive deaths of its process before it was ready for a run.
    deaths: u32,
    /// Which mount its process sees (see `Mount::current`). `None` if no run has needed one.
    mount: Option<u64>,
    /// See `SlotNeeds::places`.
    places: Option<Hash>,
    /// See `SlotNeeds::is_shared`.
    is_shared: bool,
    /// See `SlotSettings::is_foreign`.
    is_foreign: bool,
    group: Option<Group>,
    /// The CPU time of its group in microseconds, and when it was read.
    cpu_time_read: Option<(u64, Instant)>,
    /// Number of times that the worker has changed the directory that programs see as `/zg`.
    pub(crate) changes: u64,
    /// Set if the slot process died during a container run: the container may still be running and writing here.
    pub(crate) leftover_container: Option<Arc<UnpackedImage>>,
    pub(crate) record: Option<RunRecord>,
}

/// What the next run needs from its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotNeeds {
    pub(crate) level: SandboxLevel,
    /// The number of the mount with its inputs, if it has any. A slot process sees only those mounts that existed when
    /// it was started.
    pub(crate) mount: Option<u64>,
    /// The user id of its account. Another account gets a new process and new directories, because a program can leave
    /// things in both, and can keep a directory open from another slot.
    pub(crate) account: Option<u32>,
    /// Identifies the absolute paths at which it mounts directories, if there are any. The sandbox makes room for them
    /// and never undoes that, so a run with other paths gets a new process.
    pub(crate) places: Option<Hash>,
    /// True if it has no memory limit, so that its slot must be in the shared control group.
    pub(crate) is_shared: bool,
    /// See `SlotSettings::is_foreign`.
    pub(crate) is_foreign: bool,
}

impl SlotNeeds {
    /// The needs of a slot that has no run yet.
    pub(crate) fn idle(level: SandboxLevel, mount: Option<u64>) -> Self {
        Self {
            level,
            mount,
            account: None,
            places: None,
            is_shared: true,
            is_foreign: false,
        }
    }
}

/// Why a slot process was not told to start a program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("the command is too long")]
    TooLong,
    #[error(transparent)]
    Link(#[from] io::Error),
}

/// All slots that have been used, with one descriptor that is readable when any of them has an event.
#[derive(Debug)]
pub(crate) struct SlotPool {
    epoll: OwnedFd,
    slots: BTreeMap<SlotIndex, Slot>,
    /// Locked while a program file is written and while a slot process is started. Between fork and exec, a child holds
    /// a copy of every open descriptor, and a file that is open for writing cannot be executed.
    gate: Arc<Mutex<()>>,
    /// Files and directories that programs in a sandbox must not see.
    hidden: Vec<CString>,
    /// Dropped last, after all slot processes have ended.
    pub(crate) groups: Groups,
}

impl SlotPool {
    pub(crate) fn new(
        gate: Arc<Mutex<()>>,
        hidden: &[PathBuf],
        groups: Groups,
    ) -> io::Result<Self> {
        let hidden = hidden
            .iter()
            .map(|path| c_path(path))
            .collect::<io::Result<_>>()?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Self {
            epoll,
            slots: BTreeMap::new(),
            gate,
            hidden,
            groups,
        })
    }

    /// Finds the best sandbox level that works on this machine by trying each in the slot at `index`. The slot process
    /// keeps running.
    pub(crate) fn find_level(
        &mut self,
        index: SlotIndex,
        mount: Option<u64>,
        sweeper: &mut Sweeper,
    ) -> io::Result<SandboxLevel> {
        let best = if geteuid().is_root() {
            SandboxLevel::Full
        } else {
            SandboxLevel::User
        };
        for level in [best, SandboxLevel::None] {
            self.make_ready(index, SlotNeeds::idle(level, mount), sweeper)?;
            let link = self.at(index).link.as_mut().expect("it was just started");
            if link.wait_until_ready()? {
                return Ok(level);
            }
            self.at(index).link = None;
        }
        Err(io::Error::other(
            "a slot process exited before it was ready",
        ))
    }

    /// Tries the sandbox for jobs of other accounts in the unused slot at `index`.
    pub(crate) fn can_isolate(
        &mut self,
        index: SlotIndex,
        level: SandboxLevel,
        sweeper: &mut Sweeper,
    ) -> io::Result<bool> {
        if level == SandboxLevel::None {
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
        self.slots.entry(index).or_insert_with(|| Slot {
            link: None,
            path: directory.slot(index),
            current: None,
            is_clean: false,
            clean_state: None,
            owner: None,
            account: None,
            is_replaced: false,
            deaths: 0,
            mount: None,
            places: None,
            is_shared: true,
            is_foreign: false,
            group: None,
            cpu_time_read: None,
            changes: 0,
            leftover_container: None,
            record: None,
        })
    }

    pub(crate) fn at(&mut self, index: SlotIndex) -> &mut Slot {
        self.slots
            .get_mut(&index)
            .expect("a slot is opened before it is used")
    }

    /// Returns the run of an occupied slot.
    pub(crate) fn current(&mut self, index: SlotIndex) -> &mut CurrentRun {
        self.at(index).current.as_mut().expect("the slot has a run")
    }

    /// Returns the run of the slot process with this process id.
    pub(crate) fn run_of(&mut self, slot_process: u32) -> Option<&mut CurrentRun> {
        let is_its = |slot: &&mut Slot| {
            slot.link
                .as_ref()
                .is_some_and(|link| link.pid() == slot_process)
        };
        self.slots.values_mut().find(is_its)?.current.as_mut()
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

    /// The process ids of the slot processes whose runs were told to end.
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

    /// True while this run's program runs in the slot.
    pub(crate) fn is_running(&self, index: SlotIndex, run: u64) -> bool {
        let current = self
            .slots
            .get(&index)
            .and_then(|slot| slot.current.as_ref());
        current.is_some_and(|current| current.run.id == run && current.has_started)
    }

    /// Notes that the outputs of a save are stored.
    pub(crate) fn on_saved(&mut self, save: u64) {
        for current in self
            .slots
            .values_mut()
            .filter_map(|slot| slot.current.as_mut())
        {
            if let Some((_, lengths)) = current.saving.filter(|(number, _)| *number == save) {
                current.saved = lengths;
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

    /// Limits the shared slots to what the runs have not reserved of `total` bytes. Fails if they use more.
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

    /// What each running program uses, if its control group says so. A Docker Engine runs programs in its own groups.
    pub(crate) fn measure(&mut self, now: Instant) -> BTreeMap<u64, RunLoad> {
        let mut loads = BTreeMap::new();
        for slot in self.slots.values_mut() {
            let is_here = |current: &&CurrentRun| {
                !current
                    .image
                    .as_ref()
                    .is_some_and(|image| image.has_engine())
            };
            let current = slot
                .current
                .as_ref()
                .filter(|current| current.has_started)
                .filter(is_here);
            let group = current.and(slot.group.as_ref());
            let read = group.and_then(Group::cpu_time_used).map(|used| (used, now));
            let before = std::mem::replace(&mut slot.cpu_time_read, read);
            let Some((current, memory)) = current.zip(group.and_then(Group::memory_used)) else {
                continue;
            };

            let cpus_milli = read.zip(before).and_then(|((used, _), (used_before, at))| {
                (used.saturating_sub(used_before) * 1000)
                    .checked_div(now.since(at).as_micros() as u64)
            });
            loads.insert(
                current.run.id,
                RunLoad {
                    cpus_milli: cpus_milli.unwrap_or(0),
                    memory,
                },
            );
        }
        loads
    }

    /// Disk space in bytes that each run uses, unless its program has ended.
    pub(crate) fn run_bytes(&self) -> BTreeMap<u64, u64> {
        let mut bytes = BTreeMap::new();
        for slot in self.slots.values() {
            if let Some(current) = slot
                .current
                .as_ref()
                .filter(|current| current.take.is_none())
            {
                bytes.insert(current.run.id, slot.held_bytes());
            }
        }
        bytes
    }

    /// Prepares the slot for a run: cleans its directories and starts its process. Returns false if the previous process
    /// has to exit first; `Died` follows then.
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
        let is_outdated = needs.mount.is_some() && slot.mount != needs.mount
            || has_other_places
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
        if is_of_other {
            for name in ["zg", "overlay", CONTAINER] {
                sweeper.discard(&slot.path.join(name))?;
            }
            slot.touch();
            slot.is_clean = false;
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
        let directory = c_path(&self.at(index).path)?;
        let is_shared = self.at(index).is_shared;
        let group = self.groups.slot(index, is_shared)?;
        let slot = self.at(index);
        slot.cpu_time_read = None;
        slot.group.clone_from(&group);

        let group = group
            .iter()
            .flat_map(|group| group.directories())
            .map(|path| c_path(path));
        let (group, is_foreign) = (group.collect::<io::Result<_>>()?, slot.is_foreign);
        let settings = SlotSettings {
            level,
            directory,
            hidden: self.hidden.clone(),
            group,
            is_foreign,
        };

        let link = {
            let _gate = lock(&self.gate);
            SlotLink::spawn(Path::new(WORKER_EXECUTABLE), settings)?
        };
        // Closing the socket of the previous process has removed it from the epoll set.
        epoll::add(
            &self.epoll,
            &link,
            epoll::EventData::new_u64(index.into()),
            epoll::EventFlags::IN,
        )?;
        self.at(index).link = Some(link);
        Ok(())
    }

    /// Starts the packer of a slot. If the slot process has died with its sandbox, one without a sandbox does that.
    pub(crate) fn pack(&mut self, index: SlotIndex, order: PackOrder) -> io::Result<()> {
        if self.at(index).link.is_none() {
            self.spawn(index, SandboxLevel::None)?;
            // It does not know the spool files of this run, so it must not start the next one.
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
        is_started.then_some(()).ok_or(CommandError::TooLong)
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
        is_started.then_some(()).ok_or(CommandError::TooLong)
    }

    /// Updates the epoll entry of a link, so that it reports writability only while commands are queued.
    fn update_epoll(&self, index: SlotIndex) -> io::Result<()> {
        let Some(link) = &self.slots[&index].link else {
            return Ok(());
        };
        let write = if link.wants_write() {
            epoll::EventFlags::OUT
        } else {
            epoll::EventFlags::empty()
        };
        let data = epoll::EventData::new_u64(index.into());
        Ok(epoll::modify(
            &self.epoll,
            link,
            data,
            epoll::EventFlags::IN | write,
        )?)
    }

    /// Returns all slot events since the last call.
    pub(crate) fn take_events(&mut self) -> io::Result<Vec<(SlotIndex, SlotEvent)>> {
        let mut ready = Vec::with_capacity(READY_MAX);
        match epoll::wait(
            &self.epoll,
            spare_capacity(&mut ready),
            Some(&Timespec::default()),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut events = Vec::new();
        for epoll::Event { flags, data } in ready {
            let index = data.u64() as SlotIndex;
            let Some(slot) = self.slots.get_mut(&index) else {
                continue;
            };
            while let Some(event) = slot.link.as_mut().and_then(SlotLink::try_recv) {
                match &event {
                    SlotEvent::Reported(_) => slot.deaths = 0,
                    SlotEvent::Died {
                        died_before_ready, ..
                    } => {
                        // Clear the link now: handling another slot's event may start a run in this slot.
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

fn c_path(path: &Path) -> io::Result<CString> {
    c_string(path.as_os_str().as_bytes()).map_err(io::Error::other)
}

impl Drop for SlotPool {
    fn drop(&mut self) {
        // Close all links first, so that the slot processes exit in parallel. Dropping a link waits for its process.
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

impl Slot {
    pub(crate) fn has_process(&self) -> bool {
        self.link.is_some()
    }

    /// Records the slot's run on disk, in case the worker is killed.
    fn record(&mut self, at: WallTime) {
        let Some(current) = self
            .current
            .as_mut()
            .filter(|current| current.has_started && !current.is_recorded)
        else {
            return;
        };
        current.is_recorded = true;
        let record = match self.record.take() {
            Some(record) => Ok(record),
            None => RunRecord::create(&self.path),
        };
        match record.and_then(|record| record.set(current, at).map(|()| record)) {
            Ok(record) => self.record = Some(record),
            Err(error) => {
                tracing::warn!(%error, "cannot record a run: its outputs are lost if this worker is killed")
            }
        }
    }

    /// Disk space that the run uses, in bytes.
    fn held_bytes(&self) -> u64 {
        let device = fs::symlink_metadata(&self.path)
            .ok()
            .map(|directory| directory.dev());
        let deleted = self
            .link
            .as_ref()
            .zip(device)
            .map_or(0, |(link, device)| link.deleted_open_bytes(device));
        held_by_tree(&self.path) + deleted
    }

    /// Opens the port of a reserved container on this address of the machine.
    pub(crate) fn open_port(&mut self, host: IpAddr) -> Result<(), PortError> {
        let current = self.current.as_mut().expect("the slot has a run");
        let service = current
            .run
            .job
            .additions
            .service
            .as_ref()
            .filter(|_| current.port.is_none());
        let Some((service, image)) = service.zip(current.image.as_ref()) else {
            return Ok(());
        };

        let address = SocketAddr::from((host, service.port as u16));
        let inside = current
            .run
            .job
            .container_port()
            .expect("it is a reserved container");
        let port = Port::open(address, inside, image.process_finder(&self.path));
        current.port = Some(port.map_err(|source| PortError { address, source })?);
        Ok(())
    }

    pub(crate) fn remove_leftover_container(&mut self) -> io::Result<()> {
        self.leftover_container
            .as_ref()
            .map_or(Ok(()), |image| image.remove_container(&self.path))?;
        self.leftover_container = None;
        Ok(())
    }

    /// Kills a session command of a run.
    pub(crate) fn leave(&mut self, run: u64, session: u64) {
        self.link
            .iter_mut()
            .for_each(|link| link.leave(run, session));
    }

    pub(crate) fn signal(&mut self, run: u64, number: u8, target: wire::SignalTarget) {
        self.link
            .iter_mut()
            .for_each(|link| link.signal(run, number, target));
    }

    pub(crate) fn terminate(&mut self, run: u64, reason: &str, at: WallTime) {
        let notice = self
            .current
            .as_ref()
            .map(|current| current.run.stop_notice(reason, at))
            .unwrap_or_default();
        if let Some(link) = self.link_of_ending() {
            link.terminate(run, notice);
        }
    }

    pub(crate) fn kill(&mut self, run: u64) {
        if let Some(link) = self.link_of_ending() {
            link.kill(run);
        }
    }

    pub(crate) fn stop_pack(&mut self, run: u64) {
        if let Some(link) = self.link_of_ending() {
            link.stop_pack(run);
        }
    }

    /// Notes that the slot's run is to end, and returns the link to tell its process.
    fn link_of_ending(&mut self) -> Option<&mut SlotLink> {
        self.current.as_mut()?.is_ending = true;
        self.link.as_mut()
    }

    /// Makes the next program's user (id and group) the owner of the slot's directories. `None` = the worker's user.
    pub(crate) fn give_to(&mut self, user: Option<(u32, u32)>) -> io::Result<()> {
        if !geteuid().is_root() {
            return Ok(());
        }
        let (id, group) = user.unwrap_or_default();
        if self.owner == Some(id) {
            return Ok(());
        }

        let zg = self.path.join("zg");
        for path in ["work", "out", "tmp"]
            .iter()
            .map(|name| zg.join(name))
            .chain([zg.clone()])
        {
            if fs::symlink_metadata(&path)?.uid() != id {
                lchown(&path, Some(id), Some(group))?;
                self.changes += 1;
            }
        }
        self.owner = Some(id);
        Ok(())
    }

    /// True if the last program has changed nothing in the directories that it saw. Otherwise they must be cleaned.
    pub(crate) fn is_untouched(&mut self) -> bool {
        self.clean_state = self.clean_state.take().filter(Snapshot::is_current);
        self.clean_state.is_some()
    }

    /// Marks the slot's directories as changed by something other than a program, so that they are cleaned.
    fn touch(&mut self) {
        self.clean_state = None;
    }

    /// Empties the slot's directories for the next program. A program may have done anything to them and to the disk:
    /// anything that cannot be moved to the trash is deleted immediately.
    pub(crate) fn clean(&mut self, sweeper: &mut Sweeper) -> io::Result<()> {
        if let Err(error) = self.clean_by_renaming(sweeper) {
            tracing::warn!(slot = %self.path.display(), %error, "cannot clean a slot by renaming: deleting its files now");
            // Restart the slot process, or it would keep the deleted directories mounted.
            self.link = None;
            sweeper.empty_trash()?;
            remove_tree(&self.path.join(CONTAINER))?;
            for name in ["zg", "overlay", "spool"] {
                make_empty_now(&self.path.join(name))?;
            }
            self.clean_by_renaming(sweeper)?;
        }
        self.is_clean = true;
        Ok(())
    }

    fn clean_by_renaming(&mut self, sweeper: &mut Sweeper) -> io::Result<()> {
        let is_same = self.clean_state.is_some();
        let spool = self.path.join("spool");
        if !is_same && !spool.is_dir() {
            fs::create_dir_all(&spool)?;
        }
        for name in ["stdout", "stderr"] {
            let path = spool.join(name);
            // Remove special files, which would make the next run fail or hang. Remove large files too, because the
            // slot may stay unused for a long time.
            if metadata(&path)?.is_some_and(|file| !file.is_file() || file.len() > READ_SIZE_MAX) {
                sweeper.discard(&path)?;
            }
        }

        container::clean(&self.path, sweeper)?;
        if is_same {
            return Ok(());
        }

        self.owner = None;
        let zg = self.path.join("zg");
        let mut is_changed = false;
        match restore_mode(&zg, 0o755).and_then(|()| fs::read_dir(&zg)) {
            Ok(entries) => {
                for entry in entries {
                    let name = entry?.file_name();
                    if !DIRECTORIES.iter().any(|known| name == *known) {
                        sweeper.discard(&zg.join(name))?;
                        is_changed = true;
                    }
                }
            }
            Err(_) => {
                fs::create_dir_all(&zg)?;
                fs::create_dir_all(self.path.join("overlay"))?;
            }
        }

        for name in DIRECTORIES {
            let (path, mode) = (zg.join(name), if *name == "tmp" { 0o1777 } else { 0o755 });
            if !is_untouched(&path, mode) {
                make_empty(&path, sweeper)?;
                restore_mode(&path, mode)?;
                is_changed = true;
            }
        }

        self.changes += u64::from(is_changed);
        self.clean_state = Snapshot::take(
            DIRECTORIES
                .iter()
                .map(|name| zg.join(name))
                .chain([zg.clone()]),
        );
        Ok(())
    }
}
