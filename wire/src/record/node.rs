//! The records of nodes.

use std::collections::BTreeMap;

use super::AdmittedKey;
use super::job::RunLoad;
use crate::capability_report::TEXT_SIZE_MAX;
use crate::file_systems::{Machine, MachineError};
use crate::limit::{GPUS_MAX, LABELS_MAX};
use crate::machine_use::MachineUse;
use crate::resources::{NamedAmounts, Resources, WordError, check_word};
use crate::{
    AccountId, BootNonce, BuildName, ClientKey, DecodeError, NodeId, NodeState, Reader, Record,
    Role, SandboxLevel, WallTime, bytes_text,
};

/// The masters' record of a node.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NodeRecord {
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub role: Role,
    #[bilrost(3)]
    pub state: NodeState,
    #[bilrost(4)]
    pub boot: BootNonce,
    #[bilrost(5)]
    pub public_key: ClientKey,
    #[bilrost(6)]
    pub pid: u32,
    /// Thousandths of a cpu.
    #[bilrost(7)]
    pub cpus_milli: u32,
    /// Memory in bytes.
    #[bilrost(8)]
    pub memory: u64,
    #[bilrost(9)]
    pub is_leader: bool,
    #[bilrost(10)]
    pub is_primary: bool,
    /// True for a master that does not vote yet.
    #[bilrost(11)]
    pub is_learner: bool,
    /// Workers: how programs are isolated from the machine.
    #[bilrost(12)]
    pub sandbox: SandboxLevel,
    #[bilrost(13)]
    pub name: String,
    /// Endpoint of the control socket. It may have several hosts, joined by `+`.
    #[bilrost(14)]
    pub endpoint: String,
    /// Endpoint for file transfers. For a master, the endpoint that other masters connect to. Empty
    /// if there is none.
    #[bilrost(15)]
    pub bulk_endpoint: String,
    #[bilrost(16)]
    pub placement: Placement,
    /// Workers: the only account whose jobs the worker runs; `None` if it runs the jobs of all
    /// accounts.
    #[bilrost(17)]
    pub account: Option<AccountId>,
    #[bilrost(18)]
    pub health: NodeHealth,
    #[bilrost(19)]
    pub offer: WorkerOffer,
    /// True for a worker that has shut down and holds no chunks. Only drained workers keep their
    /// record then.
    #[bilrost(20)]
    pub has_left: bool,
    /// The version of the node's program.
    #[bilrost(21)]
    pub version: String,
    /// Masters: the installed build, if it is not the one that runs.
    #[bilrost(22)]
    pub next_build: Option<BuildName>,
    /// Workers: true if this boot finishes its running chunks, and then starts the installed
    /// program.
    #[bilrost(23)]
    pub is_restarting: bool,
    /// Why a master has no copy of a program, or why a worker does not run the installed one.
    #[bilrost(24)]
    pub program_trouble: Option<String>,
    /// For the master of a server: the other keys in the server's directory. They belong to its
    /// load balancer, storage node and gateway, and to the operator who created the cluster there.
    #[bilrost(tag(25), encoding(packed))]
    pub server_keys: Vec<ClientKey>,
}

/// What a worker offers besides CPUs and memory. Other nodes have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkerOffer {
    /// Number of GPUs.
    #[bilrost(1)]
    pub gpus: u32,
    /// The sizes of the worker's own pools.
    #[bilrost(2)]
    pub pools: NamedAmounts,
    #[bilrost(3)]
    pub labels: BTreeMap<String, String>,
    #[bilrost(4)]
    pub runs_containers: bool,
    /// The memory, in bytes, that is accounted for a chunk without a memory limit.
    #[bilrost(5)]
    pub default_memory: u64,
    /// The time at which the worker stops; `None` if it has no end time.
    #[bilrost(6)]
    pub ends_at: Option<WallTime>,
    /// True if cgroups limit the memory of programs.
    #[bilrost(7)]
    pub limits_memory: bool,
    /// True if cgroups limit the CPU time of programs.
    #[bilrost(8)]
    pub limits_cpus: bool,
    /// The name of the allocation that the worker runs in, if an allocator has started it.
    #[bilrost(9)]
    pub allocation: Option<String>,
    /// True if the worker can build the sandbox for jobs of accounts other than its owner.
    #[bilrost(10)]
    pub isolates: bool,
    /// The name or address at which the ports of the worker's containers are reached.
    #[bilrost(11)]
    pub host: String,
    /// True if the worker has no sandbox, FUSE or overlays, and so cannot mount the workspace of a
    /// job.
    #[bilrost(12)]
    pub copies_workspaces: bool,
    /// See `job::WorkerKind::worth_milli`. Defaults to the worker's CPUs, plus 16 for each GPU.
    #[bilrost(13)]
    pub worth_milli: Option<u32>,
    /// The CPUs reserved for each free GPU, in thousandths. Defaults to one CPU.
    #[bilrost(14)]
    pub gpu_keeps_cpus_milli: Option<u32>,
    /// The fraction of its memory share that is reserved for each free GPU, in thousandths.
    /// Defaults to half.
    #[bilrost(15)]
    pub gpu_keeps_memory_milli: Option<u32>,
    /// The worker's machine and Unix user, as of its start.
    #[bilrost(16)]
    pub machine: Machine,
}

/// A rule that the offer of a worker, or the plan of an allocator, breaks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OfferError {
    #[error("a worker can have at most {GPUS_MAX} GPUs, and {LABELS_MAX} resources and labels")]
    TooLarge,
    #[error("'{0}' is not a host name or an address")]
    Host(String),
    #[error("a fix can have at most {TEXT_SIZE_MAX} bytes")]
    FixTooLong,
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(transparent)]
    Word(#[from] WordError),
}

