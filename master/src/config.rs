//! The settings of a master: the TOML file, and the configuration of the core.
//!
//! ```toml
//! dir = "/var/lib/ziggurat/master"         # data directory: identity, log, snapshots
//! name = "m1"                              # shown to users
//! # node = "6e4cd0a6-…"                    # uuid for a new data directory; random by default
//! certificate = "keys/m1.key_secret"       # this master's certificate with its secret key (ZeroMQ format)
//! # certificates_dir = "keys"              # public certificates (*.key) of the first nodes and operators
//! bind = "tcp://0.0.0.0:7001"              # address of the control socket
//! # endpoint = "tcp://10.0.0.1:7001"       # address at which others reach it, if it differs from `bind`
//! # raft_bind = "tcp://0.0.0.0:7002"       # address for other masters; required in a group of several
//! # raft_endpoint = "tcp://10.0.0.1:7002"  # address at which they reach it, if it differs from `raft_bind`
//! # metrics = "127.0.0.1:9100"             # serves metrics at http://…/metrics in OpenMetrics format; off by default
//! receipt_key = "receipt.key"              # 64 hexadecimal digits, the same for all storage nodes and masters
//! # copies = 2                             # storage nodes that keep each file; the same for all masters
//! # free_bytes_min = 67108864              # below this, new jobs are refused; below a quarter of it, all writes
//!
//! # [[masters]]                            # the other initial masters; later ones are found automatically
//! # node = "00112233-4455-6677-8899-aabbccddeeff"
//! # endpoint = "tcp://10.0.0.2:7002"       # the other master's `raft_endpoint`
//! # key = "rq:rM>}U?@Lns47E1%kR.o@n%FcmmsL/@{H8]yf7"  # its public key
//!
//! # [timings]                              # in milliseconds, except `snapshot_entries`
//! # tick_ms = 30                           # length of one Raft tick
//! # grace_ms = 5000                        # silence after which a worker may be declared lost
//! # load_balancer_silence_ms = 600         # silence after which another load balancer becomes primary
//! # epoch_hold_down_ms = 3000              # minimum time between two changes of the primary
//! # watch_hold_ms = 1000                   # how long a watch without events stays open
//! # results_interval_ms = 5                # results that arrive within this time share a log entry
//! # snapshot_entries = 10000               # log entries between two snapshots
//! # ledger_tick_ms = 1000                  # time between two blocks of the ledger
//!
//! # [records]                              # records of ended chunks
//! # segment_chunks = 65536                 # chunks per archive file
//! # bytes_max = 268435456                  # memory for unarchived records; when it is full, results must wait
//!
//! # [ledger]                               # accounts and contracts; used once, when the ledger is created
//! # operators = { operator = "fd1724385aa0c75b64fb78cd602fa1d991fdebf76b13c58ed702eac835e9f618" }  # names and public keys
//! # gateways = { gateway = "8139770ea87d175f56a35466c34c7ecccb8d8a91b4ee37a25df60f5b8fc9b394" }    # accounts of gateways
//! # open_registration = true               # anyone with a key may create an account for it
//! # tester_count = 2                       # workers that monitor each market agreement
//! # rotate_testers_every = 0               # blocks between changes of the testers; 0 = never
//! # ack_blocks = 30                        # blocks within which a worker must acknowledge an agreement
//! # heartbeat_window = 60                  # blocks without a heartbeat after which a worker counts as down
//! # cancel_unprovisioned = false           # cancel reservations that are not provided in time by all nodes
//! # farmer_payment_proof = false           # node owners may confirm only payments that the ledger contains
//! # meter_flush_ticks = 60                 # blocks between two recordings of a researcher's CPU time
//!
//! # [retention]                            # in seconds
//! # jobs_s = 2592000                       # delete ended jobs and their outputs after this time
//! # remains_s = 259200                     # delete outputs of failed attempts and canceled chunks after this time
//! # idle_files_s = 86400                   # delete unused files after this time, unless pinned
//! ```
//!
//! Relative paths are relative to the directory of the settings file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ledger::{Genesis, MarketRules};
use node::SettingsError;
use serde::Deserialize;
use wire::limit::{COPIES_DEFAULT, COPIES_MAX, MIB, SEGMENT_CHUNKS_MAX};
use wire::record::AdmittedKey;
use wire::{BootNonce, ClientKey, Duration, NodeId};

