//! Carries the connection of one ZeroMQ socket through `ssh -W`.
//!
//! libzmq connects to a Unix socket that admits only this process, so no other user can use the
//! tunnel. Messages stay encrypted for the node at the far end.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_peercred;
use rustix::process::getpid;
use wire::NodeId;

use crate::network::ssh::{Prompts, SshError, Via};
use crate::system::{child, signal};

/// Pause after a connection has ended. libzmq would start ssh twenty times a second.
const PAUSE: Duration = Duration::from_secs(1);
/// Pause after ssh has failed to connect. Many hosts ban a client that fails more often.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
const BUFFER_SIZE: usize = 64 << 10;

/// A port cannot be reached through ssh.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error(transparent)]
    Session(#[from] SshError),
    #[error("cannot start ssh: {0}")]
    Start(io::Error),
    #[error("{via} cannot connect to it, or does not allow forwarding")]
    Refused { via: Via },
    #[error("timed out, through {via}")]
    TimedOut { via: Via },
}

/// A tunnel to one port. It ends when it is dropped.
pub(crate) struct Tunnel {
    /// The address for libzmq.
    address: String,
    shared: Arc<TunnelState>,
}

struct TunnelState {
    listener: UnixListener,
    is_closed: AtomicBool,
    /// Bytes transferred on the current connection.
    sent: AtomicU64,
    received: AtomicU64,
}

impl Tunnel {
    /// Opens a tunnel to `target`, which is `HOST:PORT` as seen from the far end. ssh starts when
    /// libzmq connects.
    pub(crate) fn open(via: &Via, target: &str) -> io::Result<Self> {
        let name = format!("ziggurat-tunnel-{}", NodeId::random());
        let shared = Arc::new(TunnelState {
            listener: UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?,
            is_closed: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            received: AtomicU64::new(0),
        });

        let state = shared.clone();
        let via = via.clone();
        let target = target.to_owned();
        thread::Builder::new()
            .name("tunnel".into())
            .spawn(move || serve(&state, &via, &target))?;

        Ok(Self {
            address: format!("ipc://@{name}"),
            shared,
        })
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the bytes that the current connection has sent and received.
    pub(crate) fn transferred(&self) -> [u64; 2] {
        [&self.shared.sent, &self.shared.received].map(|count| count.load(Ordering::Relaxed))
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        // This wakes the thread if it waits for a connection.
        let _ = rustix::net::shutdown(&self.shared.listener, rustix::net::Shutdown::Both);
    }
}

fn serve(state: &TunnelState, via: &Via, target: &str) {
    signal::block_broken_pipe();

    let mut has_failed = false;
    while !state.is_closed.load(Ordering::Relaxed) {
        let Ok((socket, _)) = state.listener.accept() else {
            thread::sleep(PAUSE);
            continue;
        };
        if !socket_peercred(&socket).is_ok_and(|peer| peer.pid == getpid()) {
            continue;
        }

        state.sent.store(0, Ordering::Relaxed);
        state.received.store(0, Ordering::Relaxed);
        let started = start_ssh(via, target);
        if let Err(why) = &started
            && !has_failed
        {
            tracing::warn!("{why}");
        }
        has_failed = started.is_err();

        if let Ok(ssh) = started {
            relay(state, &socket, ssh);
        }
        drop(socket);
        thread::sleep(if has_failed { FAILURE_PAUSE } else { PAUSE });
    }
}

/// Starts `ssh -W`, which is killed when the calling thread ends.
fn start_ssh(via: &Via, target: &str) -> Result<Child, TunnelError> {
    let session = via.session(Prompts::Never)?;

    // ssh gets its own process group, so that it survives the Ctrl-C after which zg still has to
    // cancel the job.
    let mut ssh = session.forward(target);
    ssh.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0);
    child::kill_with_parent(&mut ssh);
    ssh.spawn().map_err(TunnelError::Start)
}

/// Copies bytes in both directions, until one end closes the connection.
fn relay(state: &TunnelState, socket: &UnixStream, mut ssh: Child) {
    let input = ssh.stdin.take().expect("it is piped");
    let output = ssh.stdout.take().expect("it is piped");

    thread::scope(|scope| {
        let receiver = thread::Builder::new().spawn_scoped(scope, || {
            copy(output, socket, &state.received);
            let _ = socket.shutdown(Shutdown::Both);
        });
        if receiver.is_ok() {
            copy(socket, input, &state.sent);
        }

        // Otherwise ssh would wait for minutes if the target does not respond.
        let _ = ssh.kill();
        let _ = ssh.wait();
    });
}

fn copy(mut from: impl Read, mut to: impl Write, count: &AtomicU64) {
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let length = match from.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return,
            Ok(length) => length,
        };
        if to.write_all(&buffer[..length]).is_err() {
            return;
        }
        count.fetch_add(length as u64, Ordering::Relaxed);
    }
}

/// Checks that a node listens at `HOST:PORT`. A node starts its handshake as soon as a peer
/// connects.
pub(crate) fn probe(via: &Via, target: &str, timeout: Duration) -> Result<(), TunnelError> {
    let mut ssh = start_ssh(via, target)?;
    let mut output = ssh.stdout.take().expect("it is piped");

    let timeout = Timespec::try_from(timeout).expect("it is short");
    let ready = poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&timeout));
    let has_ended = ready.is_ok_and(|count| count > 0);
    let is_open = has_ended && output.read(&mut [0]).is_ok_and(|length| length > 0);
    let _ = ssh.kill();
    let _ = ssh.wait();

    match (is_open, has_ended) {
        (true, _) => Ok(()),
        (false, true) => Err(TunnelError::Refused { via: via.clone() }),
        (false, false) => Err(TunnelError::TimedOut { via: via.clone() }),
    }
}
