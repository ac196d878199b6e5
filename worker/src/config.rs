//! The settings of a worker: one TOML file.
//!
//! ```toml
//! dir = "/var/lib/ziggurat/worker"         # identity, slots, and cached input files
//! name = "w1"                              # shown to people
//! # node = "6e4cd0a6-…"                    # uuid for a new directory; omit for a random one
//! certificate = "keys/w1.key_secret"       # this worker's certificate with its secret key (ZeroMQ certificate file)
//! # bind = "tcp://0.0.0.0:7301"            # control socket; omit to accept no connections
//! # certificates_dir = "certificates"      # public certificates of peers that may connect
//! # endpoint = "tcp://10.0.0.7:7301"       # address that others connect to, if it differs from `bind`
//! # metrics = "127.0.0.1:9100"             # serves OpenMetrics at http://…/metrics; omit for none
//! # cpus = [0, 1]                          # the CPUs that programs may use; default: all that the worker may use
//! # slots = 2                              # default: the number of CPUs
//! # memory = 8589934592                    # bytes available to programs; default: all memory of the machine
//! # default_memory = 268435456             # bytes that a chunk without --mem counts as when it is placed
//! # labels = { site = "north" }            # for --require; also --label KEY=VALUE
//! # resources = { fpga = 2 }               # pools of this worker, for --resource; also --resource NAME=N
//! # until = "8h"                           # stop after this time, or at "@SECONDS" since 1970; also --until
//! # gpus = [{ uuid = "GPU-5f1e…", minor = 0 }]  # default: those that nvidia-smi lists
//! # gpu_device_dir = "/dev"                # has nvidia0, nvidiactl and the driver's other device files
//! # cdi_dirs = ["/etc/cdi", "/var/run/cdi"]     # CDI files, which give containers the driver's files
//! # grace_max_ms = 120000                  # limit for the --grace of jobs: the time from SIGTERM to SIGKILL
//! # stage_timeout_ms = 600000              # fetching an input starts again after this long without data
//! # output_size_max = 68719476736          # bytes of outputs kept per chunk, unless its job sets a limit
//! # free_bytes_min = 134217728             # with less free disk space, no program starts, and the run that uses
//! #                                        # the most is killed
//! # cache_size_max = 68719476736           # bytes of cached inputs; default: half of the disk
//! # docker_socket = "/run/docker.sock"     # Docker Engine that runs jobs in images; omit to use crun
//! # groups = true                          # false: no control groups; limits are then less exact
//! # sandbox = true                         # false: programs see the machine and each other
//! # trust_all_accounts = false             # true: serve all accounts even if their programs run as this user
//! # hidden = ["/srv/keys"]                 # further files and directories that programs in a sandbox must not see
//! # fuse = true                            # false: copy inputs to disk instead of mounting them
//! # read_timeout_ms = 600000               # a program's read of an input fails after this long without data, and
//! #                                        # its chunk runs again
//! # storage_dirs = ["/var/lib/ziggurat/storage"]  # local storage nodes whose files are read in place
//! # mount_dir = "/run/ziggurat"            # where inputs are mounted; default without root: in $XDG_RUNTIME_DIR
//!
//! [[masters]]                              # every master, unless ZG_MASTERS lists them; none for a stand-alone worker
//! endpoint = "tcp://10.0.0.1:7001"
//! key = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"   # public key from the master's certificate
//! ```
//!
//! The worker gets the list of load balancers and storage nodes from the masters. It can also run without masters and
//! connect to a single load balancer, for example to one that implements only the original protocol (message kinds 1 to
//! 4). In that case, replace `[[masters]]` with:
//!
//! ```toml
//! [[loadbalancers]]
//! endpoint = "tcp://127.0.0.1:7100"
//! key = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"
//!
//! # [[storage]]                            # storage nodes for inputs and outputs, if any
//! ```
//!
//! Relative paths are resolved against the directory of the settings file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node::SettingsError;
use node::settings::Server;
use serde::Deserialize;
use wire::NodeId;