/// The settings file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub dir: PathBuf,
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    pub node: Option<NodeId>,
    pub name: String,
    pub certificate: PathBuf,
    pub certificates_dir: Option<PathBuf>,
    pub bind: String,
    pub endpoint: Option<String>,
    pub raft_bind: Option<String>,
    pub raft_endpoint: Option<String>,
    pub metrics: Option<SocketAddr>,
    pub receipt_key: PathBuf,
    /// The other masters that start the group together with this one (its founders).
    #[serde(default)]
    pub masters: Vec<Master>,
    #[serde(default = "default_copies", deserialize_with = "copies")]
    pub copies: u32,
    #[serde(default = "default_free_bytes_min")]
    pub free_bytes_min: u64,
    #[serde(default)]
    pub timings: Timings,
    #[serde(default)]
    pub records: Records,
    /// Initial state of the ledger.
    #[serde(default, deserialize_with = "genesis")]
    pub ledger: Option<Genesis>,
    #[serde(default)]
    pub retention: Retention,
}

impl Config {
    pub fn load(path: &Path) -> Result<Self, SettingsError> {
        let mut config: Self = node::settings::load(path)?;
        let Self { dir, certificate, certificates_dir, receipt_key, .. } = &mut config;
        node::settings::resolve(path, [dir, certificate, receipt_key].into_iter().chain(certificates_dir));
        Ok(config)
    }
}

/// Another master of the group.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Master {
    #[serde(deserialize_with = "node::settings::text")]
    pub node: NodeId,
    pub endpoint: String,
    #[serde(deserialize_with = "node::settings::public_key")]
    pub key: ClientKey,
}

/// The table `[ledger]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LedgerTable {
    operators: BTreeMap<String, String>,
    #[serde(default)]
    gateways: BTreeMap<String, String>,
    open_registration: Option<bool>,
    tester_count: Option<usize>,
    rotate_testers_every: Option<u64>,
    ack_blocks: Option<u64>,
    heartbeat_window: Option<u64>,
    cancel_unprovisioned: Option<bool>,
    farmer_payment_proof: Option<bool>,
    meter_flush_ticks: Option<u64>,
}

fn genesis<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Genesis>, D::Error> {
    let wrong = |why: ledger::Rejection| serde::de::Error::custom(format!("[ledger]: {}", why.message));
    let table = LedgerTable::deserialize(from)?;
    let accounts = |table: &BTreeMap<String, String>| {
        let account = |(name, key): (&String, &String)| Ok((name.parse()?, ledger::public_key_of(key)?));
        table.iter().map(account).collect::<Result<Vec<_>, _>>().map_err(wrong)
    };
    let (operators, gateways) = (accounts(&table.operators)?, accounts(&table.gateways)?);
    let rules = MarketRules::default();
    let usual = Genesis::new(operators);
    let genesis = Genesis {
        gateways,
        meter_flush_ticks: table.meter_flush_ticks.unwrap_or(usual.meter_flush_ticks),
        is_registration_open: table.open_registration.unwrap_or(true),
        cancels_unprovisioned: table.cancel_unprovisioned.unwrap_or(usual.cancels_unprovisioned),
        needs_payment_proof: table.farmer_payment_proof.unwrap_or(usual.needs_payment_proof),
        market: MarketRules {
            tester_count: table.tester_count.unwrap_or(rules.tester_count),
            rotate_testers_every: table.rotate_testers_every.unwrap_or(rules.rotate_testers_every),
            ack_blocks: table.ack_blocks.unwrap_or(rules.ack_blocks),
            heartbeat_window: table.heartbeat_window.unwrap_or(rules.heartbeat_window),
            ..rules
        },
        ..usual
    };
    genesis.check().map_err(wrong)?;
    Ok(Some(genesis))
}

