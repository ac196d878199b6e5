//! The settings of a worker: one TOML file.
//!
//! The comments on the fields become doc/reference/settings.md.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node::SettingsError;
use node::settings::Server;
use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use wire::NodeId;
use wire::owner::USER_ID_COUNT;

/// The settings file.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Data directory. It holds the worker's identity, and usually its cache and slots.
    pub dir: PathBuf,
    /// Directory for the worker's cache and slots. Default: the first of `dir`, `$TMPDIR`,
    /// `/var/tmp` and `/tmp` that is on a local disk, or else one that is in memory.
    pub scratch_dir: Option<PathBuf>,
    /// The node's UUID, used when the data directory is created. Default: a random one.
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    #[schemars(with = "Option<String>")]
    pub node: Option<NodeId>,
    /// Display name of the worker.
    pub name: String,
    /// The worker's certificate, including the secret key, in ZeroMQ's format.
    pub certificate: PathBuf,
    /// Address to bind a control socket to. Default: the worker accepts no connections.
    pub bind: Option<String>,
    /// Host name or IP address at which other machines reach the worker. Default: the host in
    /// `bind`. If that host is `*`, all of the machine's addresses are announced too, unless
    /// `address` is a loopback address. If it is `0.0.0.0`, the default is the address that the
    /// worker uses to reach the masters.
    #[serde(default, deserialize_with = "node::settings::optional_host")]
    pub address: Option<String>,
    /// Directory with the public certificates (`*.key`) of peers to admit in addition to the ones
    /// that the masters list.
    pub certificates_dir: Option<PathBuf>,
    /// The full address that other nodes connect to, for when the port also differs from the port
    /// in `bind`. Overrides `address`.
    pub endpoint: Option<String>,
    /// Hosts through which the worker reaches, over ssh, the addresses that it cannot reach
    /// directly; also `--via`. The first host that responds is used. Default: none.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub via: node::Via,
    /// Address on which to serve `/metrics`, such as `127.0.0.1:9100`. Default: none.
    pub metrics: Option<SocketAddr>,
    /// The numbers of the CPUs that programs may use. Default: all CPUs available to the worker.
    #[serde(default)]
    pub cpus: Vec<u32>,
    /// Number of CPUs to offer; also `--cpus`. Default: the CPUs of the worker's batch job, or the
    /// number of `cpus`.
    pub slots: Option<u32>,
    /// Memory to offer, in bytes; also `--mem`. Default: all memory of the worker's batch job,
    /// cgroup or machine.
    pub memory: Option<u64>,
    /// Memory that scheduling assumes for a chunk without `--mem`, in bytes.
    #[serde(default = "default_memory")]
    pub default_memory: u64,
    /// Labels for `--require`, such as `{ site = "north" }`; also `--label`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The worker's own resource pools for `--resource`, such as `{ fpga = 2 }`; also `--resource`.
    #[serde(default)]
    pub resources: BTreeMap<String, u64>,
    /// When the worker stops: a duration such as `8h`, or `@` and the seconds since 1970; also
    /// `--until`.
    pub until: Option<String>,
    /// The worker's GPUs. Default: the GPUs that `nvidia-smi` lists.
    pub gpus: Option<Vec<ListedGpu>>,
    /// Maximum number of GPUs that chunks hold at a time. They get whichever GPUs are idle.
    /// Default: all.
    pub gpu_count: Option<u32>,
    /// Fraction (0 to 1) of a GPU's memory. A GPU that other programs have filled further is not
    /// assigned. Default: 0.25.
    #[serde(default, deserialize_with = "thousandths::<1, _>")]
    #[schemars(with = "Option<f64>")]
    pub gpu_busy_memory: Option<u32>,
    /// CPUs reserved for each free GPU. Chunks that also fit a worker without GPUs cannot use them.
    /// Default: 1.
    #[serde(default, deserialize_with = "thousandths::<1_000_000, _>")]
    #[schemars(with = "Option<f64>")]
    pub gpu_keeps_cpus: Option<u32>,
    /// Fraction (0 to 1) of each free GPU's share of the memory that is reserved in the same way.
    /// Default: 0.5.
    #[serde(default, deserialize_with = "thousandths::<1, _>")]
    #[schemars(with = "Option<f64>")]
    pub gpu_keeps_memory: Option<u32>,
    /// Number of CPUs that the whole worker counts as in the recent usage of accounts. Default: its
    /// CPUs, plus 16 for each GPU.
    #[serde(default, deserialize_with = "thousandths::<1_000_000, _>")]
    #[schemars(with = "Option<f64>")]
    pub worth: Option<u32>,
    /// Directory with `nvidia0`, `nvidiactl` and the driver's other device files.
    #[serde(default = "gpu_device_dir")]
    pub gpu_device_dir: PathBuf,
    /// Directories with CDI files, which give containers the driver's files.
    #[serde(default = "cdi_dirs")]
    pub cdi_dirs: Vec<PathBuf>,
    /// Limit for the `--grace` of jobs: the time from SIGTERM to SIGKILL.
    #[serde(
        default = "grace_max",
        deserialize_with = "node::settings::milliseconds",
        rename = "grace_max_ms"
    )]
    pub grace_max: Duration,
    /// How long a terminal, piped input, a forwarded connection or an executor's process waits for
    /// a client that does not respond.
    #[serde(
        default = "client_timeout",
        deserialize_with = "node::settings::milliseconds",
        rename = "client_timeout_ms"
    )]
    pub client_timeout: Duration,
    /// Fetching an input is restarted after this long without data.
    #[serde(
        default = "stage_timeout",
        deserialize_with = "node::settings::milliseconds",
        rename = "stage_timeout_ms"
    )]
    pub stage_timeout: Duration,
    /// Maximum size of the outputs that are kept for each chunk, in bytes.
    #[serde(default = "output_size_max")]
    pub output_size_max: u64,
    /// Maximum size of the cache of inputs and results, in bytes. Default: half of the disk, but at
    /// most 5 GiB in the home directory of the worker's user.
    pub cache_size_max: Option<u64>,
    /// Interval at which files that were deleted from the cluster are removed from the cache.
    #[serde(
        default = "sweep_interval",
        deserialize_with = "node::settings::milliseconds",
        rename = "sweep_interval_ms"
    )]
    pub sweep_interval: Duration,
    /// Socket of a Docker Engine that runs jobs in images. Default: `crun` runs them.
    pub docker_socket: Option<PathBuf>,
    /// Whether to use cgroups. Without them, limits are less exact.
    #[serde(default = "enabled")]
    pub groups: bool,
    /// Whether programs run in a sandbox. Without one, they see the machine and each other.
    #[serde(default = "enabled")]
    pub sandbox: bool,
    /// Whether to serve all accounts even if their programs run as the worker's own user; also
    /// `--trust-all-accounts`.
    #[serde(default)]
    pub trust_all_accounts: bool,
    /// Whether the jobs of all accounts get the worker's proxies and device variables. Otherwise only
    /// the jobs of its own account do.
    #[serde(default)]
    pub share_variables: bool,
    /// Whether to run the programs of accounts that are mapped to root. Otherwise their jobs are
    /// not scheduled on this worker.
    #[serde(default)]
    pub allow_root: bool,
    /// The first of the 30,000 Unix user ids that the worker assigns to accounts. No user or group
    /// of the machine may have one of them. Default: 70000, or 35000 if the worker's user namespace
    /// does not map those ids.
    #[serde(default, deserialize_with = "parse_user_id_first")]
    pub user_id_first: Option<u32>,
    /// Further files and directories that programs in a sandbox must not see.
    #[serde(default)]
    pub hidden: Vec<PathBuf>,
    /// Whether inputs are mounted. Otherwise they are copied to disk before a chunk starts.
    #[serde(default = "enabled")]
    pub fuse: bool,
    /// Data directories of storage nodes on this machine. Mounted inputs are read there in place.
    #[serde(default)]
    pub storage_dirs: Vec<PathBuf>,
    /// Where a worker that is root mounts inputs. Default: `/run/ziggurat`.
    pub mount_dir: Option<PathBuf>,
    /// A program's read of an input fails after this long without data, and its chunk runs again.
    #[serde(
        default = "read_timeout",
        deserialize_with = "node::settings::milliseconds",
        rename = "read_timeout_ms"
    )]
    pub read_timeout: Duration,
    /// Minimum free disk space, in bytes. Below it, no program starts, and the run that uses the
    /// most space is killed. The same applies to inodes: one must stay free for each 16 KiB of this
    /// setting, but at most a quarter of all inodes.
    #[serde(default = "free_bytes_min")]
    pub free_bytes_min: u64,
    /// Shell command that checks the machine every 10 s. While it fails or takes more than 30 s,
    /// the worker starts no chunks. Default: none.
    pub health_command: Option<String>,
    /// The masters to contact first. `ZG_MASTERS` overrides them. Further masters are found
    /// automatically.
    #[serde(default)]
    pub masters: Vec<Server>,
    /// For a worker without masters: the load balancers to connect to.
    #[serde(default)]
    pub loadbalancers: Vec<Server>,
    /// For a worker without masters: the storage nodes for inputs and outputs.
    #[serde(default)]
    pub storage: Vec<Server>,
    /// Set by the command line for an ephemeral worker.
    #[serde(skip)]
    pub ephemeral: Option<EphemeralSettings>,
}

