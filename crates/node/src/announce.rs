//! The address that a node announces to the cluster.
//!
//! Addresses are hints, and keys are identity. A node announces its setting `address`, which may be
//! a host name. Without one, it finds its address at each start, so it can come back at another
//! one.

use std::cell::OnceCell;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use crate::address::HostAddress;
use crate::resolver::resolve;

/// Any address that only the default route leads to; from the range for documentation.
const FAR_AWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Turns the addresses that a node has bound into those that others connect to.
pub struct Announcer<'a> {
    address: Option<&'a str>,
    masters: Vec<&'a str>,
    found: OnceCell<String>,
}

impl<'a> Announcer<'a> {
    /// `address` is the setting. `masters` are the endpoints of the masters in the settings.
    pub fn new(address: Option<&'a str>, masters: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            address,
            masters: masters.into_iter().collect(),
            found: OnceCell::new(),
        }
    }

    /// The endpoint to announce for a bound socket. The setting `endpoint` wins, if there is one.
    pub fn endpoint(&self, endpoint: Option<&str>, bound: &str) -> String {
        match (endpoint, HostAddress::split(bound), self.address) {
            (Some(endpoint), ..) => endpoint.to_owned(),
            (None, Some(socket), Some(address)) => socket.with_host(address),
            (None, Some(socket), None) if socket.ip().is_some_and(|ip| ip.is_unspecified()) => {
                socket.with_host(
                    self.found
                        .get_or_init(|| own_address(&self.masters).to_string()),
                )
            }
            (None, ..) => bound.to_owned(),
        }
    }
}

/// Checks the value of `--address`.
pub fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim_matches(['[', ']']);
    let is_name = !host.is_empty()
        && host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let is_name = is_name
        && !host
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');

    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => {
            Err("other machines cannot connect to it: use this machine's address".into())
        }
        Ok(_) => Ok(host.to_owned()),
        Err(_) if is_name => Ok(host.to_owned()),
        Err(_) => Err("expected a host name or an IP address, without a port".into()),
    }
}

/// True if only this machine can reach the endpoint.
pub(crate) fn is_loopback(endpoint: &str) -> bool {
    let is_own = |address: HostAddress<'_>| {
        address.host == "localhost" || address.ip().is_some_and(|ip| ip.is_loopback())
    };
    HostAddress::split(endpoint).is_none_or(is_own)
}

/// The address from which this machine reaches a master, else that of its default route, else its
/// first one.
fn own_address(masters: &[&str]) -> IpAddr {
    let masters = || {
        masters
            .iter()
            .filter_map(|endpoint| HostAddress::split(endpoint))
    };
    // Numeric addresses go first, because a name may take long to resolve.
    let named = masters()
        .filter_map(|master| resolve(master.name()?).ok())
        .flatten();
    let targets = masters()
        .filter_map(|master| master.ip())
        .chain(named)
        .chain([FAR_AWAY]);

    let found = targets
        .filter_map(source_towards)
        .find(|source| !source.is_loopback());
    found
        .or_else(first_interface)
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

/// The first IPv4 address of this machine that is not a loopback address.
fn first_interface() -> Option<IpAddr> {
    let mut list = std::ptr::null_mut();
    // SAFETY: the list is read only between the two calls. An address of the family `AF_INET` is a
    // `sockaddr_in`.
    unsafe {
        if libc::getifaddrs(&raw mut list) != 0 {
            return None;
        }
        let interfaces =
            std::iter::successors(list.as_ref(), |interface| interface.ifa_next.as_ref());
        let found = interfaces
            .map(|interface| interface.ifa_addr)
            .filter(|address| {
                address
                    .as_ref()
                    .is_some_and(|address| i32::from(address.sa_family) == libc::AF_INET)
            })
            .map(|address| {
                Ipv4Addr::from(u32::from_be(
                    (*address.cast::<libc::sockaddr_in>()).sin_addr.s_addr,
                ))
            })
            .find(|address| !address.is_loopback());
        libc::freeifaddrs(list);
        found.map(IpAddr::V4)
    }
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
    fn an_address_is_a_host_without_a_port() {
        assert_eq!(parse_host("[fd00::1]").unwrap(), "fd00::1");
        for wrong in ["", "0.0.0.0", "m1:7001", "tcp://m1", "a b", "999.1.1.1"] {
            assert!(parse_host(wrong).is_err(), "{wrong}");
        }
    }
}
