//! The settings of a worker's core, and its fixed limits.

pub use sandbox::outcome::RESULT_HOLD;
use wire::Instant;
use wire::capabilities::Capabilities;
use wire::record::WorkerOffer;
use wire::{
    BootNonce, ClientKey, Duration, Executor, JobId, MasterAddress, NodeId, PeerId, SandboxLevel,
    WallTime,
};

/// Maximum number of ended chunks with unconfirmed results. At this limit, the worker's credit
/// is 0.
pub const UNCONFIRMED_MAX: usize = 65_536;
/// Maximum number of ranges in the queue. Further requests are answered with `busy`.
pub const QUEUED_RANGES_MAX: usize = 8192;
/// Maximum number of jobs whose details a worker keeps.
pub const JOBS_MAX: usize = 512;
/// Maximum number of unanswered kills.
pub const KILLS_MAX: usize = 1024;

/// Interval at which the reports of a slot are read while it runs a range.
pub const RANGE_READ_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum duration of a run whose result is held back.
pub const HELD_DURATION_MIN: Duration = Duration::from_secs(1);
/// Maximum time between SIGTERM and SIGKILL when the worker stops. Batch systems kill the worker
/// after about 30 s.
pub const STOP_GRACE_MAX: Duration = Duration::from_secs(20);
/// How long a stopping worker waits for its last results, from the end of its last program, before
/// it returns all its chunks.
pub const RETURN_DELAY_MAX: Duration = Duration::from_secs(1);
/// How long a worker that has reached its end time waits for the results of its last runs to be
/// confirmed.
pub const END_WAIT_MAX: Duration = Duration::from_secs(30);
/// Memory assumed for a chunk without a memory limit, in bytes, unless the settings override it.
pub const DEFAULT_MEMORY: u64 = 256 << 20;
/// How long the files of a run may still be read after it was canceled or has reached its time
/// limit.
pub const COLLECT_TIME_MAX: Duration = Duration::from_secs(60);

/// A server to connect to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerAddress {
    pub endpoint: String,
    /// The server's public key; `None` on a local socket.
    pub key: Option<ClientKey>,
}

/// A run that was interrupted when the worker's previous process ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeftRun {
    pub job: JobId,
    pub chunk: u32,
    pub attempt: u32,
    pub started_at: WallTime,
    /// Time at which the run's outputs were found.
    pub found_at: WallTime,
}

/// The identity, resources, servers and intervals of a worker.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// See `NodeRecord::program_trouble`.
    pub program_trouble: Option<String>,
    pub node: NodeId,
    pub boot: BootNonce,
    pub name: String,
    /// The public key of the worker's certificate.
    pub public_key: ClientKey,
    /// The worker's own control socket; empty if it binds none.
    pub endpoint: String,
    pub pid: u32,
    /// Number of CPUs offered to chunks.
    pub slots: u32,
    /// The numbers of the CPUs that programs may use. Empty = programs are not pinned.
    pub cpus: Vec<u32>,
    /// Memory offered to chunks, in bytes.
    pub memory: u64,
    /// Everything else that the worker offers. `runs_containers` is derived from `containers`.
    pub offer: WorkerOffer,
    /// The time of `offer.ends_at` on the monotonic clock.
    pub ends_at: Option<Instant>,
    /// The worker leaves after this time without chunks; `None` = never.
    pub idle_max: Option<Duration>,
    /// The worker leaves after this time without a leader; `None` = never.
    pub leaderless_max: Option<Duration>,
    /// The executor for chunks with a container image. `None` = this worker cannot run them.
    pub containers: Option<Executor>,
    /// The sandbox level of programs that run without a container.
    pub sandbox: SandboxLevel,
    /// The capabilities that the worker detected at startup.
    pub capabilities: Capabilities,
    /// True if the worker runs only the jobs of the account that invited it, even with an
    /// invitation for all accounts.
    pub serves_one_account: bool,
    /// True if the machine has bash.
    pub has_bash: bool,
    /// True if the worker may be unable to switch to a job's Unix user. Each job is then staged
    /// first.
    pub checks_users: bool,
    /// True if the process that stops the worker may signal its programs too. See `RESULT_HOLD`.
    pub holds_results: bool,
    /// Connections to the masters listed in the settings, in the same order.
    pub masters: Vec<(PeerId, MasterAddress)>,
    /// The highest generation of the cluster that an earlier boot has seen.
    pub generation: u64,
    pub load_balancers: Vec<ServerAddress>,
    pub heartbeat_interval: Duration,
    /// Unconfirmed results are resent after this interval. It doubles each time, up to
    /// `resend_interval_max`.
    pub resend_interval_min: Duration,
    pub resend_interval_max: Duration,
    /// Maximum time between SIGTERM and SIGKILL, whatever a job asks for.
    pub grace_max: Duration,
    /// Delay before a small change of the credit is sent to load balancers, so that several changes
    /// share a message.
    pub capacity_delay: Duration,
    /// Minimum time between batches of results, unless no more results are expected.
    pub result_delay: Duration,
    /// Programs that start within this time are reported in one heartbeat.
    pub start_report_delay: Duration,
    /// Details and inputs of a job without chunks on this worker are kept this long.
    pub job_idle_max: Duration,
    /// Age at which storage receipts are no longer used. Storage nodes keep unrecorded uploads
    /// twice as long.
    pub receipt_age_max: Duration,
    /// Interval at which the standard output and error of running programs are saved.
    pub save_interval: Duration,
    /// Runs left by the previous process, whose outputs are being uploaded. Numbered from 1.
    pub left: Vec<LeftRun>,
}

impl CoreConfig {
    /// Settings with the default intervals, 4 GiB of memory and no servers.
    pub fn new(node: NodeId, boot: BootNonce, slots: u32) -> Self {
        Self {
            program_trouble: None,
            node,
            boot,
            name: String::new(),
            public_key: ClientKey::default(),
            endpoint: String::new(),
            pid: 0,
            slots,
            cpus: (0..slots).collect(),
            memory: 4 << 30,
            offer: WorkerOffer {
                default_memory: DEFAULT_MEMORY,
                ..WorkerOffer::default()
            },
            ends_at: None,
            idle_max: None,
            leaderless_max: None,
            containers: Some(Executor::Crun),
            sandbox: SandboxLevel::None,
            capabilities: Capabilities::default(),
            serves_one_account: false,
            has_bash: false,
            checks_users: false,
            holds_results: true,
            masters: Vec::new(),
            generation: 0,
            load_balancers: Vec::new(),
            heartbeat_interval: Duration::from_secs(1),
            resend_interval_min: Duration::from_secs(1),
            resend_interval_max: Duration::from_secs(5),
            grace_max: Duration::from_secs(120),
            capacity_delay: Duration::from_millis(50),
            start_report_delay: Duration::from_millis(2),
            result_delay: Duration::from_millis(20),
            job_idle_max: Duration::from_secs(60),
            receipt_age_max: Duration::from_secs(1_800),
            save_interval: Duration::from_secs(30),
            left: Vec::new(),
        }
    }
}