/// The parsed settings file. The module documentation describes each key.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub dir: PathBuf,
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    pub node: Option<NodeId>,
    pub name: String,
    pub certificate: PathBuf,
    pub bind: Option<String>,
    pub certificates_dir: Option<PathBuf>,
    pub endpoint: Option<String>,
    pub metrics: Option<SocketAddr>,
    #[serde(default)]
    pub cpus: Vec<u32>,
    pub slots: Option<u32>,
    pub memory: Option<u64>,
    #[serde(default = "default_memory")]
    pub default_memory: u64,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub resources: BTreeMap<String, u64>,
    pub until: Option<String>,
    pub gpus: Option<Vec<ListedGpu>>,
    #[serde(default = "gpu_device_dir")]
    pub gpu_device_dir: PathBuf,
    #[serde(default = "cdi_dirs")]
    pub cdi_dirs: Vec<PathBuf>,
    #[serde(default = "grace_max", deserialize_with = "node::settings::milliseconds", rename = "grace_max_ms")]
    pub grace_max: Duration,
    #[serde(default = "stage_timeout", deserialize_with = "node::settings::milliseconds", rename = "stage_timeout_ms")]
    pub stage_timeout: Duration,
    #[serde(default = "output_size_max")]
    pub output_size_max: u64,
    pub cache_size_max: Option<u64>,
    pub docker_socket: Option<PathBuf>,
    #[serde(default = "enabled")]
    pub groups: bool,
    #[serde(default = "enabled")]
    pub sandbox: bool,
    #[serde(default)]
    pub trust_all_accounts: bool,
    #[serde(default)]
    pub hidden: Vec<PathBuf>,
    #[serde(default = "enabled")]
    pub fuse: bool,
    #[serde(default)]
    pub storage_dirs: Vec<PathBuf>,
    pub mount_dir: Option<PathBuf>,
    #[serde(default = "read_timeout", deserialize_with = "node::settings::milliseconds", rename = "read_timeout_ms")]
    pub read_timeout: Duration,
    #[serde(default = "free_bytes_min")]
    pub free_bytes_min: u64,
    #[serde(default)]
    pub masters: Vec<Server>,
    #[serde(default)]
    pub loadbalancers: Vec<Server>,
    #[serde(default)]
    pub storage: Vec<Server>,
}

/// A GPU in the settings.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListedGpu {
    pub uuid: String,
    /// The number in the name of its device file.
    pub minor: u32,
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
        let required = [&mut config.dir, &mut config.certificate, &mut config.gpu_device_dir];
        let optional =
            [&mut config.certificates_dir, &mut config.mount_dir, &mut config.docker_socket].into_iter().flatten();
        let lists = config.storage_dirs.iter_mut().chain(&mut config.hidden).chain(&mut config.cdi_dirs);
        node::settings::resolve(path, required.into_iter().chain(optional).chain(lists));
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the example with this number from the module documentation.
    fn example(number: usize) -> String {
        let source = include_str!("config.rs");
        let inside = source.split("//! ```").nth(2 * number + 1).expect("the example is fenced");
        inside.lines().skip(1).map(|line| line.trim_start_matches("//!")).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn the_documented_examples_are_valid_settings() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("worker.toml");
        std::fs::write(&path, example(0)).expect("written");
        let config = Config::load(&path).expect("readable");
        assert_eq!((config.name.as_str(), config.masters.len(), config.slots), ("w1", 1, None));
        assert_eq!((config.grace_max, config.free_bytes_min), (Duration::from_secs(120), 134_217_728));
        assert_eq!(config.certificate, dir.path().join("keys/w1.key_secret"));

        let by_hand = format!("dir = 'w'\nname = 'w'\ncertificate = 'k'\nslots = 1\n{}", example(1));
        std::fs::write(&path, &by_hand).expect("written");
        let config = Config::load(&path).expect("readable");
        assert_eq!((config.masters.len(), config.loadbalancers.len(), config.slots), (0, 1, Some(1)));
        std::fs::write(&path, format!("slotz = 1\n{by_hand}")).expect("written");
        assert!(Config::load(&path).expect_err("a misspelt key").to_string().contains("slotz"));
    }
}
