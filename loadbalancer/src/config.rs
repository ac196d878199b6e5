//! The settings of a load balancer: one TOML file.
//!
//! ```toml
//! dir = "/var/lib/ziggurat/loadbalancer"   # identity of this node
//! name = "l1"                              # shown to people
//! # node = "6e4cd0a6-…"                    # uuid for a new directory; omit for a random one
//! certificate = "keys/l1.key_secret"       # this node's certificate with its secret key (ZeroMQ certificate file)
//! # certificates_dir = "keys"              # public certificates (*.key) of peers to admit besides the masters' list
//! bind = "tcp://0.0.0.0:7101"              # control socket, for workers
//! # endpoint = "tcp://10.0.0.4:7101"       # address that workers connect to, if it differs from `bind`
//! # metrics = "127.0.0.1:9100"             # serves OpenMetrics at http://…/metrics; omit for none
//!
//! [[masters]]                              # every master, unless ZG_MASTERS lists them
//! endpoint = "tcp://10.0.0.1:7001"
//! key = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"   # public key from the master's certificate
//!
//! # [timings]                              # in milliseconds; these are the defaults
//! # heartbeat_interval_ms = 200            # time between heartbeats to the masters
//! # grace_ms = 5000                        # a worker that has been silent for this long counts as lost
//! # resend_wait_ms = 200                   # time until an unanswered command to a worker is sent again
//! # pause_max_ms = 32000                   # longest pause between the chunks of a job that only fails on a worker
//! ```
//!
//! Relative paths are resolved against the directory of the settings file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use node::SettingsError;
use node::settings::Server;
use serde::Deserialize;
use wire::{Duration, NodeId};

/// The parsed settings file. The module documentation describes each key.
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
    pub metrics: Option<SocketAddr>,
    #[serde(default)]
    pub masters: Vec<Server>,
    #[serde(default)]
    pub timings: Timings,
}

/// The `[timings]` section.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timings {
    /// Time between heartbeats to the masters.
    #[serde(rename = "heartbeat_interval_ms", deserialize_with = "node::settings::milliseconds")]
    pub heartbeat_interval: Duration,
    /// A worker that has been silent for this long counts as lost.
    #[serde(rename = "grace_ms", deserialize_with = "node::settings::milliseconds")]
    pub grace: Duration,
    /// Time until an unanswered command is sent again. It doubles each time.
    #[serde(rename = "resend_wait_ms", deserialize_with = "node::settings::milliseconds")]
    pub resend_wait: Duration,
    /// Longest pause between the chunks of a job that only fails on a worker.
    #[serde(rename = "pause_max_ms", deserialize_with = "node::settings::milliseconds")]
    pub pause_max: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(200),
            grace: Duration::from_secs(5),
            resend_wait: Duration::from_millis(200),
            pause_max: Duration::from_secs(32),
        }
    }
}

impl Timings {
    /// A worker that has been silent for this long gets no new chunks.
    pub fn quiet_after(&self) -> Duration {
        self.grace * 3 / 5
    }
}

impl Config {
    pub fn load(path: &Path) -> Result<Self, SettingsError> {
        let mut config: Self = node::settings::load(path)?;
        config.masters = node::settings::masters(config.masters)?;
        let required = [&mut config.dir, &mut config.certificate];
        node::settings::resolve(path, required.into_iter().chain(&mut config.certificates_dir));
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in the documentation of this file.
    fn example() -> String {
        let source = include_str!("config.rs");
        let inside = source.split("//! ```").nth(1).expect("an example");
        inside.lines().skip(1).map(|line| line.trim_start_matches("//!")).collect::<Vec<_>>().join("\n")
    }

    fn load(text: &str) -> Result<Config, SettingsError> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("loadbalancer.toml");
        std::fs::write(&path, text).expect("written");
        Config::load(&path)
    }

    #[test]
    fn the_documented_example_is_valid() {
        let config = load(&example()).expect("the example is valid");
        assert_eq!((config.name.as_str(), config.masters.len(), config.node), ("l1", 1, None));
        assert!(load(&format!("bidn = 1\n{}", example())).expect_err("misspelled key").to_string().contains("bidn"));
    }

    #[test]
    fn the_documented_timings_are_the_defaults() {
        let given = example().replace("# [timings]", "[timings]").replace(" # heartbeat", " heartbeat");
        let given = given.replace(" # grace", " grace").replace(" # resend", " resend").replace(" # pause", " pause");
        let (given, defaults) = (load(&given).expect("the example is valid").timings, Timings::default());
        assert_eq!(
            (given.heartbeat_interval, given.grace, given.resend_wait, given.pause_max),
            (defaults.heartbeat_interval, defaults.grace, defaults.resend_wait, defaults.pause_max)
        );
    }
}
