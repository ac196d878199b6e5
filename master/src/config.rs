//! The settings of a master: the TOML file, and the configuration of the core.
//!
//! The comments on the fields become doc/reference/settings.md.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ledger::{Genesis, MarketRules};
use node::SettingsError;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};
use wire::limit::{MIB, REPLICAS_DEFAULT, REPLICAS_MAX, SEGMENT_CHUNKS_MAX};
use wire::owner::NamedUser;
use wire::record::AdmittedKey;
use wire::{BootNonce, BuildName, ClientKey, Duration, NodeId};

/// The settings file.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Data directory: identity, log and snapshots.
    pub dir: PathBuf,
    /// Uuid for a new directory. Default: a random one.
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    #[schemars(with = "Option<String>")]
    pub node: Option<NodeId>,
    /// Display name of this node.
    pub name: String,
    /// This node's certificate with its secret key, in ZeroMQ format.
    pub certificate: PathBuf,
    /// Directory with the public certificates (`*.key`) of the first nodes and operators. The
    /// leader imports them into the log.
    pub certificates_dir: Option<PathBuf>,
    /// The Unix user who started the cluster, as `USER:ID`. The jobs of the account `operator` that
    /// have host options run as this user, until `zg user set-unix-user` changes that.
    #[serde(default, deserialize_with = "starter")]
    #[schemars(with = "Option<String>")]
    pub starter: Option<NamedUser>,
    /// Address of the control socket, such as `tcp://*:PORT` for all interfaces.
    pub bind: String,
    /// Host name or IP address at which other machines reach this node. Default: the host in
    /// `bind`. If that host is `*`, all of the machine's addresses are announced too, unless this
    /// setting is a loopback address. If that host is `0.0.0.0`, the default is the local address
    /// used to reach the masters.
    #[serde(default, deserialize_with = "node::settings::optional_host")]
    pub address: Option<String>,
    /// The full address that other nodes connect to, for cases where the port also differs from the
    /// port in `bind`. Overrides `address`.
    pub endpoint: Option<String>,
    /// Address of the socket for other masters. Required if there are several masters.
    pub raft_bind: Option<String>,
    /// The full address at which other masters reach the `raft_bind` socket. Overrides `address`.
    pub raft_endpoint: Option<String>,
    /// Address on which `/metrics` is served, such as `127.0.0.1:9100`. Default: none.
    pub metrics: Option<SocketAddr>,
    /// File with 64 hexadecimal digits, the same for all masters and storage nodes.
    pub receipt_key: PathBuf,
    /// The other masters to contact first. Masters that join later are found automatically.
    #[serde(default)]
    pub masters: Vec<Master>,
    /// Number of replicas of each file. Must be the same for all masters.
    #[serde(default = "default_replicas", deserialize_with = "replicas")]
    pub replicas: u32,
    /// Percentage of a budget at which running chunks are stopped, and their jobs held; at least
    /// 100, and the same for all masters.
    #[serde(
        default = "default_budget_stop_percent",
        deserialize_with = "budget_stop_percent"
    )]
    pub budget_stop_percent: u32,
    /// Minimum free disk space. Below it, new jobs are refused; below a quarter of it, all writes
    /// are refused.
    #[serde(default = "default_free_bytes_min")]
    pub free_bytes_min: u64,
    /// Directory for daily backups. The last seven are kept. Default: none.
    pub backup_dir: Option<PathBuf>,
    /// Time limits, and the interval of snapshots.
    #[serde(default)]
    pub timings: Timings,
    /// The records of ended chunks.
    #[serde(default)]
    pub records: Records,
    /// The initial state of the ledger; used once, when it is created.
    #[serde(default, deserialize_with = "genesis")]
    #[schemars(with = "Option<LedgerTable>")]
    pub ledger: Option<Genesis>,
    /// How long ended jobs and unused files are kept.
    #[serde(default)]
    pub retention: Retention,
    /// The text of the settings file, for backups.
    #[serde(skip)]
    pub text: String,
}

