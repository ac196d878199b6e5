//! Accepts connections, and limits their number as all roles do: see `node::connection_limit`.
//!
//! A connection counts against its address until one of its requests has a valid token, and from
//! then on against the token's account.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum_server::{AddrListener, Address};
use ledger::Name;
use node::Clock;
use node::connection_limit::{Connections, Holder, files_max};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};

/// Pause that lets the tasks of closed connections release their file descriptors.
const RELEASE_PAUSE: Duration = Duration::from_millis(1);

pub(crate) struct LimitedListener {
    listener: TcpListener,
    connections: Arc<Mutex<Connections>>,
}

/// One end of a connection. The server selects its listener by the type of the address.
#[derive(Clone)]
pub(crate) struct LimitedAddress {
    address: SocketAddr,
    descriptor: RawFd,
    connections: Arc<Mutex<Connections>>,
}

impl Address for LimitedAddress {
    type Stream = TcpStream;
    type Listener = LimitedListener;
}

impl Connected<LimitedAddress> for LimitedAddress {
    fn connect_info(peer: LimitedAddress) -> Self {
        peer
    }
}

impl LimitedAddress {
    /// Counts the connection of this peer against an account.
    pub(crate) fn identify(&self, account: Name) {
        self.connections
            .lock()
            .identify(self.descriptor, Holder::Account(account.0));
    }
}

impl LimitedListener {
    pub(crate) async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            connections: Arc::default(),
        })
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl AddrListener<TcpStream, LimitedAddress> for LimitedListener {
    async fn bind_to(address: LimitedAddress) -> io::Result<Self> {
        Self::bind(address.address).await
    }

    async fn accept_stream(&self) -> io::Result<(TcpStream, LimitedAddress)> {
        let port = self.address()?.port();
        loop {
            let has_closed = self.connections.lock().close_surplus(Clock.now());
            if has_closed {
                tokio::time::sleep(RELEASE_PAUSE).await;
            }

            // The kernel assigns the lowest free descriptor, so its number shows how many are in
            // use. The last ones are needed to serve the open connections.
            let (stream, address) = self.listener.accept().await?;
            let descriptor = stream.as_raw_fd();
            if u64::from(descriptor.unsigned_abs()) >= files_max() / 8 * 7 {
                continue;
            }

            self.connections.lock().add(descriptor, port, None);
            // Otherwise the end of a streamed response waits 40 ms for an acknowledgement.
            let _ = stream.set_nodelay(true);
            let peer = LimitedAddress {
                address,
                descriptor,
                connections: self.connections.clone(),
            };
            return Ok((stream, peer));
        }
    }

    fn get_local_addr(&self) -> io::Result<LimitedAddress> {
        Ok(LimitedAddress {
            address: self.address()?,
            descriptor: self.listener.as_raw_fd(),
            connections: self.connections.clone(),
        })
    }
}
