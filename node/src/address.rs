//! Addresses of sockets, and how each kind is protected.

use std::sync::Arc;

use wire::NodeId;

use crate::error::EndpointError;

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
    /// `plain://HOST:PORT`: not encrypted, for peers with a token. To connect, the token is appended to the address as
    /// `/` and 32 hexadecimal digits.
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

impl SocketAddress {
    pub(crate) fn parse(text: &str) -> Result<SocketAddress, EndpointError> {
        let invalid = || EndpointError::Address { address: text.into() };
        if text.contains('\0') {
            return Err(invalid());
        }
        if let Some(path) = text.strip_prefix("ipc://") {
            let is_path = !path.is_empty() && path.len() <= IPC_PATH_SIZE_MAX;
            let local = SocketAddress { protection: Protection::Path, zmq: text.into(), token: None };
            return if is_path { Ok(local) } else { Err(invalid()) };
        }
        if let Some(rest) = text.strip_prefix(PLAIN) {
            let (host, token) = match rest.split_once('/') {
                Some((host, digits)) => {
                    let token = wire::parse_hex(digits).and_then(|bytes| PlainToken::try_from(bytes).ok());
                    (host, Some(token.ok_or_else(invalid)?))
                }
                None => (rest, None),
            };
            return Ok(SocketAddress { protection: Protection::Token, zmq: format!("tcp://{host}"), token });
        }
        if text.starts_with("tcp://") {
            return Ok(SocketAddress { protection: Protection::Curve, zmq: text.into(), token: None });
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

/// Appends the token to a `plain://` address. Other addresses are returned unchanged.
pub fn with_token(address: &str, token: &PlainToken) -> String {
    if address.starts_with(PLAIN) { format!("{address}/{}", wire::hex(token)) } else { address.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_address_can_contain_a_token() {
        let bound = SocketAddress::parse("plain://10.0.0.6:0").unwrap();
        assert_eq!((bound.zmq.as_str(), bound.token), ("tcp://10.0.0.6:0", None));
        let address = with_token(&bound.bound("tcp://10.0.0.6:7202"), &[0xab; 16]);
        let read = SocketAddress::parse(&address).unwrap();
        assert_eq!(read, SocketAddress { zmq: "tcp://10.0.0.6:7202".into(), token: Some([0xab; 16]), ..bound });
        assert_eq!(with_token("tcp://10.0.0.6:1", &[1; 16]), "tcp://10.0.0.6:1");
    }

    #[test]
    fn an_invalid_address_is_refused() {
        for text in ["udp://h:1", "ipc://", "h:1", "plain://h:1/ab", "plain://h:1/", "tcp://h:1\0"] {
            assert!(SocketAddress::parse(text).is_err(), "{text}");
        }
        assert!(SocketAddress::parse(&format!("ipc://{}", "x".repeat(108))).is_err());
    }
}
