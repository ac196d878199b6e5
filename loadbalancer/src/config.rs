//! The settings of a load balancer: one TOML file.
//!
//! The comments on the fields become doc/reference/settings.md.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use node::SettingsError;
use node::settings::Server;
use schemars::JsonSchema;
use serde::Deserialize;
use wire::{Duration, NodeId};

/// The settings file.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Data directory: the identity of this node.
    pub dir: PathBuf,
    /// Uuid for a new directory. Default: a random one.
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    #[schemars(with = "Option<String>")]
    pub node: Option<NodeId>,
    /// Name that people see.
    pub name: String,
    /// Its certificate with the secret key, in the format of ZeroMQ.
    pub certificate: PathBuf,
    /// Directory with the public certificates (`*.key`) of peers to admit besides those that the
    /// masters list.
    pub certificates_dir: Option<PathBuf>,
    /// Address of its control socket, such as `tcp://*:PORT` for all interfaces.
    pub bind: String,
    /// Host name or IP address at which other machines reach it. Default: the host in `bind`. If
    /// that is `*`, all its addresses are announced too, unless this is a loopback address. If it
    /// is `0.0.0.0`, the default is the one from which it reaches the masters.
    #[serde(default, deserialize_with = "node::settings::optional_host")]
    pub address: Option<String>,
    /// The whole address that others connect to, if the port differs from that in `bind` too.
    /// Overrides `address`.
    pub endpoint: Option<String>,
    /// Address at which it serves `/metrics`, such as `127.0.0.1:9100`. Default: none.
    pub metrics: Option<SocketAddr>,
    /// The masters to contact first. `ZG_MASTERS` overrides them. Further masters are found
    /// automatically.
    #[serde(default)]
    pub masters: Vec<Server>,
    /// Time limits.
    #[serde(default)]
    pub timings: Timings,
}

/// The `[timings]` section.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Timings {
    /// Time between heartbeats to the masters.
    #[serde(
        rename = "heartbeat_interval_ms",
        deserialize_with = "node::settings::milliseconds"
    )]
    pub heartbeat_interval: Duration,
    /// A worker that has been silent for this long counts as lost.
    #[serde(rename = "grace_ms", deserialize_with = "node::settings::milliseconds")]
    pub grace: Duration,
    /// Time until an unanswered command is sent again. It doubles each time.
    #[serde(
        rename = "resend_wait_ms",
        deserialize_with = "node::settings::milliseconds"
    )]
    pub resend_wait: Duration,
    /// Longest pause between the chunks of an account that keep failing on a worker.
    #[serde(
        rename = "pause_max_ms",
        deserialize_with = "node::settings::milliseconds"
    )]
    pub pause_max: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(200),
            grace: Duration::from_secs(5),
            resend_wait: Duration::from_millis(200),
            pause_max: Duration::from_secs(300),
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
        node::settings::resolve(
            path,
            required.into_iter().chain(&mut config.certificates_dir),
        );
        Ok(config)
    }
}