fn default_copies() -> u32 {
    COPIES_DEFAULT
}

fn copies<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let copies = u32::deserialize(from)?;
    if (1..=COPIES_MAX).contains(&copies) {
        return Ok(copies);
    }
    Err(serde::de::Error::custom(format!("copies is {copies}, but must be between 1 and {COPIES_MAX}")))
}

fn default_free_bytes_min() -> u64 {
    node::disk::MASTER_FREE_BYTES_MIN
}

/// Time limits, and the interval of snapshots.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timings {
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub tick_ms: Duration,
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub grace_ms: Duration,
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub load_balancer_silence_ms: Duration,
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub epoch_hold_down_ms: Duration,
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub watch_hold_ms: Duration,
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub results_interval_ms: Duration,
    pub snapshot_entries: u64,
    #[serde(deserialize_with = "node::settings::milliseconds")]
    pub ledger_tick_ms: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            tick_ms: Duration::from_millis(30),
            grace_ms: Duration::from_secs(5),
            load_balancer_silence_ms: Duration::from_millis(600),
            epoch_hold_down_ms: Duration::from_secs(3),
            watch_hold_ms: Duration::from_secs(1),
            results_interval_ms: Duration::from_millis(5),
            snapshot_entries: 10_000,
            ledger_tick_ms: Duration::from_secs(1),
        }
    }
}

/// How records of ended chunks are kept and archived.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Records {
    #[serde(deserialize_with = "segment_chunks")]
    pub segment_chunks: u32,
    pub bytes_max: u64,
}

impl Default for Records {
    fn default() -> Self {
        let Limits { segment_chunks, record_bytes_max, .. } = Limits::default();
        Self { segment_chunks, bytes_max: record_bytes_max }
    }
}

/// How long ended jobs and unused files are kept.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    #[serde(deserialize_with = "node::settings::seconds")]
    pub jobs_s: Duration,
    #[serde(deserialize_with = "node::settings::seconds")]
    pub remains_s: Duration,
    #[serde(deserialize_with = "node::settings::seconds")]
    pub idle_files_s: Duration,
}

impl Default for Retention {
    fn default() -> Self {
        const DAY: u64 = 24 * 3_600;
        let days = |days| Duration::from_secs(days * DAY);
        Self { jobs_s: days(30), remains_s: days(3), idle_files_s: days(1) }
    }
}

fn segment_chunks<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let chunks = u32::deserialize(from)?;
    if (1..=SEGMENT_CHUNKS_MAX).contains(&chunks) {
        return Ok(chunks);
    }
    Err(serde::de::Error::custom(format!("segment_chunks is {chunks}, but must be between 1 and {SEGMENT_CHUNKS_MAX}")))
}

/// The configuration of a core.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub node: NodeId,
    pub boot: BootNonce,
    /// The founders of the group, including this master. Empty if it joins an existing group.
    pub members: Vec<NodeId>,
    /// Seed for election timeouts, so that simulations are reproducible.
    pub seed: u64,
    /// This master's name in the list of nodes.
    pub name: String,
    pub endpoint: String,
    /// Address at which other masters reach this one. If it is empty, no master can be added to the group.
    pub raft_endpoint: String,
    pub public_key: ClientKey,
    pub pid: u32,
    /// The keys of the first nodes and operators, from this master's certificate directory.
    pub seeds: Vec<AdmittedKey>,
    /// The key that verifies the receipts with which storage nodes confirm uploads.
    pub receipt_key: [u8; 32],
    /// Number of storage nodes that keep a copy of each file.
    pub copies: u32,
    /// Initial state of the ledger, without the cluster's uuid. `None` if the cluster has no ledger.
    pub genesis: Option<Genesis>,
    pub timings: Timings,
    pub retention: Retention,
    pub limits: Limits,
}

