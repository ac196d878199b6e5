//! ZeroMQ sockets: their options, and sending and receiving whole messages.

use std::os::fd::RawFd;
use std::os::raw::c_int;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use wire::{BootNonce, ClientKey, Duration, Instant, NodeId};

use crate::network::address::PlainToken;
use crate::network::tunnel::Tunnel;
use crate::transport::frame::{Frame, Frames, ZmqMessage};

/// Makes libzmq refuse a connection unless the ZAP handler answers for it. The `zmq` crate lacks
/// this option.
const ZMQ_ZAP_ENFORCE_DOMAIN: c_int = 93;
/// Also missing in the `zmq` crate: sets `TCP_USER_TIMEOUT`.
const ZMQ_TCP_MAXRT: c_int = 80;
const HANDSHAKE_INTERVAL_MS: i32 = 2_000;
/// Through a tunnel, this time includes starting ssh and opening the connection at its far end.
const TUNNEL_HANDSHAKE_INTERVAL_MS: i32 = 15_000;
/// The kernel probes a connection after it has been idle for this many seconds, and then
/// periodically. A connection that carries heartbeats is never idle.
const KEEPALIVE_IDLE_S: i32 = 2;
const KEEPALIVE_INTERVAL_S: i32 = 1;
/// A connection is closed if the other machine acknowledges no data for this time.
const ACKNOWLEDGEMENT_TIMEOUT_MS: c_int = 5_000;
/// A connection without heartbeats has pings. It is closed if no complete frame arrives for
/// `PING_TIMEOUT_MS`, which means that the other process hangs. The limit is generous because a
/// frame of 1 MiB takes 8 s at 1 Mbit/s, and other transfers may share the link.
const PING_INTERVAL_MS: i32 = 15_000;
const PING_TIMEOUT_MS: i32 = 60_000;
const RECONNECT_INTERVAL_MS: i32 = 50;
const RECONNECT_INTERVAL_MAX_MS: i32 = 1_000;
const CONNECT_TIMEOUT_MS: i32 = 3_000;
const BACKLOG: i32 = 1_024;
/// A connection counts as moving data if it transfers this many bytes in `MOVING_INTERVAL`.
/// Pings alone transfer fewer.
const BYTES_MOVED_MIN: u64 = 2_048;
/// Interval in which a connection must move `BYTES_MOVED_MIN`.
const MOVING_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of messages in the pipe of one connection. Flow control between peers keeps the
/// number well below this.
const MESSAGES_IN_PIPE_MAX: i32 = 8_192;

/// Number of bytes that CURVE adds to a frame: name, nonce, authenticator and flags. libzmq counts
/// them in the frame size.
const CURVE_OVERHEAD: usize = 8 + 8 + 16 + 1;

/// The key pair of this node.
#[derive(Clone, Copy)]
pub(crate) struct KeyPair {
    pub(crate) public: ClientKey,
    pub(crate) secret: [u8; 32],
}

fn socket(
    context: &zmq::Context,
    kind: zmq::SocketType,
    is_curve: bool,
) -> Result<zmq::Socket, zmq::Error> {
    let mut socket = context.socket(kind)?;
    socket.set_linger(0)?;
    let overhead = if is_curve { CURVE_OVERHEAD } else { 0 };
    socket.set_maxmsgsize((wire::limit::FRAME_SIZE_MAX + overhead) as i64)?;
    socket.set_handshake_ivl(HANDSHAKE_INTERVAL_MS)?;
    socket.set_tcp_keepalive(1)?;
    socket.set_tcp_keepalive_idle(KEEPALIVE_IDLE_S)?;
    socket.set_tcp_keepalive_intvl(KEEPALIVE_INTERVAL_S)?;
    set_option(&mut socket, ZMQ_TCP_MAXRT, ACKNOWLEDGEMENT_TIMEOUT_MS)?;
    socket.set_sndhwm(MESSAGES_IN_PIPE_MAX)?;
    socket.set_rcvhwm(MESSAGES_IN_PIPE_MAX)?;
    Ok(socket)
}