impl Config {
    pub fn load(path: &Path) -> Result<Self, SettingsError> {
        let mut config: Self = node::settings::load(path)?;
        let Self {
            dir,
            certificate,
            certificates_dir,
            receipt_key,
            backup_dir,
            ..
        } = &mut config;
        node::settings::resolve(
            path,
            [dir, certificate, receipt_key]
                .into_iter()
                .chain(certificates_dir)
                .chain(backup_dir),
        );
        config.text = node::text::read(path).unwrap_or_default();
        Ok(config)
    }
}

fn starter<'de, D: Deserializer<'de>>(from: D) -> Result<Option<NamedUser>, D::Error> {
    node::settings::text(from).map(Some)
}

/// Another master of the group.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Master {
    /// The master's uuid.
    #[serde(deserialize_with = "node::settings::text")]
    #[schemars(with = "String")]
    pub node: NodeId,
    /// Address of the master's socket for other masters.
    pub endpoint: String,
    /// The master's public key.
    #[serde(deserialize_with = "node::settings::public_key")]
    #[schemars(with = "String")]
    pub key: ClientKey,
}

/// The table `[ledger]`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct LedgerTable {
    /// Names and public keys of the accounts that operate the ledger.
    operators: BTreeMap<String, String>,
    /// Names and public keys of the accounts of gateways.
    gateways: BTreeMap<String, String>,
    /// Whether anyone with a key may create an account for it.
    open_registration: bool,
    /// Number of workers that monitor each market agreement.
    tester_count: usize,
    /// Number of blocks between changes of the testers; 0 = never.
    rotate_testers_every: u64,
    /// Number of blocks within which a worker must acknowledge an agreement.
    ack_blocks: u64,
    /// Number of blocks without a heartbeat after which a worker counts as down.
    heartbeat_window: u64,
    /// Whether to cancel a reservation unless all its nodes provide their workloads in time.
    cancel_unprovisioned: bool,
    /// Whether node owners may confirm only payments that the ledger contains.
    farmer_payment_proof: bool,
    /// Number of blocks between two recordings of a researcher's CPU time.
    meter_flush_ticks: u64,
}

impl Default for LedgerTable {
    fn default() -> Self {
        let usual = Genesis::new(Vec::new());
        Self {
            operators: BTreeMap::new(),
            gateways: BTreeMap::new(),
            open_registration: usual.is_registration_open,
            tester_count: usual.market.tester_count,
            rotate_testers_every: usual.market.rotate_testers_every,
            ack_blocks: usual.market.ack_blocks,
            heartbeat_window: usual.market.heartbeat_window,
            cancel_unprovisioned: usual.cancels_unprovisioned,
            farmer_payment_proof: usual.needs_payment_proof,
            meter_flush_ticks: usual.meter_flush_ticks,
        }
    }
}

fn genesis<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Genesis>, D::Error> {
    let wrong =
        |why: ledger::Rejection| serde::de::Error::custom(format!("[ledger]: {}", why.message));
    let table = LedgerTable::deserialize(from)?;
    let accounts = |table: &BTreeMap<String, String>| {
        let account =
            |(name, key): (&String, &String)| Ok((name.parse()?, ledger::public_key_of(key)?));
        table
            .iter()
            .map(account)
            .collect::<Result<Vec<_>, _>>()
            .map_err(wrong)
    };

    let operators = accounts(&table.operators)?;
    let gateways = accounts(&table.gateways)?;
    let usual = Genesis::new(operators);
    let genesis = Genesis {
        gateways,
        meter_flush_ticks: table.meter_flush_ticks,
        is_registration_open: table.open_registration,
        cancels_unprovisioned: table.cancel_unprovisioned,
        needs_payment_proof: table.farmer_payment_proof,
        market: MarketRules {
            tester_count: table.tester_count,
            rotate_testers_every: table.rotate_testers_every,
            ack_blocks: table.ack_blocks,
            heartbeat_window: table.heartbeat_window,
            ..MarketRules::default()
        },
        ..usual
    };

    genesis.check().map_err(wrong)?;
    Ok(Some(genesis))
}

fn default_replicas() -> u32 {
    REPLICAS_DEFAULT
}