impl CoreConfig {
    /// A group of one master with default settings.
    pub fn new(node: NodeId, boot: BootNonce, receipt_key: [u8; 32]) -> Self {
        Self {
            node,
            boot,
            members: vec![node],
            seed: boot.0,
            name: String::from("master"),
            endpoint: String::new(),
            raft_endpoint: String::new(),
            public_key: ClientKey::default(),
            pid: 0,
            seeds: Vec::new(),
            receipt_key,
            copies: COPIES_DEFAULT,
            genesis: None,
            timings: Timings::default(),
            retention: Retention::default(),
            limits: Limits::default(),
        }
    }
}

/// Limits of a core's memory. Requests beyond a limit are answered with `busy`.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Requests that are accepted but not applied.
    pub backlog_max: usize,
    /// Total size of the requests in the backlog, in bytes.
    pub backlog_bytes_max: usize,
    /// Bytes per log entry, unless a single request is larger.
    pub entry_bytes_max: usize,
    /// Registered nodes.
    pub nodes_max: usize,
    /// Open watches.
    pub watches_max: usize,
    /// Requests that wait for the confirmation that this master still leads.
    pub reads_max: usize,
    /// Bytes of past events that watchers can fetch.
    pub event_bytes_max: usize,
    /// Bytes of log entries between two snapshots.
    pub snapshot_log_bytes_max: usize,
    /// Entries from before a snapshot that are kept for followers that lag slightly.
    pub log_entries_kept: u64,
    /// Total size of the entries kept from before a snapshot, in bytes.
    pub log_entry_bytes_kept: usize,
    /// Chunks per archive file. Smaller jobs are archived only on request, or if `record_bytes_max` requires it.
    pub segment_chunks: u32,
    /// Bytes of records that are not archived. Above half of this, jobs and segments are archived early.
    pub record_bytes_max: u64,
    /// Bytes of the definitions of ended jobs that are kept in memory. Older ones move to files.
    pub definition_bytes_max: usize,
    /// Rows of recorded work per ledger shard. A shard with more rows is archived.
    pub shard_rows_max: usize,
    /// Log size in bytes up to which entries are kept for lagging followers. Beyond it, they receive a snapshot.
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
            log_bytes_kept_max: 128 * MIB,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in the documentation of this module.
    fn example() -> String {
        let source = include_str!("config.rs");
        let inside = source.split("//! ```").nth(1).expect("an example");
        inside.lines().skip(1).map(|line| line.trim_start_matches("//!")).collect::<Vec<_>>().join("\n")
    }

    fn load(text: &str) -> Result<Config, SettingsError> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("master.toml");
        std::fs::write(&path, text).expect("written");
        Config::load(&path)
    }

    #[test]
    fn the_documented_example_is_valid() {
        let config = load(&example()).expect("valid settings");
        assert_eq!((config.name.as_str(), config.node), ("m1", None));
        assert!(load(&format!("bidn = 1\n{}", example())).expect_err("unknown key").to_string().contains("bidn"));
    }

    #[test]
    fn the_documented_defaults_are_correct() {
        let example = example();
        let lines = example.lines().map(|line| line.strip_prefix(" # ").unwrap_or(line));
        let lines: Vec<&str> = lines.filter(|line| !line.starts_with("node = \"6e4c")).collect();
        let given = load(&lines.join("\n")).expect("valid settings");
        assert_eq!(format!("{:?}", given.timings), format!("{:?}", Timings::default()));
        assert_eq!(format!("{:?}", given.records), format!("{:?}", Records::default()));
        assert_eq!(format!("{:?}", given.retention), format!("{:?}", Retention::default()));
        assert_eq!(given.free_bytes_min, default_free_bytes_min());
        let ledger = given.ledger.expect("a ledger");
        let (operators, gateways) = (ledger.operators.clone(), ledger.gateways.clone());
        assert_eq!(ledger, Genesis { gateways, ..Genesis::new(operators) });
    }

    #[test]
    fn segment_chunks_beyond_the_limit_is_refused() {
        let refused = load(&format!("{}\n[records]\nsegment_chunks = 65537\n", example())).expect_err("invalid value");
        assert!(refused.to_string().contains("segment_chunks is 65537, but must be between 1 and 65536"), "{refused}");
    }
}
