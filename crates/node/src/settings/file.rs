//! The settings files that `zg` and `--join` write. Each role reads its own part: see its
//! `config.rs`.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use serde::{Serialize, Serializer};
use wire::{ClientKey, NodeId, Role, z85};

use super::Server;
use crate::network::address::ANY_HOST;
use crate::network::ssh::Via;
use crate::security::certificate::Certificate;

/// The value of the setting `certificate`: a file beside the settings.
pub(crate) const CERTIFICATE: &str = "own.key_secret";
/// The value of the setting `receipt_key`: a file beside the settings.
pub(crate) const RECEIPT_KEY: &str = "receipt.key";
/// Number of ports that `free_port` tries.
const PORTS_TRIED: u16 = 10;

/// The settings of one process. Empty values are left out.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ProcessSettings {
    /// Data directory. Relative paths are relative to the directory of the file.
    pub dir: String,
    pub name: String,
    #[serde(serialize_with = "text")]
    pub node: NodeId,
    pub certificate: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificates_dir: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bind: String,
    /// Masters: the socket for other masters.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub raft_bind: String,
    /// Storage nodes: the socket for file contents.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bulk_bind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub receipt_key: String,
    /// Workers: the CPUs that programs may use, the number of CPUs offered, and the memory offered
    /// in bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cpus: Vec<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Workers: if true, the worker serves all accounts even if it cannot change its Unix user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trust_all_accounts: Option<bool>,
    /// Workers: if true, the worker runs the programs of accounts that are mapped to root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_root: Option<bool>,
    /// Workers: the ssh hosts through which the worker reaches the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<String>,
    /// Masters: the Unix user who has started the cluster, as `USER:ID`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starter: Option<String>,
    /// Workers: if false, inputs are copied instead of mounted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fuse: Option<bool>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub storage_dirs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub masters: Vec<MasterEntry>,
}

/// A master in the settings. Only other masters need its uuid.
#[derive(Clone, Debug, Serialize)]
pub struct MasterEntry {
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "optional_text"
    )]
    pub node: Option<NodeId>,
    pub endpoint: String,
    #[serde(serialize_with = "key")]
    pub key: ClientKey,
}

impl From<&Server> for MasterEntry {
    fn from(server: &Server) -> Self {
        Self {
            node: None,
            endpoint: server.endpoint.clone(),
            key: server.key,
        }
    }
}

impl ProcessSettings {
    /// Creates the settings of a process in its own directory. `binds` are the addresses of its
    /// control socket and of its second socket, if its role has one. An empty address is not bound.
    pub fn new(
        own: &Certificate,
        (bind, second): (String, String),
        masters: Vec<MasterEntry>,
    ) -> Self {
        let common = Self {
            dir: ".".into(),
            name: own.name().unwrap_or_default().to_owned(),
            node: own.node().unwrap_or_default(),
            certificate: CERTIFICATE.into(),
            bind,
            masters,
            ..Self::default()
        };

        match own.role() {
            Some(Role::Master) => Self {
                raft_bind: second,
                receipt_key: RECEIPT_KEY.into(),
                ..common
            },
            Some(Role::Storage) => Self {
                bulk_bind: second,
                receipt_key: RECEIPT_KEY.into(),
                ..common
            },
            Some(Role::LoadBalancer | Role::Worker | Role::Gateway | Role::Client) | None => common,
        }
    }

    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("texts and lists of tables can be written as TOML")
    }
}

/// Returns the settings `new`, with the values that `old` has for these keys.
pub fn carry_over(new: &str, old: &str, keys: &[&str]) -> Result<String, toml::de::Error> {
    let mut new: toml::Table = new.parse()?;
    let mut old: toml::Table = old.parse()?;
    new.extend(keys.iter().filter_map(|key| old.remove_entry(*key)));
    Ok(new.to_string())
}

/// Returns the text of a client's `cluster.toml`.
pub fn client_settings(masters: &[Server], via: &Via) -> String {
    if via.is_direct() {
        return masters_line(masters);
    }
    let hosts = toml::Value::from(via.hosts().to_vec());
    format!("via = {hosts}\n{}", masters_line(masters))
}

/// Formats the `masters` setting for a client's TOML file.
pub fn masters_line(masters: &[Server]) -> String {
    let entry = |Server { endpoint, key }: &Server| {
        format!(
            "    {{ endpoint = \"{endpoint}\", key = \"{}\" }},\n",
            z85(&key.0)
        )
    };
    format!(
        "masters = [\n{}]\n",
        masters.iter().map(entry).collect::<String>()
    )
}

/// Returns the default port of a role's control socket. Its second socket uses the next port.
pub fn default_port(role: Role) -> u16 {
    match role {
        Role::Master => 7001,
        Role::LoadBalancer => 7101,
        Role::Storage => 7201,
        Role::Worker | Role::Client => 7301,
        Role::Gateway => 7700,
    }
}

/// Returns the role's default port, or the first alternative in steps of ten, such that both the
/// port and the next one are free.
pub fn free_port(role: Role) -> u16 {
    let is_free = |port: u16| TcpListener::bind(("0.0.0.0", port)).is_ok();
    let mut candidates = (0..PORTS_TRIED).map(|step| default_port(role) + 10 * step);
    candidates
        .find(|port| is_free(*port) && is_free(port + 1) && claim(*port))
        .unwrap_or(default_port(role))
}

/// Prevents other processes from choosing this port while this process runs, because a port is
/// chosen some time before it is bound.
fn claim(port: u16) -> bool {
    let name = SocketAddr::from_abstract_name(format!("ziggurat-port-{port}"));
    match name.and_then(|name| UnixListener::bind_addr(&name)) {
        Ok(held) => std::mem::forget(held),
        Err(error) => return error.kind() != ErrorKind::AddrInUse,
    }
    true
}

/// Returns the addresses to bind for a control socket at `port`, and a second one at the next, on
/// all interfaces.
pub fn binds_on_all_interfaces(port: u16) -> (String, String) {
    (
        format!("tcp://{ANY_HOST}:{port}"),
        format!("tcp://{ANY_HOST}:{}", port + 1),
    )
}

fn text<S: Serializer>(node: &NodeId, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(node)
}

fn optional_text<S: Serializer>(node: &Option<NodeId>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&node.unwrap_or_default())
}

pub(crate) fn key<S: Serializer>(key: &ClientKey, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&z85(&key.0))
}
