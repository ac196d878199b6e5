//! Addresses of sockets, and how each kind is protected.
//!
//! An address to bind may have the host `*`, for all interfaces of both IP versions. An address to
//! connect to may have several hosts, as in `tcp://10.0.0.1+[fd00::1]+head.example:7001`.

use std::net::IpAddr;
use std::sync::Arc;

use wire::NodeId;

/// A text that is not the address of a socket.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid address '{address}': expected tcp://HOST:PORT, plain://HOST:PORT, or ipc://PATH with at most 107 bytes"
)]
pub struct AddressError {
    address: String,
}

/// Maximum length of a Unix socket path: 108 bytes with the terminating zero.
const IPC_PATH_SIZE_MAX: usize = 107;

/// A secret that admits a node to `plain://` sockets, instead of a key.
pub type PlainToken = [u8; 16];

/// Checks whether a token belongs to a node.
pub type TokenCheck = Arc<dyn Fn(NodeId, &PlainToken) -> bool + Send + Sync>;

/// How a socket is protected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protection {
    /// `tcp://HOST:PORT`: encrypted, for peers with an admitted key.
    Curve,
    /// `ipc://PATH`: by file permissions.
    Path,
    /// `plain://HOST:PORT`: not encrypted, for peers with a token. To connect, the token is
    /// appended to the address as `/` and 32 hexadecimal digits.
    Token,
}

/// A parsed address. `zmq` is its form for libzmq.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SocketAddress {
    pub(crate) protection: Protection,
    pub(crate) zmq: String,
    pub(crate) token: Option<PlainToken>,
}

const PLAIN: &str = "plain://";
/// The host that stands for all interfaces.
pub(crate) const ANY_HOST: &str = "*";
/// Separates the hosts of an address. Commas separate the entries of `ZG_MASTERS`.
const HOST_SEPARATOR: &str = "+";

impl SocketAddress {
    pub(crate) fn parse(text: &str) -> Result<SocketAddress, AddressError> {
        let invalid = || AddressError {
            address: text.into(),
        };
        if text.contains('\0') {
            return Err(invalid());
        }

        if let Some(path) = text.strip_prefix("ipc://") {
            let is_path = !path.is_empty() && path.len() <= IPC_PATH_SIZE_MAX;
            let local = SocketAddress {
                protection: Protection::Path,
                zmq: text.into(),
                token: None,
            };
            return if is_path { Ok(local) } else { Err(invalid()) };
        }

        if let Some(rest) = text.strip_prefix(PLAIN) {
            let (host, token) = match rest.split_once('/') {
                Some((host, digits)) => {
                    let token =
                        wire::parse_hex(digits).and_then(|bytes| PlainToken::try_from(bytes).ok());
                    (host, Some(token.ok_or_else(invalid)?))
                }
                None => (rest, None),
            };
            return Ok(SocketAddress {
                protection: Protection::Token,
                zmq: format!("tcp://{host}"),
                token,
            });
        }

        if text.starts_with("tcp://") {
            return Ok(SocketAddress {
                protection: Protection::Curve,
                zmq: text.into(),
                token: None,
            });
        }
        Err(invalid())
    }

    /// Converts the address that libzmq bound to the form that peers use.
    pub(crate) fn bound(&self, zmq: &str) -> String {
        match (self.protection, zmq.strip_prefix("tcp://")) {
            (Protection::Token, Some(host)) => format!("{PLAIN}{host}"),
            (Protection::Token | Protection::Curve | Protection::Path, _) => zmq.to_owned(),
        }
    }
}

/// A `tcp://` or `plain://` address, split around its hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostAddress<'a> {
    scheme: &'a str,
    hosts: &'a str,
    /// The port, and the token if there is one.
    rest: &'a str,
}

impl<'a> HostAddress<'a> {
    /// Splits an address. Returns `None` for a local socket, and for text that is not an address.
    pub fn split(address: &'a str) -> Option<Self> {
        let (scheme, hosts_and_rest) = address
            .split_once("://")
            .filter(|(scheme, _)| *scheme != "ipc")?;
        let (hosts, rest) = hosts_and_rest.rsplit_once(':')?;
        Some(Self {
            scheme,
            hosts,
            rest,
        })
    }

