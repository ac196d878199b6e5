//! One slot: its process, its current run, and the directories that its runs use one after another.

mod inputs;
mod range;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::PathBuf;
use std::{fs, io};

use image::{Engine, Port};
use node::remove::{metadata, remove_tree};
use rustix::process::geteuid;
use sandbox::outcome::SHORT_STREAM_SIZE_MAX;
use sandbox::{COPIED_DIRECTORIES, Group, SLOT_DIRECTORIES, STAMPS, SlotLink, slot_directory_mode};
use wire::{Hash, Instant, JobId, NodeId, WallTime};

use self::inputs::SlotInputs;
use self::range::Appended;
use super::current_run::CurrentRun;
use super::record::RunRecord;
use super::{crun, docker};
use crate::core::SlotIndex;
use crate::host::directory::{Held, held_by_tree, make_empty_now, overlay_of, restore_mode};
use crate::host::gpus::Gpus;
use crate::host::sweep::Sweeper;
use crate::mount::Miss;
use crate::plan::container::CONTAINER;
use crate::plan::slot::SlotPlace;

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
    /// The link to the slot process; `None` if the process has been reaped or could not be started
    /// yet.
    pub(crate) link: Option<SlotLink>,
    pub(crate) path: PathBuf,
    /// The job for which `path` was chosen. See `rename_for`.
    pub(super) named_for: Option<JobId>,
    pub(crate) current: Option<CurrentRun>,
    /// The runs that follow `current` in its range.
    pub(crate) appended: VecDeque<Appended>,
    /// The failed reads that may have affected runs which have not been reported yet.
    pub(crate) misses: Vec<Miss>,
    /// True if the slot's directories are ready for the next program.
    pub(crate) is_clean: bool,
    /// True if `/zg` has nothing of an earlier run, so that cleaning can leave it alone.
    pub(crate) is_reset: bool,
    /// The user id of the account that has used the slot last. See `JobUser::id`.
    pub(crate) account: Option<u32>,
    /// True while the slot process is exiting because the next run needs a new one.
    pub(crate) is_replaced: bool,
    /// Number of consecutive times that the slot process has died before it was ready for a run.
    pub(super) deaths: u32,
    /// The number of the mount that the slot process sees (see `Mount::current`). `None` if no run
    /// has needed one.
    pub(crate) mount: Option<u64>,
    /// See `SlotNeeds::places`.
    pub(crate) places: Option<Hash>,
    /// See `SlotNeeds::is_shared`.
    pub(crate) is_shared: bool,
    /// See `SlotSettings::is_foreign`.
    pub(crate) is_foreign: bool,
    pub(crate) group: Option<Group>,
    /// The CPU time of the slot's cgroup in microseconds, and when it was read.
    pub(super) cpu_time_read: Option<(u64, Instant)>,
    /// Number of times that the worker has changed the directory that programs see as `/zg`.
    pub(crate) changes: u64,
    /// Set if the slot process died during a run in this Docker Engine: the container may still be
    /// running and writing here.
    pub(crate) leftover_container: Option<Engine>,
    pub(crate) record: Option<RunRecord>,
    inputs: SlotInputs,
}