/// Creates a ROUTER socket. With `curve`, it accepts only connections that the ZAP handler admits
/// in this domain.
pub(crate) fn router(
    context: &zmq::Context,
    has_ipv6: bool,
    curve: Option<(&KeyPair, &str)>,
) -> Result<(PolledSocket, Monitor), zmq::Error> {
    let mut socket = socket(context, zmq::ROUTER, curve.is_some())?;
    socket.set_router_mandatory(true)?;
    socket.set_backlog(BACKLOG)?;
    socket.set_ipv6(has_ipv6)?;
    if let Some((keys, domain)) = curve {
        socket.set_curve_server(true)?;
        socket.set_curve_secretkey(&keys.secret)?;
        socket.set_zap_domain(domain)?;
        set_option(&mut socket, ZMQ_ZAP_ENFORCE_DOMAIN, 1)?;
    }
    let monitor = monitor(
        context,
        &socket,
        zmq_sys::ZMQ_EVENT_ACCEPTED | zmq_sys::ZMQ_EVENT_DISCONNECTED,
    )?;
    Ok((PolledSocket::new(socket)?, monitor))
}

/// Sets an option that the `zmq` crate does not have.
fn set_option(socket: &mut zmq::Socket, option: c_int, value: c_int) -> Result<(), zmq::Error> {
    // SAFETY: a live socket of this thread; the option takes an int, which libzmq copies.
    let status = unsafe {
        zmq_sys::zmq_setsockopt(
            socket.as_mut_ptr(),
            option,
            (&raw const value).cast(),
            size_of::<c_int>(),
        )
    };
    if status == 0 {
        return Ok(());
    }
    // SAFETY: reads this thread's error number.
    Err(zmq::Error::from_raw(unsafe { zmq_sys::zmq_errno() }))
}

/// Creates a DEALER socket connected to `address`, directly or through its tunnel, and a monitor of
/// its connection.
pub(crate) fn dealer(
    context: &zmq::Context,
    address: &str,
    curve: Option<(&KeyPair, ClientKey)>,
    routing_id: &[u8],
    has_pings: bool,
    tunnel: Option<Tunnel>,
) -> Result<(PolledSocket, Monitor), zmq::Error> {
    let socket = socket(context, zmq::DEALER, curve.is_some())?;
    if tunnel.is_some() {
        socket.set_handshake_ivl(TUNNEL_HANDSHAKE_INTERVAL_MS)?;
    }
    // The kernel's probes do not pass through a tunnel.
    if has_pings || tunnel.is_some() {
        // A ping also sends its timeout to the server.
        socket.set_heartbeat_ivl(PING_INTERVAL_MS)?;
        socket.set_heartbeat_timeout(PING_TIMEOUT_MS)?;
        socket.set_heartbeat_ttl(PING_TIMEOUT_MS)?;
    }

    // Without a connection, libzmq must not queue messages: our own queue has a limit in bytes.
    socket.set_immediate(true)?;
    socket.set_identity(routing_id)?;
    socket.set_reconnect_ivl(RECONNECT_INTERVAL_MS)?;
    socket.set_reconnect_ivl_max(RECONNECT_INTERVAL_MAX_MS)?;
    socket.set_connect_timeout(CONNECT_TIMEOUT_MS)?;
    socket.set_ipv6(address.contains('['))?;
    if let Some((keys, server)) = curve {
        socket.set_curve_serverkey(&server.0)?;
        socket.set_curve_publickey(&keys.public.0)?;
        socket.set_curve_secretkey(&keys.secret)?;
    }
    let events = zmq_sys::ZMQ_EVENT_CONNECTED
        | zmq_sys::ZMQ_EVENT_HANDSHAKE_SUCCEEDED
        | zmq_sys::ZMQ_EVENT_DISCONNECTED;
    let monitor = monitor(context, &socket, events)?;
    socket.connect(tunnel.as_ref().map_or(address, Tunnel::address))?;
    Ok((PolledSocket::new(socket)?, Monitor { tunnel, ..monitor }))
}

fn monitor(
    context: &zmq::Context,
    socket: &zmq::Socket,
    events: u32,
) -> Result<Monitor, zmq::Error> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let endpoint = format!(
        "inproc://monitor-{}",
        NUMBER.fetch_add(1, Ordering::Relaxed)
    );
    let monitor = context.socket(zmq::PAIR)?;
    monitor.set_linger(0)?;
    // If this queue were full, libzmq's thread would block, and with it all connections of the
    // process.
    monitor.set_rcvhwm(0)?;
    socket.monitor(&endpoint, events as i32)?;
    monitor.connect(&endpoint)?;
    // Events may have arrived before the connect.
    Ok(Monitor {
        fd: monitor.get_fd()?,
        socket: monitor,
        is_readable: true,
        connection: None,
        tunnel: None,
        moved: (Instant::default(), 0),
    })
}

