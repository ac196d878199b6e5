//! The processes of a cluster: names, machines, identities and endpoints.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use client::report::Failure;
use node::Certificate;
use node::directory::ProcessDir;
use node::settings::file::{binds_on_all_interfaces, free_port};
use serde::Deserialize;
use wire::{ErrorCode, NodeId, Role};

pub const LOOPBACK: &str = "127.0.0.1";
/// The socket of a storage node for bulk transfers, in its data directory.
pub const BULK_SOCKET: &str = "bulk.ipc";

/// The name and machine of a process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub name: String,
    /// The name of the process's directory within the cluster directory.
    pub directory: String,
    pub role: Role,
    pub location: PlaceKind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlaceKind {
    /// This machine, on any free port of its loopback address.
    Loopback,
    /// This machine, on all its addresses. `address` is the setting, and `port` is preferred if it
    /// is free.
    Here {
        address: Option<String>,
        port: Option<u16>,
    },
    At {
        host: String,
        port: u16,
    },
}

impl Place {
    pub fn new(name: &str, role: Role, location: PlaceKind) -> Self {
        Self {
            name: name.to_owned(),
            directory: name.to_owned(),
            role,
            location,
        }
    }
}

/// A process with its identity, endpoints and files.
#[derive(Clone, Debug)]
pub struct NodePlan {
    pub name: String,
    pub role: Role,
    pub node: NodeId,
    pub certificate: Certificate,
    /// The address that the process's control socket binds.
    pub bind: String,
    /// The address of the second socket, which masters use for Raft and storage nodes for bulk
    /// transfers.
    pub second_bind: String,
    /// The setting `address`.
    pub address: Option<String>,
    /// The host at which the other processes of the cluster directory reach this process.
    host: String,
    pub dir: ProcessDir,
}

impl NodePlan {
    /// Plans a process of the cluster in `cluster`. Its directory and certificate are created if
    /// there are none.
    pub fn new(cluster: &Path, place: Place, ports: &mut FreePorts) -> Result<Self, Failure> {
        let Place {
            name,
            directory,
            role,
            location,
        } = place;
        let dir = ProcessDir(cluster.join(directory));
        let ((bind, second_bind), address, host) = match location {
            PlaceKind::Loopback => (ports.binds(&dir, role)?, None, LOOPBACK.to_owned()),
            PlaceKind::Here { .. } if role == Role::Gateway => (
                binds_at(LOOPBACK, free_port(role)),
                None,
                LOOPBACK.to_owned(),
            ),
            PlaceKind::Here { address, port } => {
                let is_free = |port: &u16| {
                    *port < u16::MAX
                        && [*port, port + 1]
                            .iter()
                            .all(|it| TcpListener::bind(("0.0.0.0", *it)).is_ok())
                };
                let port = port.filter(is_free).unwrap_or_else(|| free_port(role));
                (binds_on_all_interfaces(port), address, LOOPBACK.to_owned())
            }
            PlaceKind::At { host, port } => (binds_at(&host, port), Some(host.clone()), host),
        };

        let certificate = dir.certificate(role, &name)?;
        let node = certificate
            .node()
            .expect("the certificate of a process names its node");
        Ok(Self {
            name,
            role,
            node,
            certificate,
            bind,
            second_bind,
            address,
            host,
            dir,
        })
    }

    /// Returns the endpoint at which the other processes of the cluster directory reach the socket
    /// bound to `bind`.
    pub fn endpoint(&self, bind: &str) -> String {
        node::with_host(bind, &self.host)
    }
}

/// The addresses to bind for two sockets at a host. ZeroMQ cannot bind host names.
fn binds_at(host: &str, port: u16) -> (String, String) {
    let bind = |ip, port| format!("tcp://{}", SocketAddr::new(ip, port));
    host.parse().map_or_else(
        |_| binds_on_all_interfaces(port),
        |ip| (bind(ip, port), bind(ip, port + 1)),
    )
}

/// Picks free ports of this machine. Each stays bound until all are picked, so that none is picked
/// twice.
#[derive(Default)]
pub struct FreePorts {
    held: Vec<TcpListener>,
}

/// The endpoints in an existing settings file.
#[derive(Deserialize)]
pub struct BoundEndpoints {
    /// For a gateway, the address has no `tcp://` prefix.
    #[serde(alias = "listen")]
    pub bind: String,
    raft_bind: Option<String>,
}

impl BoundEndpoints {
    pub fn of(dir: &ProcessDir) -> Result<Self, Failure> {
        node::settings::load(dir.settings())
            .map_err(|error| Failure::new(ErrorCode::ClusterInvalid, error.to_string()))
    }
}

impl FreePorts {
    /// The endpoints of a process on this machine. Endpoints in an existing settings file are kept,
    /// because other processes may refer to them.
    fn binds(&mut self, dir: &ProcessDir, role: Role) -> Result<(String, String), Failure> {
        let bound = if dir.is_complete() {
            BoundEndpoints::of(dir)?
        } else {
            BoundEndpoints {
                bind: self.pick()?,
                raft_bind: None,
            }
        };
        let second = match role {
            Role::Master => bound.raft_bind.map_or_else(|| self.pick(), Ok)?,
            Role::Storage => format!("ipc://{}/{BULK_SOCKET}", dir.0.display()),
            Role::LoadBalancer | Role::Worker | Role::Gateway | Role::Client => String::new(),
        };
        Ok((bound.bind, second))
    }

    pub fn pick(&mut self) -> Result<String, Failure> {
        let failed = |error: io::Error| {
            Failure::new(
                ErrorCode::System,
                format!("no free port on 127.0.0.1: {error}"),
            )
        };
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
    fn a_host_name_is_bound_on_all_interfaces() {
        assert_eq!(
            binds_at("::1", 99),
            ("tcp://[::1]:99".into(), "tcp://[::1]:100".into())
        );
        assert_eq!(binds_at("host.example", 99).0, "tcp://*:99");
    }
}
