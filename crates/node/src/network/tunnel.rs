//! Carries the connection of one ZeroMQ socket through `ssh -W`.
//!
//! libzmq connects to a Unix socket that admits only this process, so no other user can use the
//! tunnel. Messages stay encrypted for the node at the far end.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{RecvFlags, recv};
use rustix::process::getpid;
use wire::{Instant, NodeId};

use crate::network::ssh::{SshError, SshSession, Via};
use crate::system::clock::Clock;
use crate::system::{child, signal};

/// Time for a direct connection to open, before ssh is tried too.
pub(crate) const DIRECT_HEAD_START: Duration = Duration::from_millis(200);
/// Time for one host of `via` to deliver a connection, before the next host is tried too.
const HOST_HEAD_START: Duration = Duration::from_secs(1);
/// Time limit for the far end to connect to the target.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which logins in progress are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Pause after a connection has ended. libzmq would start ssh twenty times a second. The pause
/// doubles with each failure.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Longest pause while the logins fail on hosts that respond. They may ban a client that fails
/// often.
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(120);
const BUFFER_SIZE: usize = 64 << 10;

/// A port cannot be reached through ssh.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error(transparent)]
    Session(#[from] SshError),
    #[error("cannot start ssh: {0}")]
    Start(#[from] io::Error),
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

    let is_closed = || state.is_closed.load(Ordering::Relaxed);
    let mut pause = Duration::ZERO;
    let mut has_warned = false;
    while !is_closed() {
        let Ok((socket, _)) = state.listener.accept() else {
            thread::sleep(PAUSE);
            continue;
        };
        if !socket_peercred(&socket).is_ok_and(|peer| peer.pid == getpid()) {
            continue;
        }

        state.sent.store(0, Ordering::Relaxed);
        state.received.store(0, Ordering::Relaxed);
        let is_wanted = || !is_closed() && !has_hung_up(&socket);
        let failure = match connect(via, target, CONNECT_TIMEOUT, is_wanted) {
            Ok(None) => continue,
            Ok(Some(forward)) => {
                relay(state, &socket, &forward);
                None
            }
            Err(failure) => Some(failure),
        };
        drop(socket);

        let is_login_failure = matches!(failure, Some(TunnelError::Session(_)));
        if let Some(TunnelError::Session(why)) = &failure
            && !has_warned
        {
            tracing::warn!("cannot connect to {target} directly, and {why}");
        }
        has_warned = is_login_failure;

        pause = next_pause(pause, failure.as_ref());
        for _ in 0..pause.as_secs() {
            thread::sleep(Duration::from_secs(1));
            // The user may have logged in meanwhile.
            if is_closed() || is_login_failure && via.is_open() {
                break;
            }
        }
    }
}

/// Returns the pause before the next attempt.
fn next_pause(last: Duration, failure: Option<&TunnelError>) -> Duration {
    let pause_max = match failure {
        None => PAUSE,
        // `SshSession::open_paced` limits these attempts.
        Some(TunnelError::Session(error)) if error.is_unreachable() => PAUSE,
        Some(TunnelError::Session(_)) => LOGIN_PAUSE_MAX,
        Some(_) => PAUSE_MAX,
    };
    (last * 2).clamp(PAUSE, pause_max)
}

/// Returns true if libzmq has closed its end of the connection.
fn has_hung_up(socket: &UnixStream) -> bool {
    let mut polled = [PollFd::new(socket, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok_and(|count| count > 0)
}

/// One `ssh -W`. It is killed when it is dropped, or when the thread that has started it ends.
///
/// Its standard streams are sockets, because we can shut those down. ssh passes them to the shared
/// connection, which would keep a pipe open for minutes if the target does not respond.
struct Forward {
    ssh: Child,
    input: UnixStream,
    output: UnixStream,
    started_at: Instant,
}

impl Forward {
    fn start(session: &SshSession, target: &str, now: Instant) -> io::Result<Self> {
        let (input, stdin) = UnixStream::pair()?;
        let (output, stdout) = UnixStream::pair()?;

        // ssh gets its own process group, so that it survives the Ctrl-C after which zg still has
        // to cancel the job.
        let mut ssh = session.forward(target);
        ssh.stdin(OwnedFd::from(stdin))
            .stdout(OwnedFd::from(stdout))
            .stderr(Stdio::null())
            .process_group(0);
        child::kill_with_parent(&mut ssh);

        Ok(Self {
            ssh: ssh.spawn()?,
            input,
            output,
            started_at: now,
        })
    }

    /// Returns true if the target has sent data, as opposed to ssh having ended.
    fn has_data(&self) -> bool {
        let peeked = recv(&self.output, &mut [0_u8], RecvFlags::PEEK);
        peeked.is_ok_and(|(length, _)| length > 0)
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
    }
}

/// Connects to the node at `target` through the first host that responds. A node starts its
/// handshake as soon as a peer connects. Returns `None` once `is_wanted` returns false.
fn connect(
    via: &Via,
    target: &str,
    timeout: Duration,
    is_wanted: impl Fn() -> bool,
) -> Result<Option<Forward>, TunnelError> {
    let clock = Clock::new();
    let mut untried = via.sessions()?.into_iter();
    let mut next_at = clock.now();
    let mut logins = Vec::new();
    let mut forwards = Vec::new();
    let mut failure = None;

    while is_wanted() {
        // Try another host if the others have failed, or are slow.
        let now = clock.now();
        let is_idle = logins.is_empty() && forwards.is_empty();
        if is_idle || next_at <= now {
            next_at = now + HOST_HEAD_START;
            match untried.next() {
                Some(session) if session.is_open() => {
                    forwards.push(Forward::start(&session, target, now)?);
                }
                Some(session) => logins.push(log_in(session)?),
                None if is_idle => return Err(failure.expect("a tunnel has a host")),
                None => {}
            }
        }

        for login in logins.extract_if(.., |login| login.is_finished()) {
            match login.join().expect("a login does not panic") {
                Ok(session) => forwards.push(Forward::start(&session, target, now)?),
                Err(error) => failure = failure.or(Some(error.into())),
            }
        }

        if let Some(position) = first_readable(&forwards) {
            let forward = forwards.swap_remove(position);
            if !forward.has_data() {
                return Err(TunnelError::Refused { via: via.clone() });
            }
            return Ok(Some(forward));
        }

        if forwards
            .first()
            .is_some_and(|it| now.since(it.started_at) >= timeout)
        {
            forwards.remove(0);
            failure = Some(TunnelError::TimedOut { via: via.clone() });
        }
    }
    Ok(None)
}

/// Opens the shared connection in a thread of its own.
fn log_in(session: SshSession) -> io::Result<JoinHandle<Result<SshSession, SshError>>> {
    thread::Builder::new()
        .name("ssh-login".into())
        .spawn(move || session.open_paced().map(|()| session))
}

/// Waits up to `CHECK_INTERVAL` for one of `forwards` to receive data or to end, and returns its
/// position.
fn first_readable(forwards: &[Forward]) -> Option<usize> {
    let mut polled: Vec<PollFd<'_>> = forwards
        .iter()
        .map(|forward| PollFd::new(&forward.output, PollFlags::IN))
        .collect();
    let timeout = Timespec::try_from(CHECK_INTERVAL).expect("it is short");
    poll(&mut polled, Some(&timeout)).ok()?;
    polled.iter().position(|it| !it.revents().is_empty())
}

/// Copies bytes in both directions, until one end closes the connection.
fn relay(state: &TunnelState, socket: &UnixStream, forward: &Forward) {
    let stop = || {
        for stream in [socket, &forward.input, &forward.output] {
            let _ = stream.shutdown(Shutdown::Both);
        }
    };

    thread::scope(|scope| {
        let receiver = thread::Builder::new().spawn_scoped(scope, || {
            copy(&forward.output, socket, &state.received);
            stop();
        });
        if receiver.is_ok() {
            copy(socket, &forward.input, &state.sent);
        }
        stop();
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

/// Checks that a node listens at `HOST:PORT`.
pub(crate) fn probe(via: &Via, target: &str, timeout: Duration) -> Result<(), TunnelError> {
    connect(via, target, timeout, || true).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::ssh::SshFailure;

    /// Returns the pauses, in seconds, after nine failures in a row.
    fn pauses(failure: &TunnelError) -> Vec<u64> {
        let mut pause = Duration::ZERO;
        let mut pauses = Vec::new();
        for _ in 0..9 {
            pause = next_pause(pause, Some(failure));
            pauses.push(pause.as_secs());
        }
        pauses
    }

    fn login_failure(line: &str) -> TunnelError {
        TunnelError::Session(SshError {
            host: "h1".into(),
            why: SshFailure::Earlier(line.into()),
        })
    }

    #[test]
    fn only_logins_that_reach_the_host_become_rare() {
        let denied = login_failure("ann@h1: Permission denied (password).");
        assert_eq!(pauses(&denied), [1, 2, 4, 8, 16, 32, 64, 120, 120]);

        let offline = login_failure("ssh: connect to host h1 port 22: Network is unreachable");
        assert_eq!(pauses(&offline), [1; 9]);
    }
}