/// Reports the connections of a socket.
pub(crate) struct Monitor {
    socket: zmq::Socket,
    /// Stays readable as long as `socket` has unread events. This holds only because nothing is
    /// ever sent on `socket`: sending would also clear the signal. So a monitor, unlike a DEALER,
    /// can be polled without asking libzmq.
    pub(crate) fd: RawFd,
    /// True if the last poll found `fd` readable, and before the first read.
    pub(crate) is_readable: bool,
    /// The descriptor of a DEALER's connection, which belongs to libzmq.
    connection: Option<RawFd>,
    /// The tunnel that carries this connection, if there is one.
    tunnel: Option<Tunnel>,
    /// A time within the last `MOVING_INTERVAL`, and the bytes that the connection had transferred
    /// by then.
    moved: (Instant, u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionChange {
    Connected,
    Disconnected,
    /// The TCP connection is established, and the handshake begins.
    Opened,
}

impl Monitor {
    /// Returns the number of the next event and the descriptor of its connection, if the last poll
    /// found any.
    pub(crate) fn next_event(&mut self) -> Option<(u32, RawFd)> {
        while self.is_readable {
            let Some(ReceivedMessage { frames, .. }) = receive(&mut self.socket, 2) else {
                self.is_readable = false;
                break;
            };
            // An event has a number of 2 bytes and a value of 4 bytes.
            let Some((event, value)) = frames
                .first()
                .and_then(|frame| frame.split_first_chunk::<2>())
            else {
                continue;
            };
            if let Some(value) = value.first_chunk() {
                return Some((
                    u16::from_ne_bytes(*event).into(),
                    RawFd::from_ne_bytes(*value),
                ));
            }
        }
        None
    }

    /// Returns the next change of a DEALER's connection, if the last poll found any.
    pub(crate) fn next_change(&mut self) -> Option<ConnectionChange> {
        while let Some((event, connection)) = self.next_event() {
            match event {
                zmq_sys::ZMQ_EVENT_CONNECTED => {
                    self.connection = Some(connection);
                    return Some(ConnectionChange::Opened);
                }
                zmq_sys::ZMQ_EVENT_HANDSHAKE_SUCCEEDED => return Some(ConnectionChange::Connected),
                zmq_sys::ZMQ_EVENT_DISCONNECTED => {
                    self.connection = None;
                    return Some(ConnectionChange::Disconnected);
                }
                _ => {}
            }
        }
        None
    }

    /// Returns true if the server has sent more than its 64-byte greeting, which shows that it is
    /// running and has the expected key.
    pub(crate) fn is_welcomed(&self) -> bool {
        self.transferred()
            .is_some_and(|[_, received]| received > 128)
    }

    /// Returns true if the socket connects through ssh.
    pub(crate) fn has_tunnel(&self) -> bool {
        self.tunnel.is_some()
    }

    /// Returns the bytes that the current connection has sent and received.
    fn transferred(&self) -> Option<[u64; 2]> {
        let connection = self.connection?;
        match &self.tunnel {
            Some(tunnel) => Some(tunnel.transferred()),
            None => transferred(connection),
        }
    }

    /// Returns true if the TCP connection has transferred more than heartbeats since this method
    /// last returned true.
    pub(crate) fn is_moving(&mut self, now: Instant) -> bool {
        let Some([sent, received]) = self.transferred() else {
            return false;
        };
        let moved = sent.saturating_add(received);
        let (since, before) = self.moved;
        let is_moving = moved.saturating_sub(before) >= BYTES_MOVED_MIN;
        if is_moving || now.since(since) >= MOVING_INTERVAL {
            self.moved = (now, moved);
        }
        is_moving
    }
}

/// Returns how many bytes a TCP connection has received.
pub(crate) fn bytes_received(connection: RawFd) -> Option<u64> {
    transferred(connection).map(|[_, received]| received)
}

/// Returns how many bytes a TCP connection has sent and had acknowledged, and how many it has
/// received. If libzmq has just closed the connection, the result may be `None` or belong to
/// another connection.
fn transferred(connection: RawFd) -> Option<[u64; 2]> {
    // `tcp_info` of linux/tcp.h up to `tcpi_bytes_received`; libc's type ends before that.
    let mut info = [0_u64; 17];
    let mut size = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `size` bytes to the array.
    let status = unsafe {
        libc::getsockopt(
            connection,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut size,
        )
    };
    let [.., acknowledged, received] = info;
    (status == 0).then_some([acknowledged, received])
}

/// Creates a routing id that no connection has had before. A server silently ignores a new
/// connection with the id of one that it considers alive, so every connection of every boot needs
/// its own id.
///
/// The id also carries the token, because a server without keys must see the token before the first
/// message.
pub(crate) fn fresh_routing_id(
    node: NodeId,
    boot: BootNonce,
    token: Option<&PlainToken>,
) -> Vec<u8> {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    // Ids that start with a zero byte are reserved by ZeroMQ.
    let mut id = vec![b'Z'];
    id.extend_from_slice(&node.0);
    id.extend_from_slice(&boot.0.to_be_bytes());
    id.extend_from_slice(&NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes());
    id.extend_from_slice(token.map_or(&[], |token| token));
    id
}

/// Returns the node and the token in a routing id, if it has a token.
pub(crate) fn token_of(routing_id: &[u8]) -> Option<(NodeId, PlainToken)> {
    let (node, rest) = routing_id.strip_prefix(b"Z")?.split_first_chunk::<16>()?;
    let token = rest.get(size_of::<u64>() + size_of::<u32>()..)?;
    Some((NodeId(*node), token.try_into().ok()?))
}

/// A whole message.
#[derive(Default)]
pub(crate) struct ReceivedMessage {
    /// The first frames. Further ones were dropped.
    pub(crate) frames: Vec<Frame>,
    /// Number and total size of all frames, including dropped ones.
    pub(crate) count: usize,
    pub(crate) size: usize,
}

/// Receives one whole message, and keeps its first `frames_max` frames.
fn receive(socket: &mut zmq::Socket, frames_max: usize) -> Option<ReceivedMessage> {
    let first = ZmqMessage::receive(socket)?;
    let mut more = first.has_more();
    let mut count = 1;
    let mut size = first.len();
    let mut frames = Vec::with_capacity(1 + usize::from(more));
    frames.push(Frame::Message(first));
    while more {
        let frame = ZmqMessage::receive(socket).expect("libzmq hands out whole messages");
        more = frame.has_more();
        count += 1;
        size += frame.len();
        if frames.len() < frames_max {
            frames.push(Frame::Message(frame));
        }
    }
    Some(ReceivedMessage {
        frames,
        count,
        size,
    })
}

/// A socket whose file descriptor is polled. One poll(2) for all sockets is much cheaper than
/// `zmq_poll`, which makes several system calls for each.
///
/// The descriptor is edge-triggered: it is readable only until any operation on the socket, even a
/// send, processes the pending events. Messages can then be waiting although the descriptor is not
/// readable. The descriptor is reliable only if the last operation on the socket was a check that
/// found no messages. In any other case `has_work` must query libzmq before the loop sleeps.
pub(crate) struct PolledSocket {
    socket: zmq::Socket,
    pub(crate) fd: RawFd,
    readiness: Readiness,
    /// True if a `Lingering` waits for the end of the socket.
    is_lingering: bool,
}

/// State of the messages waiting in a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Readiness {
    /// The last check found no messages, and the descriptor will signal new ones.
    Empty,
    /// There may be messages that the descriptor does not signal.
    Unknown,
    /// There are probably messages.
    Readable,
}

impl PolledSocket {
    fn new(socket: zmq::Socket) -> Result<PolledSocket, zmq::Error> {
        Ok(PolledSocket {
            fd: socket.get_fd()?,
            socket,
            readiness: Readiness::Unknown,
            is_lingering: false,
        })
    }

