//! The processes of a cluster: names, machines, identities and endpoints.

use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use node::Certificate;
use node::settings::file::default_port;
use serde::Deserialize;
use wire::{ClientKey, ErrorCode, NodeId, Role};

use crate::failure::Failure;

/// The socket of a storage node for bulk transfers, in its data directory.
pub const BULK_SOCKET: &str = "bulk.ipc";

/// The directory that gateways use as their cluster directory.
pub(super) const GATEWAY: &str = "gateway";

/// The name and machine of a process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub name: String,
    pub role: Role,
    /// Host and port. `None` = this machine, on any free port.
    pub address: Option<(String, u16)>,
}

impl Place {
    /// Parses `NAME=HOST[:PORT]`.
    pub fn parse(role: Role, text: &str) -> Result<Self, String> {
        let example = "expected NAME=HOST or NAME=HOST:PORT, e.g. m1=10.0.0.1:7001";
        let (name, address) = text.split_once('=').ok_or(format!("'{text}': {example}"))?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_allowed) {
            return Err(format!("invalid node name '{name}': use letters, digits, '.', '_' and '-'; {example}"));
        }
        let default_port = default_port(role);
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, port.parse().map_err(|_| format!("invalid port '{port}': {example}"))?)
            }
            _ => (address, default_port),
        };
        if host.is_empty() || host.contains('/') || host == "0.0.0.0" || host == "*" {
            return Err(format!("other machines cannot connect to host '{host}': {example}"));
        }
        // The second socket uses the next port.
        if port == 0 || port == u16::MAX {
            return Err(format!("port {port} cannot be used: {example}"));
        }
        Ok(Self { name: name.to_owned(), role, address: Some((host.to_owned(), port)) })
    }

    /// The endpoints of the control socket and of the second socket, if the machine is known.
    pub fn endpoints(&self) -> Option<(String, String)> {
        self.address.as_ref().map(|(host, port)| (format!("tcp://{host}:{port}"), format!("tcp://{host}:{}", port + 1)))
    }
}

/// A process with its identity, endpoints and files.
#[derive(Clone, Debug)]
pub struct NodePlan {
    pub name: String,
    pub role: Role,
    pub node: NodeId,
    pub key: ClientKey,
    /// Endpoint of the control socket.
    pub bind: String,
    /// Endpoint of the second socket, which masters use for Raft and storage nodes for bulk transfers.
    pub second_bind: String,
    pub settings: PathBuf,
    pub log: PathBuf,
}

impl NodePlan {
    /// Plans a process of the cluster in `dir`. Its certificate is created if there is none.
    pub fn new(dir: &Path, place: &Place, (bind, second_bind): (String, String)) -> Result<Self, Failure> {
        let Place { name, role, .. } = place;
        let own = certificate(dir, if *role == Role::Gateway { GATEWAY } else { name }, *role)?;
        let node = own.node().ok_or_else(|| {
            Failure::new(ErrorCode::ClusterInvalid, format!("the certificate of {name} does not name its node"))
        })?;
        let file = |extension| dir.join(format!("{name}.{extension}"));
        let (settings, log) = (file("toml"), file("log"));
        Ok(Self { name: name.clone(), role: *role, node, key: own.public, bind, second_bind, settings, log })
    }
}

/// The secret certificate of `name`. A new one, with a new node ID, is created if there is none.
pub fn certificate(dir: &Path, name: &str, role: Role) -> Result<Certificate, Failure> {
    let failed = |error: node::CertificateError| Failure::new(ErrorCode::ClusterInvalid, error.to_string());
    let path = dir.join(format!("keys/{name}.key_secret"));
    let certificate = if path.exists() {
        Certificate::load(&path).map_err(failed)?
    } else {
        let fresh = Certificate::new().with("role", role).with("node", NodeId::random()).with("name", name);
        fresh.save_secret(&path).map_err(failed)?;
        fresh
    };
    certificate.save_public(dir.join(format!("certificates/{name}.key"))).map_err(failed)?;
    Ok(certificate)
}

/// Picks free ports of this machine. Each stays bound until all are picked, so that none is picked twice.
#[derive(Default)]
pub struct FreePorts {
    held: Vec<TcpListener>,
}

/// The endpoints in an existing settings file.
#[derive(Deserialize)]
struct BoundEndpoints {
    /// For a gateway, the address has no `tcp://` prefix.
    #[serde(alias = "listen")]
    bind: String,
    raft_bind: Option<String>,
}

impl FreePorts {
    /// The endpoints of a process on this machine. Those in an existing settings file are kept, because other processes
    /// may refer to them.
    pub fn endpoints(&mut self, dir: &str, place: &Place) -> Result<(String, String), Failure> {
        let settings = Path::new(dir).join(format!("{}.toml", place.name));
        let bound = if settings.exists() {
            node::settings::load(&settings)
                .map_err(|error| Failure::new(ErrorCode::ClusterInvalid, error.to_string()))?
        } else {
            BoundEndpoints { bind: self.pick()?, raft_bind: None }
        };
        let second = match place.role {
            Role::Master => bound.raft_bind.map_or_else(|| self.pick(), Ok)?,
            Role::Storage => format!("ipc://{dir}/{}/{BULK_SOCKET}", place.name),
            Role::LoadBalancer | Role::Worker | Role::Gateway | Role::Client => String::new(),
        };
        Ok((bound.bind, second))
    }

    pub fn pick(&mut self) -> Result<String, Failure> {
        let failed = |error: io::Error| Failure::new(ErrorCode::System, format!("no free port on 127.0.0.1: {error}"));
        let listener = TcpListener::bind("127.0.0.1:0").map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        self.held.push(listener);
        Ok(format!("tcp://{address}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_name_and_an_address() {
        let endpoints = |text| Place::parse(Role::Master, text).map(|place| place.endpoints().unwrap());
        let both = |a: &str, b: &str| Ok((a.to_owned(), b.to_owned()));
        assert_eq!(endpoints("m1=10.0.0.1"), both("tcp://10.0.0.1:7001", "tcp://10.0.0.1:7002"));
        assert_eq!(endpoints("m-1=host.example:99"), both("tcp://host.example:99", "tcp://host.example:100"));
        assert_eq!(endpoints("m1=[::1]:99"), both("tcp://[::1]:99", "tcp://[::1]:100"));
        for (text, value) in [
            ("m1", "'m1'"),
            ("=h", "''"),
            ("a/b=h", "'a/b'"),
            ("..=h", "'..'"),
            ("m1=", "''"),
            ("m1=h:x", "'x'"),
            ("m1=h:0", "port 0"),
            ("m1=h:65535", "port 65535"),
            ("m1=tcp://h", "'//h'"),
            ("m1=0.0.0.0", "'0.0.0.0'"),
        ] {
            let refused = endpoints(text).expect_err(text);
            assert!(refused.contains(value) && refused.contains("m1=10.0.0.1:7001"), "{text}: {refused}");
        }
    }
}
