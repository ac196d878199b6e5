//! Forwards a port to a container. The container has only a loopback network, so this process
//! accepts connections and relays their bytes. The container itself cannot open connections to
//! other machines.
//!
//! Anybody may connect, and each connection uses two of the worker's file descriptors. One port may
//! therefore use at most an eighth of the descriptor limit, and all ports together at most half.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, Receiver, Sender};
use tokio::time::{sleep, timeout};

/// Pause between checks for the container's start, and after a failed `accept`.
const START_PAUSE: Duration = Duration::from_millis(50);

/// A port on this machine that is forwarded to a port in a container. It closes when it is dropped.
#[derive(Debug)]
pub struct Port {
    _open: Sender<()>,
}

impl Port {
    /// Listens on `address`, and forwards to the port `inside`. Connections wait until `find`
    /// returns the id of a process in the container.
    pub fn open(
        address: SocketAddr,
        inside: u16,
        find: impl Fn() -> Option<u32> + Send + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (open, mut closed) = oneshot::channel();

        thread::Builder::new().name("port".into()).spawn(move || {
            // The process may have ended since it was found.
            let network = || File::open(format!("/proc/{}/ns/net", find()?)).ok();
            let network = loop {
                match network() {
                    Some(network) => break network,
                    None if runtime
                        .block_on(async { timeout(START_PAUSE, &mut closed).await })
                        .is_ok() =>
                    {
                        return Ok(());
                    }
                    None => {}
                }
            };

            // From here on, this thread's new sockets are in the container's network. The listener
            // stays in the host's.
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            runtime.block_on(forward(listener, inside, files_max, closed))
        })?;
        Ok(Self { _open: open })
    }
}

/// Forwards connections until the port is closed. The process may have `files_max` open files.
async fn forward(
    listener: TcpListener,
    inside: u16,
    files_max: u64,
    closed: Receiver<()>,
) -> io::Result<()> {
    let inside = SocketAddr::from((Ipv4Addr::LOCALHOST, inside));
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let permits = Arc::new(Semaphore::new((files_max / 16) as usize));
    tokio::spawn(async move {
        loop {
            // Accepting fails if this process has too many open files.
            let Ok((mut outer, _)) = listener.accept().await else {
                sleep(START_PAUSE).await;
                continue;
            };

            // The kernel assigns the lowest free descriptor, so its number shows how many are in
            // use.
            if u64::from(outer.as_raw_fd().unsigned_abs()) >= files_max / 2 {
                continue;
            }
            let Ok(permit) = permits.clone().try_acquire_owned() else {
                continue;
            };

            tokio::spawn(async move {
                let _permit = permit;
                if let Ok(mut inner) = TcpStream::connect(inside).await {
                    // Either side may end the connection at any time.
                    let _ = copy_bidirectional(&mut outer, &mut inner).await;
                }
            });
        }
    });
    let _ = closed.await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn connections_beyond_the_share_of_a_port_are_closed() {
        const FILES_MAX: u64 = 1_024;
        let container = TcpListener::bind("127.0.0.1:0").unwrap();
        let inside = container.local_addr().unwrap().port();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        let (_open, closed) = oneshot::channel();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        thread::spawn(move || runtime.block_on(forward(listener, inside, FILES_MAX, closed)));

        let mut forwarded = Vec::new();
        for _ in 0..FILES_MAX / 16 {
            let outer = TcpStream::connect(address).unwrap();
            let (inner, _) = container.accept().unwrap();
            forwarded.push((outer, inner));
        }

        let mut surplus = TcpStream::connect(address).unwrap();
        surplus
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        assert_eq!(surplus.read(&mut [0]).unwrap(), 0);

        let (outer, inner) = &mut forwarded[0];
        outer.write_all(b"x").unwrap();
        assert_eq!(inner.read(&mut [0]).unwrap(), 1);
    }
}
