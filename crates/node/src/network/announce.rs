//! The addresses that a node announces to the cluster.
//!
//! A node is identified by its key; its addresses are only hints. A node announces its `address`
//! setting, which may be a host name. Without that setting, it detects its address at each start,
//! so it can restart at a different address. A socket bound to `*` also announces the other
//! addresses of the machine.

use std::cell::OnceCell;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use wire::limit::NAME_SIZE_MAX;

use crate::network::address::{ANY_HOST, HostAddress, is_host_name};
use crate::network::resolver::resolve;
use crate::system::interfaces::interface_addresses;

/// Maximum number of announced hosts. Each one costs a peer a connection attempt.
const HOSTS_MAX: usize = 8;

/// An arbitrary address that only the default route matches, from the range reserved for
/// documentation.
const FAR_AWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Converts the addresses that a node has bound into the addresses that peers connect to.
pub struct Announcer<'a> {
    address: Option<&'a str>,
    masters: Vec<&'a str>,
    found: OnceCell<String>,
}

impl<'a> Announcer<'a> {
    /// Creates an announcer from the `address` setting and the endpoints of the masters in the
    /// settings.
    pub fn new(address: Option<&'a str>, masters: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            address,
            masters: masters.into_iter().collect(),
            found: OnceCell::new(),
        }
    }

    /// Returns the endpoint to announce for a bound socket. The setting `endpoint` wins, if there
    /// is one.
    pub fn endpoint(&self, endpoint: Option<&str>, bound: &str) -> String {
        if let Some(endpoint) = endpoint {
            return endpoint.to_owned();
        }
        let Some(socket) = HostAddress::split(bound) else {
            return bound.to_owned();
        };
        if self.address.is_none() && !socket.is_on_all_interfaces() {
            return bound.to_owned();
        }

        // Without encryption, a peer would send its token to any machine that has one of these
        // addresses in the peer's own network.
        let has_key = bound.starts_with("tcp://");
        if socket.first_host() == ANY_HOST && has_key && loopback_ip(self.host()).is_none() {
            with_other_hosts(socket, self.host(), &interface_addresses())
        } else {
            socket.with_host(self.host())
        }
    }

    /// Returns the IP address of the announced host. A machine often resolves its own name to a
    /// loopback address.
    pub fn ip(&self) -> IpAddr {
        let host = self.host();
        if let Some(ip) = loopback_ip(host).or(host.parse().ok()) {
            return ip;
        }

        let resolved = resolve(host).into_iter().flatten();
        let found = resolved
            .filter(|ip| !ip.is_loopback())
            .min_by_key(IpAddr::is_ipv6);
        found.unwrap_or_else(|| own_address(&self.masters))
    }

    /// Returns the host at which most other machines reach this one.
    pub fn host(&self) -> &str {
        self.address.unwrap_or_else(|| {
            self.found
                .get_or_init(|| own_address(&self.masters).to_string())
        })
    }
}

/// Returns the address of a socket at `first`, and at as many of the `others` as fit.
fn with_other_hosts(socket: HostAddress<'_>, first: &str, others: &[IpAddr]) -> String {
    let mut hosts = vec![first.to_owned()];
    for other in others.iter().map(IpAddr::to_string) {
        if hosts.contains(&other) || hosts.len() == HOSTS_MAX {
            continue;
        }
        hosts.push(other);
        if socket.with_hosts(&hosts).len() > NAME_SIZE_MAX {
            hosts.pop();
        }
    }
    socket.with_hosts(&hosts)
}

/// A text that cannot be the address of a machine.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("other machines cannot connect to it: use this machine's address")]
    Unspecified,
    #[error("expected a host name or an IP address, without a port")]
    Malformed,
}

/// Checks the value of `--address`.
pub fn parse_host(text: &str) -> Result<String, HostError> {
    let host = text.trim_matches(['[', ']']);
    let is_name = is_host_name(host)
        && !host
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');

    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(HostError::Unspecified),
        Ok(_) => Ok(host.to_owned()),
        Err(_) if is_name => Ok(host.to_owned()),
        Err(_) => Err(HostError::Malformed),
    }
}