    /// Binds `address` and returns it with its actual port.
    pub(crate) fn bind(&mut self, address: &str) -> Result<String, zmq::Error> {
        self.socket.bind(address)?;
        self.socket
            .get_last_endpoint()?
            .map_err(|_| zmq::Error::EINVAL)
    }

    /// Must be called before sleeping. Returns true if there is immediate work: a message can be
    /// received or, with `awaits_queue_space`, sent.
    pub(crate) fn has_work(&mut self, awaits_queue_space: bool) -> bool {
        if self.readiness == Readiness::Readable {
            return true;
        }
        if self.readiness == Readiness::Empty && !awaits_queue_space {
            return false;
        }
        let events = loop {
            match self.socket.get_events() {
                Ok(events) => break events,
                Err(zmq::Error::EINTR) => {}
                Err(error) => panic!("cannot read the events of a socket: {error}"),
            }
        };
        let is_readable = events.contains(zmq::POLLIN);
        self.readiness = if is_readable {
            Readiness::Readable
        } else {
            Readiness::Empty
        };
        is_readable || awaits_queue_space && events.contains(zmq::POLLOUT)
    }

    /// Records that the last poll found the descriptor readable.
    pub(crate) fn set_readable(&mut self) {
        self.readiness = Readiness::Readable;
    }

