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
    /// Data directory: its identity, and usually its cache and slots.
    pub dir: PathBuf,
    /// Directory below which it keeps its cache and slots. Default: the first on a local disk of
    /// `dir`, `$TMPDIR`, `/var/tmp` and `/tmp`, or else one in memory.
    pub scratch_dir: Option<PathBuf>,
    /// Uuid for a new directory. Default: a random one.
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    #[schemars(with = "Option<String>")]
    pub node: Option<NodeId>,
    /// Name that people see.
    pub name: String,
    /// Its certificate with the secret key, in the format of ZeroMQ.
    pub certificate: PathBuf,
    /// Address of a control socket. Default: it accepts no connections.
    pub bind: Option<String>,
    /// Host name or IP address at which other machines reach it. Default: the host in `bind`. If
    /// that is `*`, all its addresses are announced too, unless this is a loopback address. If it
    /// is `0.0.0.0`, the default is the one from which it reaches the masters.
    #[serde(default, deserialize_with = "node::settings::optional_host")]
    pub address: Option<String>,
    /// Directory with the public certificates (`*.key`) of peers to admit besides those that the
    /// masters list.
    pub certificates_dir: Option<PathBuf>,
    /// The whole address that others connect to, if the port differs from that in `bind` too.
    /// Overrides `address`.
    pub endpoint: Option<String>,
    /// Hosts through which it reaches the cluster with ssh; also `--via`. The first that answers is
    /// used. Default: it connects directly.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub via: node::Via,
    /// Address at which it serves `/metrics`, such as `127.0.0.1:9100`. Default: none.
    pub metrics: Option<SocketAddr>,
    /// The numbers of the CPUs that programs may use. Default: all that the worker may use.
    #[serde(default)]
    pub cpus: Vec<u32>,
    /// Number of CPUs that it offers; also `--cpus`. Default: those of its batch job, or the number
    /// of `cpus`.
    pub slots: Option<u32>,
    /// Bytes that it offers; also `--mem`. Default: all memory of its batch job, its control group
    /// or its machine.
    pub memory: Option<u64>,
    /// Bytes that a chunk without `--mem` counts as when it is placed.
    #[serde(default = "default_memory")]
    pub default_memory: u64,
    /// Labels for `--require`, such as `{ site = "north" }`; also `--label`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Its own pools for `--resource`, such as `{ fpga = 2 }`; also `--resource`.
    #[serde(default)]
    pub resources: BTreeMap<String, u64>,
    /// Its end: a duration such as `8h`, or `@` and the seconds since 1970; also `--until`.
    pub until: Option<String>,
    /// Its GPUs. Default: those that `nvidia-smi` lists.
    pub gpus: Option<Vec<ListedGpu>>,
    /// CPUs that each free GPU keeps from chunks that also fit a worker without GPUs. Default: 1.
    #[serde(default, deserialize_with = "thousandths::<1_000_000, _>")]
    #[schemars(with = "Option<f64>")]
    pub gpu_keeps_cpus: Option<u32>,
    /// The part of its share of the memory that each free GPU keeps from them, from 0 to 1.
    /// Default: 0.5.
    #[serde(default, deserialize_with = "thousandths::<1, _>")]
    #[schemars(with = "Option<f64>")]
    pub gpu_keeps_memory: Option<u32>,
    /// CPUs that the whole worker counts as in the recent use of accounts. Default: its CPUs, plus
    /// 16 for each GPU.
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
    /// Fetching an input starts again after this long without data.
    #[serde(
        default = "stage_timeout",
        deserialize_with = "node::settings::milliseconds",
        rename = "stage_timeout_ms"
    )]
    pub stage_timeout: Duration,
    /// Bytes of outputs that are kept of each chunk.
    #[serde(default = "output_size_max")]
    pub output_size_max: u64,
    /// Bytes of cached inputs and results. Default: half of the disk.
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
    /// Whether it uses control groups. Without them, limits are less exact.
    #[serde(default = "enabled")]
    pub groups: bool,
    /// Whether programs run in a sandbox. Without one, they see the machine and each other.
    #[serde(default = "enabled")]
    pub sandbox: bool,
    /// Whether it serves all accounts even if their programs run as the worker's own user; also
    /// `--trust-all-accounts`.
    #[serde(default)]
    pub trust_all_accounts: bool,
    /// Whether it runs the programs of accounts that are mapped to root. Otherwise their jobs do not
    /// fit it.
    #[serde(default)]
    pub allow_root: bool,
    /// The first of the 30,000 Unix user ids that it gives to accounts. No user or group of the
    /// machine may have one of them. Default: 70000, or 35000 if its user namespace lacks those ids.
    #[serde(default, deserialize_with = "parse_user_id_first")]
    pub user_id_first: Option<u32>,
    /// Further files and directories that programs in a sandbox must not see.
    #[serde(default)]
    pub hidden: Vec<PathBuf>,
    /// Whether inputs are mounted. Otherwise they are copied to disk before a chunk starts.
    #[serde(default = "enabled")]
    pub fuse: bool,
    /// Data directories of storage nodes on this machine, whose files are read in place.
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
    /// With less free disk space, no program starts, and the run that uses the most is killed. The
    /// same holds for inodes: one must stay free for each 16 KiB of this, but at most a quarter.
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
    /// Set by the command line, for a guest.
    #[serde(skip)]
    pub guest: Option<GuestSettings>,
}

/// The settings of a guest worker.
#[derive(Clone, Debug)]
pub struct GuestSettings {
    /// It leaves after this time without chunks; `None` = never.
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

/// Reads a number from 0 to `MAX`, and returns its thousandths.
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
    // Smaller ids belong to the system, and many programs take larger ones for negative.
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
        for key in ["slotz", "guest"] {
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