/// Returns true for a name that `/etc/hosts` can give to another machine.
pub fn is_plain_host_name(name: &str) -> bool {
    parse_host(name).is_ok()
        && is_host_name(name)
        && name.parse::<IpAddr>().is_err()
        && name != "localhost"
}

/// Returns the address of a host that only this machine can reach.
pub(crate) fn loopback_ip(host: &str) -> Option<IpAddr> {
    if host == "localhost" {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    host.parse().ok().filter(IpAddr::is_loopback)
}

/// Returns true if only this machine can reach the endpoint.
pub fn is_loopback(endpoint: &str) -> bool {
    HostAddress::split(endpoint).is_none_or(|it| it.hosts().all(|host| loopback_ip(host).is_some()))
}

/// Returns the local address from which this machine reaches a master. Falls back to the address of
/// the default route, and then to the first interface address.
fn own_address(masters: &[&str]) -> IpAddr {
    let masters = || masters.iter().filter_map(|it| HostAddress::split(it));
    let numeric = masters()
        .flat_map(HostAddress::hosts)
        .filter_map(|host| host.parse().ok());
    // Numeric addresses go first, because a name may take long to resolve.
    let named = masters()
        .flat_map(HostAddress::names)
        .filter_map(|name| resolve(name).ok())
        .flatten();
    let targets = numeric.chain(named).chain([FAR_AWAY]);

    let found = targets
        .filter_map(source_towards)
        .find(|source| !source.is_loopback());
    found
        .or_else(|| interface_addresses().first().copied())
        .unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn source_towards(target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if target.is_ipv6() {
        "[::]:0"
    } else {
        "0.0.0.0:0"
    })
    .ok()?;
    // Connecting a UDP socket only selects the local address; nothing is sent.
    socket.connect((target, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_win_over_the_bound_address() {
        let named = Announcer::new(Some("m1.example"), []);
        let unnamed = Announcer::new(None, []);
        assert_eq!(
            named.endpoint(Some("tcp://nat:9"), "tcp://0.0.0.0:7001"),
            "tcp://nat:9"
        );
        assert_eq!(
            named.endpoint(None, "plain://0.0.0.0:7202"),
            "plain://m1.example:7202"
        );
        assert_eq!(named.endpoint(None, "ipc:///run/x"), "ipc:///run/x");
        assert_eq!(
            unnamed.endpoint(None, "tcp://127.0.0.1:7001"),
            "tcp://127.0.0.1:7001"
        );
        assert!(
            !unnamed
                .endpoint(None, "tcp://0.0.0.0:7001")
                .contains("0.0.0.0:")
        );
    }

    #[test]
    fn other_addresses_follow_the_first_for_as_long_as_they_fit() {
        let socket = HostAddress::split("tcp://*:7001").unwrap();
        let others = ["10.0.0.1", "192.168.0.1", "fd00::1"].map(|ip| ip.parse().unwrap());
        assert_eq!(
            with_other_hosts(socket, "192.168.0.1", &others),
            "tcp://192.168.0.1+10.0.0.1+[fd00::1]:7001"
        );

        let long = (0..20).map(|last| {
            IpAddr::from([0xfd00, 0xaaaa, 0xbbbb, 0xcccc, 0xdddd, 0xeeee, 0xffff, last])
        });
        let announced = with_other_hosts(socket, "head", &long.collect::<Vec<_>>());
        assert!(announced.len() <= NAME_SIZE_MAX && announced.ends_with("]:7001"));
    }

    #[test]
    fn a_loopback_node_and_a_socket_without_a_key_announce_one_address() {
        assert_eq!(
            Announcer::new(Some("127.0.0.1"), []).endpoint(None, "tcp://*:7001"),
            "tcp://127.0.0.1:7001"
        );
        assert_eq!(
            Announcer::new(Some("s1"), []).endpoint(None, "plain://*:7202"),
            "plain://s1:7202"
        );
    }

    #[test]
    fn an_address_is_a_host_without_a_port() {
        assert_eq!(parse_host("[fd00::1]").unwrap(), "fd00::1");
        for wrong in ["", "0.0.0.0", "m1:7001", "tcp://m1", "a b", "999.1.1.1"] {
            assert!(parse_host(wrong).is_err(), "{wrong}");
        }
    }
}
