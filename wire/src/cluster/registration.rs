//! What a node states when it registers, and the address of the master that it registers with.

use std::fmt;

use crate::record::{NodeRecord, WorkerOffer};
use crate::{BuildName, ClientKey, Role, parse_z85, z85};

/// The body of a `node_hello`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct NodeNames {
    #[bilrost(1)]
    pub name: String,
    /// Control endpoint; empty if there is none.
    #[bilrost(2)]
    pub endpoint: String,
    /// Endpoint for file transfers; empty if there is none.
    #[bilrost(3)]
    pub bulk_endpoint: String,
    #[bilrost(4)]
    pub failure_domain: String,
    #[bilrost(5)]
    pub offer: WorkerOffer,
    /// The version of the program. `MasterLink` sets it.
    #[bilrost(6)]
    pub version: String,
    /// See `NodeRecord::next_build`.
    #[bilrost(7)]
    pub next_build: Option<BuildName>,
    /// See `NodeRecord::program_trouble`.
    #[bilrost(8)]
    pub program_trouble: Option<String>,
    /// See `NodeRecord::server_keys`.
    #[bilrost(tag(9), encoding(packed))]
    pub server_keys: Vec<ClientKey>,
}

/// Address of a master's control socket. The text form is the detail of `not_leader`: endpoint and
/// key in Z85, separated by a space.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MasterAddress {
    pub endpoint: String,
    pub key: ClientKey,
}

impl MasterAddress {
    /// Parses the detail of `not_leader`; `None` if it contains no address.
    pub fn parse(detail: &[u8]) -> Option<Self> {
        let (endpoint, key) = std::str::from_utf8(detail).ok()?.rsplit_once(' ')?;
        let key = parse_z85(key).map(ClientKey)?;
        (!endpoint.is_empty()).then(|| Self {
            endpoint: endpoint.into(),
            key,
        })
    }

    /// Returns the address in a node record, if the node is a master and has an endpoint.
    pub fn of(record: &NodeRecord) -> Option<Self> {
        let is_reachable = !record.endpoint.is_empty() && record.public_key != ClientKey::default();
        let address = || Self {
            endpoint: record.endpoint.clone(),
            key: record.public_key,
        };
        (record.role == Role::Master && is_reachable).then(address)
    }
}

impl fmt::Display for MasterAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.endpoint, z85(&self.key.0))
    }
}
