//! The settings files that `zg` and `--join` write. Each role reads its own part: see its `config.rs`.

use serde::{Serialize, Serializer};
use wire::{ClientKey, NodeId, Role, z85};

use super::Server;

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
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub endpoint: String,
    /// Masters: the socket for other masters.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub raft_bind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub raft_endpoint: String,
    /// Storage nodes: the socket for file contents.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bulk_bind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bulk_endpoint: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub receipt_key: String,
    /// Workers: the CPUs that programs may use, the number of CPUs offered, and the memory offered in bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cpus: Vec<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Workers: `true` = it serves all accounts even if it cannot change its user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trust_all_accounts: Option<bool>,
    /// Workers: `false` = inputs are copied, not mounted.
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
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "optional_text")]
    pub node: Option<NodeId>,
    pub endpoint: String,
    #[serde(serialize_with = "key")]
    pub key: ClientKey,
}

impl From<&Server> for MasterEntry {
    fn from(server: &Server) -> Self {
        Self { node: None, endpoint: server.endpoint.clone(), key: server.key }
    }
}

impl ProcessSettings {
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("texts and lists of tables can be written as TOML")
    }
}

/// Formats the `masters` setting for a client's TOML file.
pub fn masters_line(masters: &[Server]) -> String {
    let entry = |Server { endpoint, key }: &Server| {
        format!("    {{ endpoint = \"{endpoint}\", key = \"{}\" }},\n", z85(&key.0))
    };
    format!("masters = [\n{}]\n", masters.iter().map(entry).collect::<String>())
}

/// The default port of a role's control socket. Its second socket uses the next port.
pub fn default_port(role: Role) -> u16 {
    match role {
        Role::Master => 7001,
        Role::LoadBalancer => 7101,
        Role::Storage => 7201,
        Role::Worker | Role::Gateway | Role::Client => 7301,
    }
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
