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
    /// Data directory, which stores the identity of this node.
    pub dir: PathBuf,
    /// Uuid for a new directory. Default: a random one.
    #[serde(default, deserialize_with = "node::settings::optional_node")]
    #[schemars(with = "Option<String>")]
    pub node: Option<NodeId>,
    /// Display name of this node.
    pub name: String,
    /// This node's certificate with its secret key, in ZeroMQ format.
    pub certificate: PathBuf,
    /// Directory with the public certificates (`*.key`) of peers to admit besides those that the
    /// masters list.
    pub certificates_dir: Option<PathBuf>,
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
    /// Address on which `/metrics` is served, such as `127.0.0.1:9100`. Default: none.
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
    /// Time until an unanswered command is sent again. The wait doubles with each resend.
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
    /// Returns the length of silence after which a worker gets no new chunks.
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