    /// Returns the hosts, without the brackets of IPv6 addresses. There is at least one.
    pub fn hosts(self) -> impl Iterator<Item = &'a str> {
        let hosts = self.hosts.split(HOST_SEPARATOR);
        hosts.map(|host| host.trim_matches(['[', ']']))
    }

    /// Returns the first host, which is the one that the node prefers.
    pub fn first_host(self) -> &'a str {
        self.hosts().next().unwrap_or_default()
    }

    pub fn port(self) -> Option<u16> {
        self.rest.split('/').next()?.parse().ok()
    }

    /// Returns the host names that have to be resolved. libzmq rejects any other host that is not
    /// an IP address.
    pub(crate) fn names(self) -> impl Iterator<Item = &'a str> {
        self.hosts()
            .filter(move |host| self.port().is_some() && is_host_name(host))
    }

    /// Returns true if the address binds all interfaces.
    pub fn is_on_all_interfaces(self) -> bool {
        let ip = self.first_host().parse::<IpAddr>();
        self.hosts == ANY_HOST || ip.is_ok_and(|ip| ip.is_unspecified())
    }

    /// Returns the same address with another host.
    pub fn with_host(self, host: &str) -> String {
        self.with_hosts(&[host])
    }

    pub(crate) fn with_hosts(self, hosts: &[impl AsRef<str>]) -> String {
        let hosts: Vec<String> = hosts.iter().map(|it| bracketed(it.as_ref())).collect();
        let Self { scheme, rest, .. } = self;
        format!("{scheme}://{}:{rest}", hosts.join(HOST_SEPARATOR))
    }
}

/// Returns a host as it is written before a port.
pub fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

/// Returns true for a name, as opposed to an IP address or other text.
pub(crate) fn is_host_name(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !host.is_empty() && host.bytes().all(is_allowed) && host.parse::<IpAddr>().is_err()
}

/// Returns the address with another host. The address of a local socket is returned unchanged.
pub fn with_host(address: &str, host: &str) -> String {
    HostAddress::split(address).map_or_else(|| address.to_owned(), |it| it.with_host(host))
}

/// Appends the token to a `plain://` address. Other addresses are returned unchanged.
pub fn with_token(address: &str, token: &PlainToken) -> String {
    if address.starts_with(PLAIN) {
        format!("{address}/{}", wire::hex(token))
    } else {
        address.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_address_can_contain_a_token() {
        let bound = SocketAddress::parse("plain://10.0.0.6:0").unwrap();
        assert_eq!(
            (bound.zmq.as_str(), bound.token),
            ("tcp://10.0.0.6:0", None)
        );
        let address = with_token(&bound.bound("tcp://10.0.0.6:7202"), &[0xab; 16]);
        let read = SocketAddress::parse(&address).unwrap();
        assert_eq!(
            read,
            SocketAddress {
                zmq: "tcp://10.0.0.6:7202".into(),
                token: Some([0xab; 16]),
                ..bound
            }
        );
        assert_eq!(with_token("tcp://10.0.0.6:1", &[1; 16]), "tcp://10.0.0.6:1");
    }

    #[test]
    fn only_host_names_are_resolved() {
        let name = |address| HostAddress::split(address).and_then(|it| it.names().next());
        assert_eq!(name("tcp://m1.example:7001"), Some("m1.example"));
        assert_eq!(name("plain://s1:7202/ab"), Some("s1"));
        assert_eq!(name("tcp://10.0.0.1+[fd00::1]+head:1"), Some("head"));
        for address in [
            "tcp://10.0.0.1:1",
            "tcp://[::1]:1",
            "ipc:///run/a:1",
            "tcp://h",
            "tcp://h:x",
            "tcp://*:1",
        ] {
            assert_eq!(name(address), None, "{address}");
        }
        assert_eq!(
            HostAddress::split("plain://s1:7202/ab")
                .unwrap()
                .with_host("::1"),
            "plain://[::1]:7202/ab"
        );
    }

    #[test]
    fn an_invalid_address_is_refused() {
        for text in [
            "udp://h:1",
            "ipc://",
            "h:1",
            "plain://h:1/ab",
            "plain://h:1/",
            "tcp://h:1\0",
        ] {
            assert!(SocketAddress::parse(text).is_err(), "{text}");
        }
        assert!(SocketAddress::parse(&format!("ipc://{}", "x".repeat(108))).is_err());
    }
}
