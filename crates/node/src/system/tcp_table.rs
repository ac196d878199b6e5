//! The kernel's table of the TCP sockets in this network namespace.

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// The state `TCP_LISTEN`, as the table prints it.
const LISTENING: &str = "0A";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TcpSocket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub is_listening: bool,
    /// The id of the user who created the socket.
    pub user: u32,
    /// The socket's inode; 0 if no process has the socket open any more.
    pub inode: u64,
}

/// Returns all sockets, of IPv4 and IPv6. An IPv4 address is never given in its IPv6 form.
pub fn sockets() -> Vec<TcpSocket> {
    let mut sockets = Vec::new();
    for path in ["/proc/net/tcp", "/proc/net/tcp6"] {
        // A kernel without IPv6 does not have the second table.
        let table = fs::read_to_string(path).unwrap_or_default();
        sockets.extend(table.lines().filter_map(parse_line));
    }
    sockets
}

fn parse_line(line: &str) -> Option<TcpSocket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, state, _, _, _, user, _, inode, ..] = fields[..] else {
        return None;
    };
    Some(TcpSocket {
        local: parse_address(local)?,
        remote: parse_address(remote)?,
        is_listening: state == LISTENING,
        user: user.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

/// Parses an address from the table. The address is printed as 32-bit words in the byte order of
/// this machine.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;

    let mut bytes = Vec::new();
    for word in host.as_bytes().chunks(8) {
        let word = u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let host = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(host.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_listener_and_its_client_are_listed_with_their_user() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();

        let sockets = sockets();
        let client = client.local_addr().unwrap();
        let found = sockets.iter().find(|it| it.local == client).unwrap();
        let user = rustix::process::geteuid().as_raw();
        assert_eq!(
            (found.remote, found.user, found.is_listening),
            (server, user, false)
        );
        assert!(
            sockets
                .iter()
                .any(|it| it.local == server && it.is_listening)
        );
    }
}