fn replicas<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let replicas = u32::deserialize(from)?;
    if (1..=REPLICAS_MAX).contains(&replicas) {
        return Ok(replicas);
    }
    Err(serde::de::Error::custom(format!(
        "replicas is {replicas}, but must be between 1 and {REPLICAS_MAX}"
    )))
}

fn default_budget_stop_percent() -> u32 {
    110
}

fn budget_stop_percent<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let percent = u32::deserialize(from)?;
    if percent >= 100 {
        return Ok(percent);
    }
    Err(serde::de::Error::custom(format!(
        "budget_stop_percent is {percent}, but must be at least 100"
    )))
}

fn default_free_bytes_min() -> u64 {
    node::disk::MASTER_FREE_BYTES_MIN
}

/// Time limits, and the interval of snapshots.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Timings {
    /// Length of one Raft tick.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub tick_ms: Duration,
    /// Time without a heartbeat after which a worker may be declared lost.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub grace_ms: Duration,
    /// Time without a heartbeat after which a worker's runs are abandoned if they use the machine's
    /// paths or must not be repeated. Other runs are abandoned after a tenth of their age, bounded
    /// by `grace_ms` and this value.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub abandon_after_ms: Duration,
    /// Time without a heartbeat from the primary load balancer after which another one becomes
    /// primary.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub load_balancer_silence_ms: Duration,
    /// Minimum time between two changes of the primary load balancer.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub epoch_hold_down_ms: Duration,
    /// How long a watch without events stays open.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub watch_hold_ms: Duration,
    /// Results that arrive within this time share a log entry.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub results_interval_ms: Duration,
    /// Number of log entries between two snapshots.
    pub snapshot_entries: u64,
    /// Time between two blocks of the ledger, while it has offers, rentals or unpaid work.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub ledger_tick_ms: Duration,
    /// Time after which a running chunk is added to the usage. Paid chunks, and those near the end
    /// of a budget, are added five times as often.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub meter_ms: Duration,
    /// An ephemeral worker and its key are removed after one leader has received nothing from it
    /// for this long.
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub ephemeral_silence_ms: Duration,
    /// Half-life of an account's recent use. Accounts with less recent use are served first. The
    /// leader's value applies.
    #[serde(deserialize_with = "half_life")]
    pub half_life_ms: Duration,
}

fn half_life<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    const YEAR_MS: u64 = 366 * 24 * 3_600_000;

    let half_life_ms = u64::deserialize(from)?;
    if !(1_000..=YEAR_MS).contains(&half_life_ms) {
        return Err(serde::de::Error::custom(format!(
            "half_life_ms is {half_life_ms}, but must be from 1000 (a second) to {YEAR_MS} (a year)"
        )));
    }
    Ok(Duration::from_millis(half_life_ms))
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            tick_ms: Duration::from_millis(30),
            grace_ms: Duration::from_secs(5),
            abandon_after_ms: Duration::from_secs(300),
            load_balancer_silence_ms: Duration::from_millis(600),
            epoch_hold_down_ms: Duration::from_secs(3),
            watch_hold_ms: Duration::from_secs(1),
            results_interval_ms: Duration::from_millis(5),
            snapshot_entries: 10_000,
            ledger_tick_ms: Duration::from_secs(1),
            meter_ms: Duration::from_secs(50),
            ephemeral_silence_ms: Duration::from_secs(600),
            half_life_ms: wire::recent_use::HALF_LIFE_DEFAULT,
        }
    }
}

/// How records of ended chunks are kept and archived.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Records {
    /// Number of chunks per archive file.
    #[serde(deserialize_with = "segment_chunks")]
    pub segment_chunks: u32,
    /// Maximum memory for records that are not archived. At this limit, results must wait.
    pub bytes_max: u64,
    /// Bytes of the ledger's journal that masters collect before they store them as a file.
    pub journal_bytes: std::num::NonZeroUsize,
}