impl Slot {
    /// A slot in the directory `path`, without a process.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            link: None,
            path,
            named_for: None,
            current: None,
            appended: VecDeque::new(),
            misses: Vec::new(),
            is_clean: false,
            is_reset: false,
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
            inputs: SlotInputs::None,
        }
    }

    /// Describes the slot to the plan of its run.
    pub(super) fn place(&self, gpus: &Gpus) -> SlotPlace<'_> {
        let current = self.current.as_ref().expect("the slot has a run");
        SlotPlace {
            path: &self.path,
            cpus: &current.cpus,
            gpus: gpus.of_run(&current.run.gpus),
            earlier_paths: self.inputs.own_paths(),
        }
    }

    pub(crate) fn has_process(&self) -> bool {
        self.link.is_some()
    }

    /// The overlay of the last run stays mounted in the process, and keeps its deleted files.
    pub(crate) fn end_idle_process(&mut self) {
        if self.current.is_none() {
            self.link = None;
        }
    }

    /// Moves the slot, which has no process, to a path that has never been used.
    ///
    /// Programs without a sandbox see this path. They write it into their results, as CMake does,
    /// and may outlive a killed worker. In neither case may the path refer to the directory of a
    /// later job.
    pub(super) fn rename_for(&mut self, job: JobId, index: SlotIndex) -> io::Result<()> {
        let suffix = wire::hex(&NodeId::random().0[..6]);
        let path = self.path.with_file_name(format!("{index}-{suffix}"));

        if metadata(&self.path)?.is_some() {
            fs::rename(&self.path, &path)?;
        }
        let _ = fs::remove_dir(overlay_of(&self.path));
        self.path = path;
        self.forget_copy();

        fs::create_dir(overlay_of(&self.path))?;
        self.named_for = Some(job);
        Ok(())
    }

    /// Records the slot's run on disk, in case the worker is killed.
    pub(crate) fn record(&mut self, at: WallTime) {
        let Some(current) = self
            .current
            .as_mut()
            .filter(|_| self.appended.is_empty())
            .filter(|current| current.has_started && !current.is_recorded)
            // In a gang, only member 0 has files.
            .filter(|current| current.run.rank() == 0)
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

    /// The disk usage of the run, not counting the copies of its inputs. Visits up to `entries_max`
    /// directory entries.
    pub(crate) fn held(&self, entries_max: u64) -> Held {
        let device = fs::symlink_metadata(&self.path)
            .ok()
            .map(|directory| directory.dev());
        let deleted = self
            .link
            .as_ref()
            .zip(device)
            .map_or(Vec::new(), |(link, device)| link.deleted_open_sizes(device));

        let named = held_by_tree(&self.path, entries_max);
        Held {
            bytes: named.bytes.saturating_sub(self.copy_size()) + deleted.iter().sum::<u64>(),
            inodes: named.inodes + deleted.len() as u64,
        }
    }

    /// Opens the port of a reserved container on this address of the machine.
    pub(crate) fn open_port(&mut self, host: IpAddr) -> Result<(), PortError> {
        let current = self.current.as_mut().expect("the slot has a run");
        let service = current.run.job.additions.service.as_ref();
        let Some(service) = service.filter(|_| current.port.is_none() && current.image.is_some())
        else {
            return Ok(());
        };

        let address = SocketAddr::from((host, service.port as u16));
        let inside = current
            .run
            .job
            .container_port()
            .expect("it is a reserved container");
        let finder = match current.engine() {
            Some(engine) => docker::process_finder(engine, &self.path),
            None => crun::process_finder(&self.path),
        };
        let port = Port::open(address, inside, finder);
        current.port = Some(port.map_err(|source| PortError { address, source })?);
        Ok(())
    }

    pub(crate) fn remove_leftover_container(&mut self) -> io::Result<()> {
        self.leftover_container
            .as_ref()
            .map_or(Ok(()), |engine| docker::remove(engine, &self.path))?;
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

    pub(crate) fn renew(&mut self, run: u64, lease_end: u64) {
        // The program may not have been started yet.
        if let Some(current) = &mut self.current {
            current.lease_end = Some(lease_end);
        }
        if let Some(link) = &mut self.link {
            link.renew(run, lease_end);
        }
    }

    pub(crate) fn stop_pack(&mut self, run: u64) {
        if let Some(link) = self.link_of_ending() {
            link.stop_pack(run);
        }
    }

    /// Records that the slot's run is being stopped, and returns the link to its slot process.
    fn link_of_ending(&mut self) -> Option<&mut SlotLink> {
        self.current.as_mut()?.is_ending = true;
        self.link.as_mut()
    }

    /// Makes the next program's user (id and group) the owner of the slot's directories. `None` =
    /// the worker's user.
    pub(crate) fn give_to(&mut self, user: Option<(u32, u32)>) -> io::Result<()> {
        if !geteuid().is_root() {
            return Ok(());
        }
        let (id, group) = user.unwrap_or_default();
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
        Ok(())
    }

    /// Empties the slot's directories for the next program. A program may have done anything to
    /// them and to the disk: anything that cannot be moved to the trash is deleted immediately.
    pub(crate) fn clean(&mut self, sweeper: &mut Sweeper) -> io::Result<()> {
        if let Err(error) = self.clean_by_renaming(sweeper) {
            tracing::warn!(slot = %self.path.display(), %error, "cannot clean a slot by renaming: deleting its files now");
            // Restart the slot process, or it would keep the deleted directories mounted.
            self.link = None;
            self.forget_copy();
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
        let spool = self.path.join("spool");
        if !spool.is_dir() {
            fs::create_dir_all(&spool)?;
        }
        for name in ["stdout", "stderr"] {
            let path = spool.join(name);
            // Remove special files, which would make the next run fail or hang. Remove large files
            // too, because the slot may stay unused for a long time.
            if metadata(&path)?
                .is_some_and(|file| !file.is_file() || file.len() > SHORT_STREAM_SIZE_MAX)
            {
                sweeper.discard(&path)?;
            }
        }

        crun::clean(&self.path, sweeper)?;
        if !self.is_reset {
            self.replace_directories(sweeper)?;
        }
        Ok(())
    }

    /// Replaces everything in `/zg` with empty directories, except for the copies of inputs.
    fn replace_directories(&mut self, sweeper: &mut Sweeper) -> io::Result<()> {
        self.changes += 1;
        if !self.has_copy() {
            remove_tree(&self.path.join(STAMPS))?;
        }

        let zg = self.path.join("zg");
        if metadata(&zg)?.is_none() {
            fs::create_dir_all(&zg)?;
            fs::create_dir_all(self.path.join("overlay"))?;
            fs::create_dir_all(overlay_of(&self.path))?;
        }
        restore_mode(&zg, slot_directory_mode(""))?;

        for entry in fs::read_dir(&zg)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_kept = self.has_copy() && COPIED_DIRECTORIES.iter().any(|kept| name == *kept);
            if is_kept && entry.file_type()?.is_dir() {
                continue;
            }
            if fs::remove_dir(entry.path()).is_err() {
                sweeper.discard(&entry.path())?;
            }
        }

        for name in SLOT_DIRECTORIES {
            let path = zg.join(name);
            if metadata(&path)?.is_none() {
                fs::create_dir(&path)?;
                restore_mode(&path, slot_directory_mode(name))?;
            }
        }

        self.inputs.forget_overlay();
        self.is_reset = true;
        Ok(())
    }
}
