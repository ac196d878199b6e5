//! The kernel's table of the TCP sockets in this network namespace.

use std::net::SocketAddr;

use procfs::net::{TcpState, tcp, tcp6};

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
    // A kernel without IPv6 does not have the second table.
    let tables = [tcp(), tcp6()].map(Result::unwrap_or_default);

    let mut sockets = Vec::new();
    for entry in tables.into_iter().flatten() {
        sockets.push(TcpSocket {
            local: canonical(entry.local_address),
            remote: canonical(entry.remote_address),
            is_listening: entry.state == TcpState::Listen,
            user: entry.uid,
            inode: entry.inode,
        });
    }
    sockets
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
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