impl Default for Records {
    fn default() -> Self {
        let Limits {
            segment_chunks,
            record_bytes_max,
            journal_bytes_max,
            ..
        } = Limits::default();
        let journal_bytes = journal_bytes_max.try_into().expect("it is not zero");
        Self {
            segment_chunks,
            bytes_max: record_bytes_max,
            journal_bytes,
        }
    }
}

/// How long ended jobs and unused files are kept.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    /// If set, all ended jobs are deleted after this time, with their code and outputs, unless
    /// `zg job keep` exempts them. Otherwise a job is deleted after 30 days, but not before its
    /// owner has downloaded its result files.
    #[serde(deserialize_with = "node::settings::optional_seconds")]
    pub jobs_s: Option<Duration>,
    /// Unused files are deleted after this time, unless they are pinned.
    #[serde(deserialize_with = "node::settings::seconds")]
    pub idle_files_s: Duration,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            jobs_s: None,
            idle_files_s: Duration::from_hours(24),
        }
    }
}

impl Retention {
    /// How long after its end a job expires.
    pub(crate) fn jobs(&self) -> Duration {
        self.jobs_s.unwrap_or(Duration::from_hours(30 * 24))
    }

    /// True if a job does not expire before its result files have been downloaded.
    pub(crate) fn awaits_downloads(&self) -> bool {
        self.jobs_s.is_none()
    }
}

fn segment_chunks<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let chunks = u32::deserialize(from)?;
    if (1..=SEGMENT_CHUNKS_MAX).contains(&chunks) {
        return Ok(chunks);
    }
    Err(serde::de::Error::custom(format!(
        "segment_chunks is {chunks}, but must be between 1 and {SEGMENT_CHUNKS_MAX}"
    )))
}

/// Returns the build name that `build.rs` has computed.
pub fn compiled_build() -> BuildName {
    env!("BUILD_NAME")
        .parse()
        .expect("the version is a valid part of a name")
}

/// The configuration of a core.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub node: NodeId,
    pub boot: BootNonce,
    /// The build of this program.
    pub build: BuildName,
    /// The installed build, if it differs from the running one.
    pub next_build: Option<BuildName>,
    /// See `NodeRecord::program_trouble`.
    pub program_trouble: Option<String>,
    /// See `NodeRecord::server_keys`.
    pub server_keys: Vec<ClientKey>,
    /// The initial masters of the group, including this one. Empty if this master joins an existing
    /// group.
    pub members: Vec<NodeId>,
    /// Seed for election timeouts, so that simulations are reproducible.
    pub seed: u64,
    /// This master's name in the list of nodes.
    pub name: String,
    pub endpoint: String,
    /// Address at which other masters reach this one. If it is empty, no master can be added to the
    /// group.
    pub raft_endpoint: String,
    pub public_key: ClientKey,
    /// The secret half of `public_key`. It opens this master's share of the key that encrypts
    /// secrets.
    pub secret_key: [u8; 32],
    pub pid: u32,
    /// The keys of the first nodes and operators, from this master's certificate directory.
    pub seeds: Vec<AdmittedKey>,
    /// See `Config::starter`.
    pub starter: Option<NamedUser>,
    /// The key that verifies the receipts with which storage nodes confirm uploads.
    pub receipt_key: [u8; 32],
    /// Number of replicas of each file.
    pub replicas: u32,
    /// See `Config::budget_stop_percent`.
    pub budget_stop_percent: u32,
    /// Initial state of the ledger, without the cluster's uuid. `None` if the cluster has no
    /// ledger.
    pub genesis: Option<Genesis>,
    pub timings: Timings,
    pub retention: Retention,
    pub limits: Limits,
    /// The text of the settings file, for backups.
    pub settings: String,
}

impl CoreConfig {
    /// A group of one master with default settings.
    pub fn new(node: NodeId, boot: BootNonce, receipt_key: [u8; 32]) -> Self {
        Self {
            node,
            boot,
            build: compiled_build(),
            next_build: None,
            program_trouble: None,
            server_keys: Vec::new(),
            members: vec![node],
            seed: boot.0,
            name: String::from("master"),
            endpoint: String::new(),
            raft_endpoint: String::new(),
            public_key: ClientKey::default(),
            secret_key: [0; 32],
            pid: 0,
            seeds: Vec::new(),
            starter: None,
            receipt_key,
            replicas: REPLICAS_DEFAULT,
            budget_stop_percent: default_budget_stop_percent(),
            genesis: None,
            timings: Timings::default(),
            retention: Retention::default(),
            limits: Limits::default(),
            settings: String::new(),
        }
    }
}

