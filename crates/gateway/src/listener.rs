//! Accepts connections while file descriptors are left.
//!
//! Connections are refused when three quarters of the descriptors are in use: the rest are needed
//! to serve the open ones. Each is closed before the next is accepted, or a burst could take all
//! descriptors for a moment.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use axum_server::{AddrListener, Address};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};

pub(crate) struct LimitedListener(TcpListener);

/// The server selects its listener by the type of the address.
#[derive(Clone)]
pub(crate) struct LimitedAddress(SocketAddr);

impl Address for LimitedAddress {
    type Stream = TcpStream;
    type Listener = LimitedListener;
}

impl LimitedListener {
    pub(crate) async fn bind(address: SocketAddr) -> io::Result<Self> {
        TcpListener::bind(address).await.map(Self)
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl AddrListener<TcpStream, LimitedAddress> for LimitedListener {
    async fn bind_to(address: LimitedAddress) -> io::Result<Self> {
        Self::bind(address.0).await
    }

    async fn accept_stream(&self) -> io::Result<(TcpStream, LimitedAddress)> {
        loop {
            let (stream, peer) = self.0.accept().await?;
            let file_limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            // The kernel assigns the lowest free descriptor, so its number shows how many are in
            // use.
            if u64::from(stream.as_raw_fd().unsigned_abs()) < file_limit / 4 * 3 {
                // Otherwise the end of a streamed response waits 40 ms for an acknowledgement.
                let _ = stream.set_nodelay(true);
                return Ok((stream, LimitedAddress(peer)));
            }
        }
    }

    fn get_local_addr(&self) -> io::Result<LimitedAddress> {
        self.address().map(LimitedAddress)
    }
}
