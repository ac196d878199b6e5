//! The environment of a simulated process: its settings, its disk, and its effects during one turn.

use wire::{
    BootNonce, BuildName, ClientKey, Duration, Instant, MasterAddress, NodeId, PeerId, Role,
    WallTime,
};

use crate::disk::{MasterDisk, StorageDisk};
use crate::hardware::Hardware;
use crate::network::{self, Host};
use crate::process::RunJournal;
use crate::random::Random;

pub type SimFrames = Vec<Vec<u8>>;

/// The settings of a process.
#[derive(Clone, Debug)]
pub struct SimSettings {
    pub host: Host,
    pub node: NodeId,
    pub boot: BootNonce,
    pub name: String,
    /// The number from which the process counts its file transfers. Differs for each boot.
    pub number_base: u64,
    pub masters: Vec<Host>,
    /// The node ids of all machines, by host.
    pub nodes: Vec<NodeId>,
    pub load_balancers: Vec<Host>,
    /// The machine's resources. Only used by workers.
    pub hardware: Hardware,
    /// Maximum size in bytes of the past events that a master keeps for watchers; `None` picks a
    /// random size.
    pub event_bytes_max: Option<usize>,
    /// See `Settings::snapshot_entries`.
    pub snapshot_entries: Option<u64>,
    pub replicas: u32,
    /// True in runs with random requests. Masters then have a ledger, and workers frequently save
    /// the output of running programs. Scenarios disable both, because the extra log entries would
    /// disturb their assertions.
    pub is_random: bool,
    pub half_life: Duration,
    /// The roles of all machines, by host.
    pub roles: Vec<Role>,
    pub key: ClientKey,
    /// Masters only: the installed build. They retain all other builds.
    pub installed: BuildName,
    /// The highest generation that an earlier boot has seen.
    pub generation: u64,
}

/// Returns the build with this number. All builds behave the same, except that `BROKEN_BUILD`
/// cannot load a snapshot.
pub fn build(number: u8) -> BuildName {
    format!("{}+{number}", wire::health::VERSION)
        .parse()
        .expect("it is a valid name")
}

pub const BROKEN_BUILD: u8 = 9;

/// Returns the public key of a host.
pub fn key(host: Host) -> ClientKey {
    ClientKey([host.0 as u8 + 1; 32])
}

/// Returns the peer id of a master, and its address as other processes have it in their settings.
pub(crate) fn master(host: Host) -> (PeerId, MasterAddress) {
    (
        network::server(host),
        MasterAddress {
            endpoint: network::endpoint(host),
            key: key(host),
        },
    )
}

/// Connects to a master that is not in the settings.
pub(crate) fn connect(address: &MasterAddress) -> PeerId {
    network::server(network::host_at(&address.endpoint).expect("all endpoints are simulated"))
}

pub const RECEIPT_KEY: [u8; 32] = [7; 32];

/// Time that a disk needs for each operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskPace {
    pub min: Duration,
    pub max: Duration,
}

impl DiskPace {
    pub const FAST: Self = Self {
        min: Duration::from_micros(100),
        max: Duration::from_millis(2),
    };
    pub const SLOW: Self = Self {
        min: Duration::from_millis(5),
        max: Duration::from_millis(400),
    };

    pub fn draw(&self, random: &mut Random) -> Duration {
        Duration::from_micros(
            random.between(self.min.as_micros() as u64, self.max.as_micros() as u64 + 1),
        )
    }
}

/// The environment of a process during one turn, and the actions that it requests.
pub struct TurnContext<'a> {
    pub now: Instant,
    pub wall: WallTime,
    pub random: &'a mut Random,
    pub disk_pace: DiskPace,
    pub is_disk_full: bool,
    pub journal: &'a mut RunJournal,
    /// Messages to send, in order.
    pub sent: Vec<(PeerId, SimFrames)>,
    /// Timers to set: the time, and a number for `Process::due`.
    pub due: Vec<(Instant, u64)>,
    /// True if a program has crashed the machine.
    pub crashes_machine: bool,
    /// The reason why the process halts.
    pub halted: Option<String>,
    /// True if the process replaces itself with another program.
    pub starts_afresh: bool,
    /// A generation to save for the next boots.
    pub generation: Option<u64>,
    /// True if notes are printed.
    pub is_traced: bool,
}

impl TurnContext<'_> {
    pub fn send(&mut self, to: PeerId, frame: Vec<u8>) {
        self.sent.push((to, vec![frame]));
    }

    /// Adds a line to the trace, if there is one.
    pub fn note(&self, notes: &mut Vec<String>, line: impl FnOnce() -> String) {
        if self.is_traced {
            notes.push(line());
        }
    }

    pub fn after(&mut self, delay: Duration, number: u64) {
        self.due.push((self.now + delay, number));
    }
}

/// The state of a machine that survives a crash.
#[derive(Debug)]
pub enum MachineDisk {
    Master(MasterDisk),
    Storage(StorageDisk),
    /// For roles without simulated durable state.
    None,
}
