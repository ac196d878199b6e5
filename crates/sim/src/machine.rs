//! A simulated machine: its process, its disk, and the events that wait while it is paused.

use wire::{BootNonce, Instant, NodeId, Role, WallTime};

use crate::context::{DiskPace, MachineDisk, TurnContext};
use crate::disk::MasterDisk;
use crate::hardware::Hardware;
use crate::network::Host;
use crate::process::RunJournal;
use crate::random::Random;
use crate::role::Process;
use crate::schedule::Scheduled;

/// Wall time at the start.
pub(crate) const EPOCH_WALL_US: u64 = 1_800_000_000_000_000;

#[derive(Debug)]
pub struct Machine {
    pub host: Host,
    pub role: Role,
    pub node: NodeId,
    pub name: String,
    /// The machine's resources. Only used by workers.
    pub hardware: Hardware,
    /// Number of processes started so far.
    pub boots: u32,
    /// Value of `boots` when the machine's disk was last wiped. The process counts its boots from
    /// there.
    pub(crate) boots_forgotten: u32,
    pub boot: BootNonce,
    pub process: Option<Process>,
    pub(crate) disk: MachineDisk,
    pub disk_pace: DiskPace,
    pub is_disk_full: bool,
    /// True if the machine crashes during the next write to its log.
    pub crashes_on_write: bool,
    /// True if the machine's disk was corrupted on purpose, so its core is not checked.
    pub is_corrupted: bool,
    /// True for a master that a restore has left behind. Such a master is not checked.
    pub is_former: bool,
    /// True for a worker that does not know an option of the jobs named `NEWER_JOB`.
    pub is_older_release: bool,
    /// The number of the installed build.
    pub installed: u8,
    /// The highest generation that the machine's process has saved.
    pub generation: u64,
    /// True while the process is paused, as by SIGSTOP. Its events are queued meanwhile.
    pub is_paused: bool,
    pub(crate) waiting: Vec<Scheduled>,
    /// The next deadline of the machine's process.
    pub(crate) deadline: Option<Instant>,
    /// True if notes are printed.
    pub is_traced: bool,
    /// Error of the machine's wall clock, in microseconds.
    pub wall_offset_us: i64,
}

impl Machine {
    pub(crate) fn new(
        host: Host,
        role: Role,
        node: NodeId,
        name: String,
        disk: MachineDisk,
    ) -> Self {
        Self {
            host,
            role,
            node,
            name,
            hardware: Hardware::with_cpus(2),
            boots: 0,
            boots_forgotten: 0,
            boot: BootNonce::NONE,
            process: None,
            disk,
            disk_pace: DiskPace::FAST,
            is_disk_full: false,
            crashes_on_write: false,
            is_corrupted: false,
            is_former: false,
            is_older_release: false,
            installed: 0,
            generation: 0,
            is_paused: false,
            waiting: Vec::new(),
            deadline: None,
            is_traced: false,
            wall_offset_us: 0,
        }
    }

    pub(crate) fn context<'a>(
        &self,
        now: Instant,
        random: &'a mut Random,
        journal: &'a mut RunJournal,
    ) -> TurnContext<'a> {
        TurnContext {
            now,
            wall: WallTime((EPOCH_WALL_US + now.0).saturating_add_signed(self.wall_offset_us)),
            random,
            disk_pace: self.disk_pace,
            is_disk_full: self.is_disk_full,
            journal,
            sent: Vec::new(),
            due: Vec::new(),
            crashes_machine: false,
            halted: None,
            starts_afresh: false,
            generation: None,
            is_traced: self.is_traced,
        }
    }

    /// Returns the disk of a master, even while its process is down.
    pub fn master_disk(&self) -> Option<&MasterDisk> {
        match (&self.process, &self.disk) {
            (Some(Process::Master(shell)), _) => Some(&shell.disk),
            (None, MachineDisk::Master(disk)) => Some(disk),
            _ => None,
        }
    }

    /// Flips a bit in the last log entry while the process is down.
    pub fn corrupt_log(&mut self) {
        let MachineDisk::Master(disk) = &mut self.disk else {
            panic!("{} is not a stopped master", self.name)
        };
        disk.corrupt_log();
        self.is_corrupted = true;
    }

    /// Deletes everything on a master's disk while the process is down, including the boot count.
    pub fn wipe(&mut self) {
        assert!(
            matches!(self.disk, MachineDisk::Master(_)),
            "{} is not a stopped master",
            self.name
        );
        self.disk = MachineDisk::Master(MasterDisk::default());
        self.boots_forgotten = self.boots;
        self.is_corrupted = true;
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }
}
