//! The settings of a storage node: one TOML file.
//!
//! ```toml
//! dir = "/var/lib/ziggurat/storage"        # files, and the identity of this node
//! name = "s1"                              # display name
//! # node = "6e4cd0a6-…"                    # uuid for a new directory; omit for a random one
//! certificate = "keys/s1.key_secret"       # this node's certificate with its secret key (ZeroMQ certificate file)
//! # certificates_dir = "keys"              # public certificates (*.key) of peers that may connect without the masters
//! bind = "tcp://0.0.0.0:7201"              # control socket
//! bulk_bind = "ipc:///run/zg/s1.bulk"      # socket for file contents (tcp:// or ipc://); omit to use `bind`
//! # bulk_encryption = "off"                # sends file contents unencrypted, about ten times as fast; access and
//!                                          # content are still checked, but anyone on the network can eavesdrop
//! # endpoint = "tcp://10.0.0.5:7201"       # address that others connect to, if it differs from `bind`
//! # bulk_endpoint = "…"                    # the same for the bulk socket
//! # metrics = "127.0.0.1:9100"             # serves OpenMetrics at http://…/metrics; omit for none
//! receipt_key = "receipt.key"              # 64 hexadecimal digits, the same for all storage nodes and masters
//! # weight = 500                           # share of the files relative to other nodes; default: disk size in GiB
//! # failure_domain = "rack 3"              # copies of a file go to different domains if possible
//! # lease_s = 3600                         # seconds for which a file is kept after it was reported to a peer as
//!                                          # stored; workers need at least 1800
//! # trash_s = 3600                         # seconds for which deleted files can be restored by hand, if there is room
//!
//! [[masters]]                              # every master, unless ZG_MASTERS lists them; none for a stand-alone node
//! endpoint = "tcp://10.0.0.1:7001"
//! key = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"   # public key from the master's certificate
//! ```
//!
//! Relative paths are resolved against the directory of the settings file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use node::SettingsError;
use node::settings::Server;
use serde::Deserialize;
use wire::{Duration, NodeId};

use crate::core::StorageLimits;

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
    pub bulk_bind: Option<String>,
    #[serde(default)]
    pub bulk_encryption: BulkEncryption,
    pub endpoint: Option<String>,
    pub bulk_endpoint: Option<String>,
    pub metrics: Option<SocketAddr>,
    pub receipt_key: PathBuf,
    pub weight: Option<u32>,
    #[serde(default)]
    pub failure_domain: String,
    #[serde(default = "default_lease", deserialize_with = "node::settings::seconds")]
    pub lease_s: Duration,
    #[serde(default = "default_trash", deserialize_with = "node::settings::seconds")]
    pub trash_s: Duration,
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

fn default_lease() -> Duration {
    StorageLimits::default().lease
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
        let Self { dir, certificate, certificates_dir, receipt_key, .. } = &mut config;
        node::settings::resolve(path, [dir, certificate, receipt_key].into_iter().chain(certificates_dir));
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

    #[test]
    fn the_documented_example_is_valid() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("storage.toml");
        std::fs::write(&path, example()).expect("written");
        let config = Config::load(&path).expect("the example is valid");
        assert_eq!((config.name.as_str(), config.masters.len(), config.node), ("s1", 1, None));
        assert_eq!(config.receipt_key, dir.path().join("receipt.key"));
        let addresses = |config: &Config| ["tcp://h:1", "ipc:///s"].map(|setting| config.bulk_address(setting));
        assert_eq!(addresses(&config), ["tcp://h:1", "ipc:///s"]);
        std::fs::write(&path, example().replace("# bulk_encryption", "bulk_encryption")).expect("written");
        assert_eq!(addresses(&Config::load(&path).expect("the example is valid")), ["plain://h:1", "ipc:///s"]);
        std::fs::write(&path, format!("bidn = 1\n{}", example())).expect("written");
        assert!(Config::load(&path).expect_err("misspelled key").to_string().contains("bidn"));
    }
}