    /// Returns true if there are probably messages to receive.
    pub(crate) fn is_readable(&self) -> bool {
        self.readiness == Readiness::Readable
    }

    /// Receives one whole message, and keeps its first `frames_max` frames.
    pub(crate) fn receive(&mut self, frames_max: usize) -> Option<ReceivedMessage> {
        let received = receive(&mut self.socket, frames_max);
        if received.is_none() {
            self.readiness = Readiness::Empty;
        }
        received
    }

    /// Receives the routing id, the first frame of each message on a ROUTER socket. `receive`
    /// returns the others.
    pub(crate) fn receive_routing_id(&mut self) -> Option<ZmqMessage> {
        let received = ZmqMessage::receive(&mut self.socket);
        if received.is_none() {
            self.readiness = Readiness::Empty;
        }
        received
    }

    /// Tries to send the frames of `envelope` and `frames` as one message. Only its first frame can
    /// be refused.
    pub(crate) fn send<'a>(
        &mut self,
        envelope: impl ExactSizeIterator<Item = &'a [u8]>,
        frames: &mut Frames,
    ) -> SendStatus {
        if self.readiness == Readiness::Empty {
            self.readiness = Readiness::Unknown;
        }
        let count = envelope.len() + frames.0.len();
        let mut envelope = envelope.map(|bytes| Frame::Message(ZmqMessage::copied(bytes)));
        let mut frames = frames.0.iter_mut();
        for index in 0..count {
            let more = index + 1 < count;
            let sent = match envelope.next() {
                Some(mut frame) => frame.send(&mut self.socket, more),
                None => frames.next().expect("counted").send(&mut self.socket, more),
            };
            match sent {
                Ok(()) => {}
                Err(zmq::Error::EAGAIN) if index == 0 => return SendStatus::QueueFull,
                Err(zmq::Error::EHOSTUNREACH) if index == 0 => return SendStatus::Gone,
                Err(error) => panic!("cannot send frame {index} of {count}: {error}"),
            }
        }
        SendStatus::Sent
    }

    /// Lets libzmq deliver the socket's messages for up to `linger_ms` after it is dropped. The
    /// socket's monitor gets no more events.
    pub(crate) fn linger(
        &mut self,
        context: &zmq::Context,
        linger_ms: i32,
    ) -> Result<Lingering, zmq::Error> {
        self.socket.set_linger(linger_ms)?;
        let monitor = monitor(context, &self.socket, zmq_sys::ZMQ_EVENT_MONITOR_STOPPED)?;
        self.is_lingering = true;
        Ok(Lingering(monitor))
    }
}

impl Drop for PolledSocket {
    /// Stops monitoring. The `Monitor` must be dropped after this: otherwise libzmq's thread, and
    /// with it all connections, would block forever on reporting to the missing monitor.
    fn drop(&mut self) {
        if self.is_lingering {
            return;
        }
        // SAFETY: a live socket of this thread; a null address makes libzmq stop any monitoring.
        unsafe { zmq_sys::zmq_socket_monitor(self.socket.as_mut_ptr(), std::ptr::null(), 0) };
    }
}

/// Waits for the end of a socket. Like any monitor, it must outlive that socket.
#[must_use]
pub(crate) struct Lingering(Monitor);

impl Lingering {
    /// Blocks until the dropped socket has delivered its messages, or its linger time has passed.
    pub(crate) fn wait(self) {
        while matches!(self.0.socket.recv_msg(0), Err(zmq::Error::EINTR)) {}
    }
}

/// The result of trying to send a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SendStatus {
    Sent,
    /// The message was not changed and can be sent again later.
    QueueFull,
    /// The peer has disconnected.
    Gone,
}
