//! Finds out whether this machine can open a TCP connection to an endpoint.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{TcpStream, ToSocketAddrs};
use std::thread;
use std::time::Duration;

use crate::network::address::{HostAddress, bracketed};
use crate::network::ssh::Via;
use crate::network::tunnel;
use crate::system::channel::{Sender, unbounded};

/// Time limit of the lookup, and of each connection.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The outcome of a connection attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dialed {
    Open,
    /// The DNS lookup timed out.
    DnsSilent,
    NameUnknown,
    /// The connection failed, with this error message from the system.
    Closed(String),
}

impl fmt::Display for Dialed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "the port is open",
            Self::DnsSilent => "the DNS server is silent",
            Self::NameUnknown => "the host name is unknown",
            Self::Closed(why) => why,
        })
    }
}

/// Returns the hosts and port of an endpoint, without its token. Returns `None` if it does not use
/// TCP.
pub fn host_and_port(endpoint: &str) -> Option<&str> {
    let rest = endpoint
        .strip_prefix("tcp://")
        .or(endpoint.strip_prefix("plain://"))?;
    rest.split('/').next()
}

/// Connects to all hosts of an endpoint, directly or else through `via`, and closes the connections
/// at once. If no host responds, returns the result for the first one. A local socket counts as
/// open.
pub fn dial(endpoint: &str, via: &Via) -> Dialed {
    let Some(address) = HostAddress::split(endpoint) else {
        return Dialed::Open;
    };

    let (tx, rx) = unbounded();
    let mut results = BTreeMap::new();
    start_dials(address, None, &tx);
    if !via.is_direct() {
        while let Ok((attempt, dialed)) = rx.recv_timeout(tunnel::DIRECT_HEAD_START) {
            if dialed == Dialed::Open {
                return dialed;
            }
            results.insert(attempt, dialed);
        }
        start_dials(address, Some(via), &tx);
    }
    drop(tx);

    for (attempt, dialed) in rx {
        if dialed == Dialed::Open {
            return dialed;
        }
        results.insert(attempt, dialed);
    }

    let direct = results.remove(&Attempt::Direct(0));
    let direct = direct.unwrap_or_else(|| Dialed::Closed("cannot start a thread".into()));
    match results.remove(&Attempt::Ssh(0)) {
        Some(through_ssh) => Dialed::Closed(format!("{direct}; {through_ssh}")),
        None => direct,
    }
}

/// The route of a connection attempt, and the position of its host in the endpoint.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Attempt {
    Direct(usize),
    Ssh(usize),
}

/// Dials each host in a thread of its own, which is left running if another host responds first.
fn start_dials(address: HostAddress<'_>, via: Option<&Via>, tx: &Sender<(Attempt, Dialed)>) {
    let port = address.port().unwrap_or(0);
    for (position, host) in address.hosts().enumerate() {
        let target = format!("{}:{port}", bracketed(host));
        let via = via.cloned();
        let tx = tx.clone();
        let _ = thread::Builder::new().spawn(move || {
            let _ = tx.send(match via {
                Some(via) => (Attempt::Ssh(position), dial_through(&via, &target)),
                None => (Attempt::Direct(position), dial_directly(&target)),
            });
        });
    }
}

/// Connects to `HOST:PORT` through ssh.
fn dial_through(via: &Via, address: &str) -> Dialed {
    match tunnel::probe(via, address, TIMEOUT) {
        Ok(()) => Dialed::Open,
        Err(error) => Dialed::Closed(error.to_string()),
    }
}

/// Connects to `HOST:PORT`.
fn dial_directly(address: &str) -> Dialed {
    let name = address.to_owned();
    let (tx, rx) = unbounded();
    // A lookup cannot be interrupted, so its thread is left behind.
    let lookup = thread::Builder::new().spawn(move || drop(tx.send(name.to_socket_addrs())));
    if let Err(error) = lookup {
        return Dialed::Closed(format!("cannot start a thread: {error}"));
    }
    let Ok(found) = rx.recv_timeout(TIMEOUT) else {
        return Dialed::DnsSilent;
    };

    let mut dialed = Dialed::NameUnknown;
    for address in found.into_iter().flatten() {
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(_) => return Dialed::Open,
            Err(error) => dialed = Dialed::Closed(error.kind().to_string()),
        }
    }
    dialed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_never_contains_a_token() {
        assert_eq!(host_and_port("plain://s1:7202/secret"), Some("s1:7202"));
        assert_eq!(host_and_port("tcp://[::1]:7001"), Some("[::1]:7001"));
        assert_eq!(host_and_port("ipc:///run/bulk"), None);
    }
}