/// Limits of a core's memory. Requests beyond a limit are answered with `busy`.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of requests that are accepted but not yet applied.
    pub backlog_max: usize,
    /// Maximum total size of the requests in the backlog, in bytes.
    pub backlog_bytes_max: usize,
    /// Maximum size of a log entry in bytes, unless a single request is larger.
    pub entry_bytes_max: usize,
    /// Maximum number of registered nodes.
    pub nodes_max: usize,
    /// Maximum number of open watches.
    pub watches_max: usize,
    /// Maximum number of requests that wait for the confirmation that this master is still the
    /// leader.
    pub reads_max: usize,
    /// Maximum size in bytes of the past events that watchers can fetch.
    pub event_bytes_max: usize,
    /// Maximum size in bytes of the log entries between two snapshots.
    pub snapshot_log_bytes_max: usize,
    /// Number of entries from before a snapshot that are kept for followers that lag slightly.
    pub log_entries_kept: u64,
    /// Maximum total size of the entries kept from before a snapshot, in bytes.
    pub log_entry_bytes_kept: usize,
    /// Number of chunks per archive file. Smaller jobs are archived only on request, or if
    /// `record_bytes_max` requires it.
    pub segment_chunks: u32,
    /// Maximum size in bytes of the records that are not archived. Above half of this, jobs and
    /// segments are archived early.
    pub record_bytes_max: u64,
    /// Maximum size in bytes of the definitions of ended jobs that are kept in memory. Older
    /// definitions move to files.
    pub definition_bytes_max: usize,
    /// Maximum number of rows of recorded work per ledger shard. A shard with more rows is
    /// archived.
    pub shard_rows_max: usize,
    /// Maximum size in bytes of the ledger's journal in memory. At this size, the records move to a
    /// file.
    pub journal_bytes_max: usize,
    /// Log size in bytes up to which entries are kept for lagging followers. Beyond it, they
    /// receive a snapshot.
    pub log_bytes_kept_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            backlog_max: 65_536,
            backlog_bytes_max: 32 * MIB,
            entry_bytes_max: MIB,
            nodes_max: 65_536,
            watches_max: 65_536,
            reads_max: 65_536,
            event_bytes_max: 64 * MIB,
            snapshot_log_bytes_max: 64 * MIB,
            log_entries_kept: 1_000,
            log_entry_bytes_kept: 16 * MIB,
            segment_chunks: SEGMENT_CHUNKS_MAX,
            record_bytes_max: 256 * MIB as u64,
            definition_bytes_max: 16 * MIB,
            shard_rows_max: 4096,
            journal_bytes_max: MIB,
            log_bytes_kept_max: 128 * MIB,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> String {
        "dir = 'data'\nname = 'm1'\ncertificate = 'own'\nbind = 'tcp://0.0.0.0:7001'\nreceipt_key = 'key'\n".into()
    }

    fn load(text: &str) -> Result<Config, SettingsError> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("master.toml");
        std::fs::write(&path, text).expect("written");
        Config::load(&path)
    }

    #[test]
    fn unknown_settings_are_refused() {
        let config = load(&example()).expect("valid settings");
        assert_eq!((config.name.as_str(), config.node), ("m1", None));
        assert!(
            load(&format!("bidn = 1\n{}", example()))
                .expect_err("unknown key")
                .to_string()
                .contains("bidn")
        );
    }

    #[test]
    fn segment_chunks_beyond_the_limit_is_refused() {
        let refused = load(&format!(
            "{}\n[records]\nsegment_chunks = 65537\n",
            example()
        ))
        .expect_err("invalid value");
        assert!(
            refused
                .to_string()
                .contains("segment_chunks is 65537, but must be between 1 and 65536"),
            "{refused}"
        );
    }
}