/// The settings of an ephemeral worker.
#[derive(Clone, Debug)]
pub struct EphemeralSettings {
    /// The worker leaves after this time without chunks; `None` = never.
    pub idle_max: Option<Duration>,
    /// See `WorkerOffer::allocation`.
    pub allocation: Option<String>,
}

/// A GPU in the settings.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListedGpu {
    /// Its UUID, as `nvidia-smi` shows it.
    pub uuid: String,
    /// The number in the name of its device file.
    pub minor: u32,
}

/// Parses a number from 0 to `MAX`, and returns it in thousandths.
fn thousandths<'de, const MAX: u32, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<u32>, D::Error> {
    let number = f64::deserialize(from)?;
    if !(0.0..=f64::from(MAX)).contains(&number) {
        return Err(D::Error::custom(format!(
            "{number} must be from 0 to {MAX}"
        )));
    }
    Ok(Some((number * 1_000.0).round() as u32))
}

fn parse_user_id_first<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    // Smaller ids belong to the system, and many programs treat larger ones as negative.
    const IDS: RangeInclusive<u32> = 1_000..=i32::MAX as u32 - USER_ID_COUNT;

    let first = u32::deserialize(from)?;
    if !IDS.contains(&first) {
        return Err(D::Error::custom(format!(
            "user_id_first is {first}, but must be from {} to {}",
            IDS.start(),
            IDS.end()
        )));
    }
    Ok(Some(first))
}