impl WorkerOffer {
    /// Returns the rule that the offer breaks, if any.
    pub fn check(&self) -> Result<(), OfferError> {
        if self.gpus > GPUS_MAX || self.pools.len() + self.labels.len() > LABELS_MAX {
            return Err(OfferError::TooLarge);
        }
        self.machine.check()?;
        self.allocation
            .iter()
            .try_for_each(|name| check_word("the name of an allocation", name))?;
        if !self
            .host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte))
        {
            return Err(OfferError::Host(bytes_text(self.host.as_bytes())));
        }
        self.pools
            .keys()
            .try_for_each(|name| check_word("the name of a resource", name))?;
        self.labels
            .iter()
            .flat_map(|(key, value)| [key, value])
            .try_for_each(|word| check_word("part of a label", word))?;
        Ok(())
    }
}

impl NodeRecord {
    /// Returns true if this worker runs the jobs of `owner`.
    pub fn serves(&self, owner: AccountId) -> bool {
        self.account.is_none_or(|only| only == owner)
    }

    /// Returns true if this worker can isolate the jobs of other accounts from its owner.
    pub fn can_be_sold(&self) -> bool {
        self.offer.isolates
    }

    /// Creates the record of a node that is up. All other values are zero or empty.
    pub fn new(node: NodeId, role: Role) -> Self {
        Self {
            node,
            role,
            state: NodeState::Up,
            boot: BootNonce::NONE,
            public_key: ClientKey::default(),
            pid: 0,
            cpus_milli: 0,
            memory: 0,
            is_leader: false,
            is_primary: false,
            is_learner: false,
            sandbox: SandboxLevel::None,
            name: String::new(),
            endpoint: String::new(),
            bulk_endpoint: String::new(),
            placement: Placement::default(),
            account: None,
            health: NodeHealth::default(),
            offer: WorkerOffer::default(),
            has_left: false,
            version: String::new(),
            next_build: None,
            is_restarting: false,
            program_trouble: None,
            server_keys: Vec::new(),
        }
    }
}

/// The settings of a storage node that decide which files it gets. Other nodes have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Placement {
    /// Share of the files that the node gets, relative to the weights of the others; 0 counts as 1.
    #[bilrost(1)]
    pub weight: u32,
    /// Name of a rack or server room that can fail as a whole. Replicas of a file are placed in
    /// different domains. Empty if not set.
    #[bilrost(2)]
    pub failure_domain: String,
}

/// Current condition of a node, as the leader sees it. It is not replicated, so all fields are zero
/// in the log.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct NodeHealth {
    /// Lower bound on the time since the last heartbeat, in milliseconds.
    #[bilrost(1)]
    pub silent_ms: u64,
    /// Masters and load balancers: log entries that the node has not received yet.
    #[bilrost(2)]
    pub entries_behind: u64,
    /// Workers: number of running chunks.
    #[bilrost(3)]
    pub chunks_running: u64,
    /// Workers: the resources that the running chunks have requested.
    #[bilrost(4)]
    pub held: Resources,
    /// Workers: the actual usage of the running chunks; `None` if it is not measured.
    #[bilrost(5)]
    pub load: Option<RunLoad>,
    /// Workers: true if chunks keep failing on this worker, but not on others.
    #[bilrost(6)]
    pub is_suspect: bool,
    #[bilrost(7)]
    pub disk: DiskState,
    /// Workers and storage nodes: the disk space; `None` if it has not been reported.
    #[bilrost(8)]
    pub space: Option<DiskSpace>,
    /// Workers: see `CapabilityReport::health_failure`.
    #[bilrost(9)]
    pub failure: Option<String>,
    /// Workers: the total use of the machine; `None` if it has not been reported.
    #[bilrost(10)]
    pub machine_use: Option<MachineUse>,
    /// Storage nodes: see `WorkerStatus::damaged_files`.
    #[bilrost(11)]
    pub damaged_files: u32,
}

/// The nodes in a `node_welcome`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct NodeList {
    #[bilrost(1)]
    pub nodes: Vec<NodeRecord>,
}

impl NodeRecord {
    /// Reads the body of a `node_welcome`: nodes, then `num_keys` keys.
    pub fn decode_all(
        body: &[u8],
        num_keys: u32,
    ) -> Result<(Vec<Self>, Vec<AdmittedKey>), DecodeError> {
        let keys_size = num_keys as usize * size_of::<AdmittedKey>();
        let incomplete = DecodeError::Body {
            what: "a list of keys is incomplete",
        };
        let (nodes, keys) = body.split_at(body.len().checked_sub(keys_size).ok_or(incomplete)?);
        let records = NodeList::from_record_lenient(nodes)?.nodes;
        Ok((
            records,
            Reader::new(keys).slice(num_keys as usize)?.to_vec(),
        ))
    }
}

/// Whether a node can write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Enumeration)]
pub enum DiskState {
    #[default]
    Ok = 0,
    /// There is too little disk space for new work.
    Full = 1,
    /// A write has been pending for seconds.
    Stalled = 2,
}

impl DiskState {
    pub fn of(is_full: bool, is_stalled: bool) -> Self {
        match (is_full, is_stalled) {
            (true, _) => Self::Full,
            (false, true) => Self::Stalled,
            (false, false) => Self::Ok,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Full => "full",
            Self::Stalled => "stalled",
        }
    }
}

/// The file system on which a node keeps its files, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct DiskSpace {
    /// Bytes available to users other than root.
    #[bilrost(1)]
    pub free: u64,
    #[bilrost(2)]
    pub size: u64,
}
