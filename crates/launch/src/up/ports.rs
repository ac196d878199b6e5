//! The two ends of the connectivity test, which run on the machines.
//!
//! A machine that may become a server listens on the ports that its server would take, and the
//! others connect to them. A connection counts only if the expected greeting arrives, because an
//! address such as Docker's 172.17.0.1 leads to another machine on each host.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use node::directory::ProcessDir;
use node::reachability::{Dialed, dial};
use node::settings::file::{binds_on_all_interfaces, free_port};
use node::ssh::{Prompts, SshSession};
use node::{Announcer, HostAddress, Via, bracketed};
use serde::{Deserialize, Serialize};
use wire::record::NodeRecord;
use wire::{NodeId, Role};

use crate::parallel::in_parallel;

/// Time limit of a connection, and then of its greeting.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The first byte that every ZeroMQ socket sends.
const ZEROMQ_GREETING: u8 = 0xff;

/// The ports of one server, or of a machine that may become one.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct ServerPorts {
    pub machine: String,
    /// One endpoint for each port. It may have several hosts, of which one must be reachable.
    pub endpoints: Vec<String>,
    /// The bytes that each port sends first.
    pub greeting: Vec<u8>,
    /// The ssh destinations that may lead to the machine from other machines.
    pub logins: Vec<String>,
}

impl ServerPorts {
    /// The ports of running nodes. Only servers connect to the port for Raft.
    pub fn of_nodes(machine: &str, nodes: &[&NodeRecord], has_raft: bool) -> Self {
        let mut endpoints = Vec::new();
        for node in nodes {
            endpoints.push(node.endpoint.clone());
            if node.role != Role::Master || has_raft {
                endpoints.push(node.bulk_endpoint.clone());
            }
        }
        endpoints.retain(|endpoint| HostAddress::split(endpoint).is_some());

        Self {
            machine: machine.to_owned(),
            endpoints,
            greeting: vec![ZEROMQ_GREETING],
            logins: Vec::new(),
        }
    }

    /// Listens on the ports that a new server would take, until this process ends.
    pub fn listen(machine: &str) -> io::Result<Self> {
        let greeting = NodeId::random().to_string().into_bytes();
        let announcer = Announcer::new(None, []);

        let mut endpoints = Vec::new();
        for (role, count) in [
            (Role::Master, 2),
            (Role::LoadBalancer, 1),
            (Role::Storage, 2),
        ] {
            for port in (free_port(role)..).take(count) {
                greet_at(port, greeting.clone())?;
                let (bind, _) = binds_on_all_interfaces(port);
                endpoints.push(announcer.endpoint(None, &bind));
            }
        }

        Ok(Self {
            machine: machine.to_owned(),
            endpoints,
            greeting,
            logins: Vec::new(),
        })
    }

    /// True if this machine can connect to all the ports without ssh.
    fn are_open(&self) -> bool {
        let results = in_parallel(&self.endpoints, |endpoint| greets(endpoint, &self.greeting));
        results.into_iter().all(|(_, is_open)| is_open)
    }

    /// Returns the first of `logins` that works without a prompt, and forwards to the machine.
    fn working_login(&self) -> Option<String> {
        let endpoint = self.endpoints.first()?;
        let works = |login: &&String| {
            let Ok(session) = SshSession::of(login) else {
                return false;
            };
            let via = Via::new([(*login).clone()]);
            let forwards =
                session.open(Prompts::Never).is_ok() && dial(endpoint, &via) == Dialed::Open;
            if !forwards {
                session.close();
            }
            forwards
        };
        self.logins.iter().find(works).cloned()
    }
}

/// How a worker reaches the servers.
#[derive(Serialize, Deserialize, Debug)]
pub struct Route {
    /// The servers that it cannot reach without ssh.
    pub blocked: Vec<String>,
    /// If there are any: an ssh destination for each server that it can already log in to.
    pub via: Vec<String>,
}

impl Route {
    pub fn find(servers: &[ServerPorts]) -> Self {
        let blocked = blocked_among(servers);
        let needs_ssh = if blocked.is_empty() { &[] } else { servers };
        let logins = in_parallel(needs_ssh, |server| server.working_login());

        Self {
            blocked,
            via: logins.into_iter().filter_map(|(_, login)| login).collect(),
        }
    }

    pub fn is_usable(&self) -> bool {
        self.blocked.is_empty() || !self.via.is_empty()
    }
}

/// The setting `via` of the worker in `dir`.
pub fn via_of(dir: &ProcessDir) -> Vec<String> {
    #[derive(Deserialize)]
    struct Settings {
        via: Vec<String>,
    }
    node::settings::load(dir.settings()).map_or(Vec::new(), |it: Settings| it.via)
}

/// Closes the ssh connections of the worker in `dir`, which would outlive it by an hour.
pub fn close_tunnels(dir: &ProcessDir) {
    for host in via_of(dir) {
        if let Ok(session) = SshSession::of(&host) {
            session.close();
        }
    }
}

/// Returns the machines among `servers` that this machine cannot reach without ssh.
pub fn blocked_among(servers: &[ServerPorts]) -> Vec<String> {
    let results = in_parallel(servers, |server| server.are_open());
    let blocked = results.into_iter().filter(|(_, is_open)| !is_open);
    blocked.map(|(server, _)| server.machine.clone()).collect()
}

fn greet_at(port: u16, greeting: Vec<u8>) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;

    thread::Builder::new().spawn(move || {
        for mut connection in listener.incoming().flatten() {
            // The peer reports a missing greeting.
            let _ = connection.write_all(&greeting);
        }
    })?;
    Ok(())
}

/// True as soon as one host of the endpoint has sent `greeting`.
fn greets(endpoint: &str, greeting: &[u8]) -> bool {
    let Some(address) = HostAddress::split(endpoint) else {
        return false;
    };

    let (tx, rx) = mpsc::channel();
    for host in address.hosts() {
        let target = format!("{}:{}", bracketed(host), address.port().unwrap_or(0));
        let length = greeting.len();
        let tx = tx.clone();
        thread::spawn(move || tx.send(first_bytes(&target, length)));
    }
    drop(tx);

    rx.into_iter().flatten().any(|bytes| bytes == greeting)
}

/// Connects to `HOST:PORT`, and reads `length` bytes.
fn first_bytes(target: &str, length: usize) -> Option<Vec<u8>> {
    let mut addresses = target.to_socket_addrs().ok()?;
    let mut connection = addresses.find_map(|it| TcpStream::connect_timeout(&it, TIMEOUT).ok())?;
    connection.set_read_timeout(Some(TIMEOUT)).ok()?;

    let mut bytes = vec![0; length];
    connection.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_port_that_sends(greeting: &'static [u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("tcp://{}", listener.local_addr().unwrap());
        thread::spawn(move || listener.accept().unwrap().0.write_all(greeting));
        endpoint
    }

    #[test]
    fn a_port_of_another_machine_does_not_count_as_open() {
        let server = |machine: &str, greetings: &[&'static [u8]]| ServerPorts {
            machine: machine.into(),
            endpoints: greetings.iter().map(|it| a_port_that_sends(it)).collect(),
            greeting: b"ours".to_vec(),
            logins: Vec::new(),
        };
        let servers = [
            server("open", &[b"ours", b"ours"]),
            server("elsewhere", &[b"else"]),
            server("half", &[b"ours", b""]),
        ];
        assert_eq!(blocked_among(&servers), ["elsewhere", "half"]);
    }
}