fn default_memory() -> u64 {
    crate::core::DEFAULT_MEMORY
}

fn gpu_device_dir() -> PathBuf {
    "/dev".into()
}

fn cdi_dirs() -> Vec<PathBuf> {
    vec!["/etc/cdi".into(), "/var/run/cdi".into()]
}

fn grace_max() -> Duration {
    Duration::from_secs(120)
}

fn client_timeout() -> Duration {
    Duration::from_secs(15 * 60)
}

fn stage_timeout() -> Duration {
    Duration::from_secs(600)
}

fn sweep_interval() -> Duration {
    Duration::from_secs(600)
}

fn output_size_max() -> u64 {
    64 << 30
}

fn enabled() -> bool {
    true
}

fn read_timeout() -> Duration {
    Duration::from_secs(600)
}

fn free_bytes_min() -> u64 {
    node::disk::WORKER_FREE_BYTES_MIN
}

impl Config {
    pub fn load(path: &Path) -> Result<Self, SettingsError> {
        let mut config: Self = node::settings::load(path)?;
        config.masters = node::settings::masters(config.masters)?;
        let required = [
            &mut config.dir,
            &mut config.certificate,
            &mut config.gpu_device_dir,
        ];
        let optional = [
            &mut config.certificates_dir,
            &mut config.mount_dir,
            &mut config.scratch_dir,
            &mut config.docker_socket,
        ]
        .into_iter()
        .flatten();
        let lists = config
            .storage_dirs
            .iter_mut()
            .chain(&mut config.hidden)
            .chain(&mut config.cdi_dirs);
        node::settings::resolve(path, required.into_iter().chain(optional).chain(lists));
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_relative_to_the_file_and_unknown_keys_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("worker.toml");
        let text = "dir = 'w'\nname = 'w'\ncertificate = 'keys/w'\n";
        std::fs::write(&path, text).expect("written");
        assert_eq!(
            Config::load(&path).expect("readable").certificate,
            dir.path().join("keys/w")
        );
        for key in ["slotz", "ephemeral"] {
            std::fs::write(&path, format!("{key} = 1\n{text}")).expect("written");
            assert!(
                Config::load(&path)
                    .expect_err("an unknown key")
                    .to_string()
                    .contains(key)
            );
        }
    }
}
