//! Forwards a port to a container. The container has only a loopback network, so this process
//! accepts connections and relays their bytes. The container itself cannot open connections to
//! other machines.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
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
            runtime.block_on(forward(listener, inside, closed))
        })?;
        Ok(Self { _open: open })
    }
}

/// Forwards connections until the port is closed.
async fn forward(listener: TcpListener, inside: u16, closed: Receiver<()>) -> io::Result<()> {
    let inside = SocketAddr::from((Ipv4Addr::LOCALHOST, inside));
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tokio::spawn(async move {
        loop {
            // Accepting fails if this process has too many open files.
            let Ok((mut outer, _)) = listener.accept().await else {
                sleep(START_PAUSE).await;
                continue;
            };
            tokio::spawn(async move {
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
