//! The settings of a storage node: one TOML file.
//!
//! The comments on the fields become doc/reference/settings.md.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use node::SettingsError;
use node::settings::Server;
use schemars::JsonSchema;
use serde::Deserialize;
use wire::{Duration, NodeId};

use crate::core::StorageLimits;

/// The settings file.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Data directory: the files, and the identity of this node.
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
    /// Address of the socket for file contents, `tcp://` or `ipc://`. Default: `bind` is used.
    pub bulk_bind: Option<String>,
    /// `off` sends file contents unencrypted, which takes less CPU time. Access and content are
    /// still checked, but anyone on the network can eavesdrop. Default: `on`.
    #[serde(default)]
    #[schemars(with = "String")]
    pub bulk_encryption: BulkEncryption,
    /// The full address that other nodes connect to, for cases where the port also differs from the
    /// port in `bind`. Overrides `address`.
    pub endpoint: Option<String>,
    /// The full address at which other nodes reach the socket for file contents. Overrides
    /// `address`.
    pub bulk_endpoint: Option<String>,
    /// Address on which `/metrics` is served, such as `127.0.0.1:9100`. Default: none.
    pub metrics: Option<SocketAddr>,
    /// File with 64 hexadecimal digits, the same for all masters and storage nodes.
    pub receipt_key: PathBuf,
    /// This node's share of the files, relative to other nodes. Default: the size of its disk in
    /// GiB.
    pub weight: Option<u32>,
    /// The failure domain of this node, such as a rack or a data center. The replicas of a file are
    /// placed in different failure domains if possible.
    #[serde(default)]
    pub failure_domain: String,
    /// Grace period for which a file is kept after it was reported to a peer as stored. Workers
    /// need at least 1800.
    #[serde(
        default = "default_grace_period",
        deserialize_with = "node::settings::seconds"
    )]
    pub grace_period_s: Duration,
    /// How long deleted files can be restored by hand, if there is enough disk space.
    #[serde(
        default = "default_trash",
        deserialize_with = "node::settings::seconds"
    )]
    pub trash_s: Duration,
    /// The masters to contact first. `ZG_MASTERS` overrides them. Further masters are found
    /// automatically.
    #[serde(default)]
    pub masters: Vec<Server>,
}

/// Encryption of a `tcp://` bulk socket.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Debug, Default)]
#[serde(rename_all = "lowercase")]
pub enum BulkEncryption {
    #[default]
    On,
    Off,
}

fn default_grace_period() -> Duration {
    StorageLimits::default().grace_period
}

fn default_trash() -> Duration {
    StorageLimits::default().trash_time
}

impl Config {
    /// Converts an address of the bulk socket to the form that `node::Endpoint` expects.
    pub fn bulk_address(&self, setting: &str) -> String {
        match (self.bulk_encryption, setting.strip_prefix("tcp://")) {
            (BulkEncryption::Off, Some(host)) => format!("plain://{host}"),
            (BulkEncryption::On | BulkEncryption::Off, _) => setting.to_owned(),
        }
    }

    pub fn load(path: &Path) -> Result<Self, SettingsError> {
        let mut config: Self = node::settings::load(path)?;
        config.masters = node::settings::masters(config.masters)?;
        let Self {
            dir,
            certificate,
            certificates_dir,
            receipt_key,
            ..
        } = &mut config;
        node::settings::resolve(
            path,
            [dir, certificate, receipt_key]
                .into_iter()
                .chain(certificates_dir),
        );
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> String {
        "dir = 'data'\nname = 's1'\ncertificate = 'own'\nbind = 'tcp://0.0.0.0:1'\nreceipt_key = 'receipt.key'\n".into()
    }

    #[test]
    fn only_tcp_addresses_become_plain_and_unknown_keys_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("storage.toml");
        std::fs::write(&path, example()).expect("written");
        let config = Config::load(&path).expect("the example is valid");
        assert_eq!((config.name.as_str(), config.node), ("s1", None));
        assert_eq!(config.receipt_key, dir.path().join("receipt.key"));
        let addresses =
            |config: &Config| ["tcp://h:1", "ipc:///s"].map(|setting| config.bulk_address(setting));
        assert_eq!(addresses(&config), ["tcp://h:1", "ipc:///s"]);
        std::fs::write(&path, example() + "bulk_encryption = 'off'").expect("written");
        assert_eq!(
            addresses(&Config::load(&path).expect("the example is valid")),
            ["plain://h:1", "ipc:///s"]
        );
        std::fs::write(&path, format!("bidn = 1\n{}", example())).expect("written");
        assert!(
            Config::load(&path)
                .expect_err("misspelled key")
                .to_string()
                .contains("bidn")
        );
    }
}
