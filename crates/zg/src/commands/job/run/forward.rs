//! `--forward`: forwards a TCP port of a chunk to the loopback address of this computer.
//!
//! Each connection is a separate stream. Only processes of this Unix user are served, because a
//! server such as TensorBoard does not ask for a password.

use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::str::FromStr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use client::Streams;
use client::records::RecordSocket;
use client::report::Failure;
use node::tcp_table;
use rustix::net::sockopt::set_socket_linger;
use terminal::output::eprint;
use wire::stream::StreamPurpose;
use wire::{ErrorCode, JobId};

use crate::ui::session::{receive_output, send_input};

/// How many times, and at which interval, `zg` checks for open connections before it exits.
const LAST_BYTES_CHECKS: (u32, Duration) = (200, Duration::from_millis(10));
/// Maximum number of connections. During an outage they pile up, and would use up the descriptors
/// that `zg` needs to reconnect.
const CONNECTIONS_MAX: usize = 256;

/// The value of `--forward`.
#[derive(Clone, Copy)]
pub struct ForwardedPort {
    local: u16,
    remote: u16,
}

/// A forwarded port that is bound on this computer.
pub struct PortListener {
    listener: TcpListener,
    remote: u16,
}

/// Counts the forwarded connections. Dropping it gives them a moment to deliver their last bytes.
#[derive(Default)]
pub struct OpenConnections(Arc<()>);

impl Drop for OpenConnections {
    fn drop(&mut self) {
        let (checks, pause) = LAST_BYTES_CHECKS;
        for _ in (0..checks).take_while(|_| Arc::strong_count(&self.0) > 1) {
            thread::sleep(pause);
        }
    }
}

impl FromStr for ForwardedPort {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        match (local.parse(), remote.parse()) {
            (Ok(local @ 1..), Ok(remote @ 1..)) => Ok(Self { local, remote }),
            _ => Err(Failure::usage(
                "expected a port from 1 to 65535, or LOCAL:PORT",
            )),
        }
    }
}

impl ForwardedPort {
    pub fn listen(self) -> Result<PortListener, Failure> {
        let Self { local, remote } = self;
        match TcpListener::bind((Ipv4Addr::LOCALHOST, local)) {
            Ok(listener) => Ok(PortListener { listener, remote }),
            Err(error) => {
                let message = format!("cannot listen on port {local} of this computer: {error}");
                let hint = format!("Choose another one: --forward LOCAL:{remote}");
                Err(Failure::new(ErrorCode::System, message).hint(hint))
            }
        }
    }
}

impl PortListener {
    /// Serves connections to a job's only chunk, for the rest of this process.
    pub fn forward(self, streams: Streams, job: JobId, open: &OpenConnections) {
        let Self { listener, remote } = self;
        let open = Arc::downgrade(&open.0);
        thread::spawn(move || {
            for client in listener.incoming().flatten().filter(is_own) {
                if open.strong_count() > CONNECTIONS_MAX {
                    continue;
                }

                let streams = streams.clone();
                let counted = open.upgrade();
                thread::spawn(move || {
                    serve(&client, &streams, job, remote);
                    drop(counted);
                });
            }
        });
    }
}

/// True if the other end of a connection belongs to this user.
fn is_own(client: &TcpStream) -> bool {
    let (Ok(server), Ok(peer)) = (client.local_addr(), client.peer_addr()) else {
        return false;
    };
    let user = rustix::process::geteuid().as_raw();

    // A socket that was closed is listed as root's.
    let mut sockets = tcp_table::sockets().into_iter();
    sockets.any(|it| (it.local, it.remote, it.user) == (peer, server, user) && it.inode != 0)
}

fn serve(client: &TcpStream, streams: &Streams, job: JobId, port: u16) {
    // Closing the socket now sends a reset, so that a truncated connection does not look complete.
    let _ = set_socket_linger(client, Some(Duration::ZERO));

    let Ok(Some(stream)) = streams.open_when_running(job, 0, &StreamPurpose::Port(port)) else {
        return;
    };
    let socket = RecordSocket::new(stream.socket);
    let _ = client.set_nodelay(true);

    let mut why = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| send_input(client, &socket));
        let ended = receive_output(&socket, client, &mut why);
        socket.close();

        if matches!(ended, Ok(Some(0))) {
            let _ = set_socket_linger(client, None);
            let _ = client.shutdown(Shutdown::Write);
        }
        let _ = client.shutdown(Shutdown::Read);
    });

    if !why.is_empty() {
        let why = client::escape::printable(why.trim_ascii_end());
        eprint(&format!("zg: cannot forward a connection: {why}\n"));
    }
}
