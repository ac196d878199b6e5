//! The sockets of a process, as one source of admitted messages.
//!
//! An endpoint has a ROUTER socket for each address that it binds, and a DEALER socket for each
//! address that it connects to. Its users see only peers: each connection has a number and an
//! identity. Only `wait` blocks. ZeroMQ may lose messages when a connection breaks; every other
//! loss is reported as an error. Roles therefore acknowledge and repeat all important messages.

mod dealer;
mod membership;
mod receive;
mod send;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io};

use wire::record::AdmittedKey;
use wire::{BootNonce, ClientKey, Instant, MasterAddress, NodeId, PeerId, Role};

use super::connection_limit::Connections;
use crate::network::address::{ANY_HOST, HostAddress, Protection, SocketAddress, TokenCheck};
use crate::network::announce::loopback_ip;
use crate::network::resolver::Resolver;
use crate::network::ssh::Via;
use crate::security::allow_list::{AllowList, KeyHolder};
use crate::security::certificate::Certificate;
use crate::system::bell::Bell;
use crate::system::clock::Clock;
use crate::transport::context::SharedContext;
use crate::transport::error::EndpointError;
use crate::transport::frame::Frame;
use crate::transport::inbound::InboundPeers;
use crate::transport::peer::{Identity, PeerClass};
use crate::transport::queue::QueueLimits;
use crate::transport::socket::{self, KeyPair, Lingering, PolledSocket};
use crate::transport::traffic::Traffic;
use crate::transport::unread::{self, Unread};
use dealer::Dealer;
use membership::NodeStanding;

/// Maximum number of inbound peers that this endpoint keeps track of.
const INBOUND_PEERS_MAX: usize = 65_536;
/// Maximum number of messages received from one socket before the next socket is read.
const BATCH_MAX: usize = 64;
/// All queues together may hold this many times `queue_bytes_max`.
const QUEUES_FULL_MAX: usize = 8;
/// A ROUTER socket does not report when it can send to a certain peer again, so sending is retried
/// at this interval.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which the certificate directory is checked for removed keys.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// On a socket without keys, anybody completes the handshake. A connection is closed unless it
/// sends a message with a valid token within this time.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration of an endpoint. `new` sets defaults for all fields but the first three.
#[derive(Clone)]
pub struct EndpointConfig {
    pub node: NodeId,
    pub boot: BootNonce,
    /// This node's certificate. The secret key may be missing if all addresses are `ipc://`.
    pub certificate: Certificate,
    pub binds: Vec<Bind>,
    /// The setting `address`. If it is a loopback address, sockets at `*` stay on loopback.
    pub address: Option<String>,
    /// The ssh hosts for the addresses that cannot be reached directly.
    pub via: Via,
    /// Directory with public certificates of admitted peers, besides the keys in `admit_listed`.
    pub certificates_dir: Option<PathBuf>,
    /// Required to bind a `plain://` address.
    pub token_check: Option<TokenCheck>,
    /// Maximum number of bytes queued for one peer; `send` then fails with `Full`.
    pub queue_bytes_max: usize,
    /// If true, revoked keys may connect, so that their owners learn that they were removed. They
    /// receive no other response.
    pub answers_revoked: bool,
}

impl EndpointConfig {
    pub fn new(node: NodeId, boot: BootNonce, certificate: Certificate) -> EndpointConfig {
        let queue_bytes_max = 64 * wire::limit::MIB;
        let binds = Vec::new();
        let certificates_dir = None;
        let token_check = None;
        EndpointConfig {
            node,
            boot,
            certificate,
            binds,
            address: None,
            via: Via::default(),
            certificates_dir,
            token_check,
            queue_bytes_max,
            answers_revoked: false,
        }
    }
}

/// An address to bind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bind {
    /// `tcp://host:port`, `plain://host:port` or `ipc://path`. With port `*` or 0 the system
    /// chooses one.
    pub address: String,
    pub class: PeerClass,
}

struct Router {
    /// Declared before its monitor, which is in `unread`, so that it is dropped first.
    socket: PolledSocket,
    unread: Unread,
    class: PeerClass,
    protection: Protection,
    bound: String,
    /// `None` for a local socket.
    port: Option<u16>,
}

/// A socket to receive from.
#[derive(Clone, Copy)]
enum ReadableSocket {
    Router(usize),
    Dealer(PeerId),
}

pub struct Endpoint {
    node: NodeId,
    boot: BootNonce,
    clock: Clock,
    keys: Option<KeyPair>,
    allow_list: Arc<AllowList>,
    token_check: Option<TokenCheck>,
    domain: String,
    bell: Bell,
    resolver: Resolver,
    via: Via,
    /// True once a master has answered that this node was removed.
    is_removed: bool,
    standing: NodeStanding,
    routers: Vec<Router>,
    dealers: BTreeMap<PeerId, Dealer>,
    inbound: InboundPeers,
    connections: Connections,
    /// Inbound peers with queued messages.
    waiting: BTreeSet<PeerId>,
    queue_limits: QueueLimits,
    queued_total: Arc<AtomicUsize>,
    last_peer: u64,
    /// Number of calls of `drain`.
    turn: u64,
    /// True if the last `drain` stopped at its limit.
    has_more: bool,
    /// Descriptors for `wait`. Kept to reuse the allocation.
    polled: Vec<libc::pollfd>,
    refreshed_at: Instant,
    /// When `Unread::check` was last called.
    checked_at: Instant,
    traffic: Traffic,
    // Declared last, because all sockets must be closed before the context is dropped.
    shared: Arc<SharedContext>,
}

impl Endpoint {
    /// Binds all addresses of `config`. Peers can connect from now on; `drain` returns their
    /// messages.
    pub fn open(config: EndpointConfig) -> Result<Endpoint, EndpointError> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);

        let clock = Clock::new();
        let shared = SharedContext::open()?;
        let dir = config.certificates_dir.as_deref();
        let unreadable = |source| EndpointError::Certificates {
            dir: dir.unwrap_or(Path::new("")).to_owned(),
            source,
        };
        let allow_list =
            Arc::new(AllowList::open(dir, config.answers_revoked).map_err(unreadable)?);

        let domain = format!("endpoint-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let public = config.certificate.public;
        let bell = Bell::new().map_err(EndpointError::Thread)?;
        let mut endpoint = Endpoint {
            node: config.node,
            boot: config.boot,
            clock,
            keys: config
                .certificate
                .secret
                .map(|secret| KeyPair { public, secret }),
            allow_list,
            token_check: config.token_check,
            domain,
            resolver: Resolver::new(bell.clone()),
            via: config.via,
            bell,
            is_removed: false,
            standing: NodeStanding::default(),
            routers: Vec::new(),
            dealers: BTreeMap::new(),
            inbound: InboundPeers::new(config.binds.len(), INBOUND_PEERS_MAX),
            connections: Connections::default(),
            waiting: BTreeSet::new(),
            queue_limits: QueueLimits {
                bytes_max: config.queue_bytes_max,
                total_max: config.queue_bytes_max.saturating_mul(QUEUES_FULL_MAX),
            },
            queued_total: Arc::new(AtomicUsize::new(0)),
            last_peer: 0,
            turn: 0,
            has_more: false,
            polled: Vec::new(),
            refreshed_at: clock.now(),
            checked_at: clock.now(),
            traffic: Traffic::default(),
            shared,
        };

        endpoint
            .shared
            .domains
            .insert(endpoint.domain.clone(), endpoint.allow_list.clone());
        let loopback = config.address.as_deref().and_then(loopback_ip);
        for bind in config.binds {
            endpoint.bind(bind, loopback)?;
        }
        Ok(endpoint)
    }

    fn bind(&mut self, bind: Bind, loopback: Option<IpAddr>) -> Result<(), EndpointError> {
        let Bind { address, class } = bind;
        let parsed = SocketAddress::parse(&address)?;

        let curve = match parsed.protection {
            Protection::Path | Protection::Token => None,
            Protection::Curve => {
                let Some(keys) = &self.keys else {
                    return Err(EndpointError::SecretMissing { address });
                };
                Some((keys, self.domain.as_str()))
            }
        };
        if parsed.protection == Protection::Token && self.token_check.is_none() {
            return Err(EndpointError::TokensMissing { address });
        }

        let everywhere = HostAddress::split(&parsed.zmq).filter(|it| it.first_host() == ANY_HOST);
        let has_ipv6 = match loopback.filter(|_| everywhere.is_some()) {
            Some(loopback) => loopback.is_ipv6(),
            None => everywhere.is_some() || parsed.zmq.contains('['),
        };
        let (mut socket, monitor) = socket::router(&self.shared.context, has_ipv6, curve)?;

        let bound = match (everywhere, loopback) {
            (Some(wanted), Some(loopback)) => bind_loopback(&mut socket, wanted, loopback),
            (Some(_), None) => socket
                .bind(&parsed.zmq)
                .map(|bound| crate::with_host(&bound, ANY_HOST)),
            (None, _) => socket.bind(&parsed.zmq),
        };
        let bound = bound.map_err(|source| EndpointError::Bind {
            address: address.clone(),
            source,
        })?;
        let port = bound
            .strip_prefix("tcp://")
            .and_then(|address| address.rsplit_once(':')?.1.parse().ok());
        let bound = parsed.bound(&bound);
        if let Some(path) = address.strip_prefix("ipc://") {
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(|source| {
                EndpointError::Protect {
                    address: address.clone(),
                    source,
                }
            })?;
        }

        tracing::info!(address = bound, ?class, "bound");
        let unread = Unread::new(monitor);
        self.routers.push(Router {
            socket,
            unread,
            class,
            protection: parsed.protection,
            bound,
            port,
        });
        Ok(())
    }

    /// Returns the bound addresses with their actual ports, in the order of `binds`.
    pub fn bound(&self) -> Vec<String> {
        self.routers
            .iter()
            .map(|router| router.bound.clone())
            .collect()
    }

    /// Returns a bell with which other threads can wake `wait`.
    pub fn bell(&self) -> Bell {
        self.bell.clone()
    }

    /// Returns the counters of messages sent and received. Refused messages are not counted.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Connects to a master that is not in the settings. An error is logged.
    pub fn connect_master(&mut self, address: &MasterAddress) -> Option<PeerId> {
        match self.connect(
            &address.endpoint,
            Some(address.key),
            Role::Master,
            PeerClass::Control,
        ) {
            Ok(peer) => {
                tracing::info!(
                    endpoint = address.endpoint,
                    "connecting to a master that is not in the settings"
                );
                Some(peer)
            }
            Err(error) => {
                tracing::error!(%address, %error, "cannot connect to a master");
                None
            }
        }
    }

    /// Admits a key that has no certificate in the directory.
    pub fn admit(&self, key: ClientKey, role: Role, node: NodeId) {
        self.allow_list.admit(
            key,
            KeyHolder {
                role: Some(role),
                node: Some(node),
                account: 0,
            },
        );
    }

    /// Admits the keys that the masters list, and refuses revoked keys, even on open connections.
    pub fn admit_listed(&self, keys: &[AdmittedKey]) {
        self.allow_list.set_listed(keys);
    }

    /// Returns the keys in the certificate directory that name a role and a node.
    pub fn certified(&self) -> Vec<AdmittedKey> {
        self.allow_list.certified()
    }

    /// Closes a connection and drops its queued messages. Numbers are not reused: an inbound peer
    /// that sends again gets a new one.
    pub fn disconnect(&mut self, peer: PeerId) {
        self.dealers.remove(&peer);
        self.inbound.remove(peer);
        self.waiting.remove(&peer);
    }

    /// Returns true if the server of an outgoing connection has refused the key of this endpoint.
    pub fn is_refused(&self, peer: PeerId) -> bool {
        self.dealers
            .get(&peer)
            .is_some_and(|dealer| dealer.is_refused)
    }

    /// Returns true while an outgoing connection is established.
    pub fn is_connected(&self, peer: PeerId) -> bool {
        self.dealers
            .get(&peer)
            .is_some_and(|dealer| dealer.is_connected)
    }

    /// Returns true if an outgoing connection is encrypted.
    pub fn is_encrypted(&self, peer: PeerId) -> bool {
        let dealer = self.dealers.get(&peer);
        let address = dealer.and_then(|dealer| SocketAddress::parse(&dealer.address).ok());
        address.is_some_and(|address| address.protection == Protection::Curve)
    }

    /// Returns the outgoing TCP connections that are transferring a large message. A peer behind a
    /// slow link appears silent until the message is complete, but is not lost. Call this after
    /// each `wait`.
    pub fn moving(&mut self) -> Vec<PeerId> {
        let now = self.clock.now();
        let dealers = self.dealers.iter_mut();
        dealers
            .filter_map(|(peer, dealer)| {
                dealer
                    .link
                    .as_mut()?
                    .monitor
                    .is_moving(now)
                    .then_some(*peer)
            })
            .collect()
    }

    /// Returns the identity of the peer, as far as it is known.
    pub fn identity(&self, peer: PeerId) -> Option<&Identity> {
        let of_dealer = self.dealers.get(&peer).map(|dealer| &dealer.identity);
        of_dealer.or_else(|| self.inbound.get(peer).map(|inbound| &inbound.identity))
    }

    /// Blocks until a message arrives, the bell rings, a signal arrives, or `deadline` is reached.
    pub fn wait(&mut self, deadline: Option<Instant>) {
        self.wait_with(deadline, None);
    }

    /// Like `wait`, but also returns when `also` is readable.
    pub fn wait_with(&mut self, deadline: Option<Instant>, also: Option<BorrowedFd<'_>>) {
        let may_sleep = self.bell.begin_sleep() && !self.has_more;
        let mut is_busy = !may_sleep;

        self.polled.clear();
        self.polled.push(polled(self.bell.fd()));
        for router in &mut self.routers {
            is_busy |= router.socket.has_work(false);
            self.polled
                .extend([polled(router.socket.fd), polled(router.unread.monitor.fd)]);
        }
        for dealer in self.dealers.values_mut() {
            for trial in &dealer.trials {
                is_busy |= trial.monitor.is_readable;
                self.polled.push(polled(trial.monitor.fd));
            }

            let Some(link) = &mut dealer.link else {
                continue;
            };
            is_busy |= link.socket.has_work(!dealer.queue.is_empty()) || link.monitor.is_readable;
            self.polled
                .extend([polled(link.socket.fd), polled(link.monitor.fd)]);
        }
        self.polled
            .extend(also.map(|also| polled(also.as_raw_fd())));

        let timeout_ms = if is_busy {
            0
        } else {
            self.timeout_ms(deadline)
        };
        self.poll(timeout_ms);
        self.mark_readable();
    }

    /// Sleeps until a descriptor in `polled` is readable, the timeout has passed, or a signal
    /// arrives.
    fn poll(&mut self, timeout_ms: i32) {
        // SAFETY: the pointer and the length describe a live vector.
        let status = unsafe {
            libc::poll(
                self.polled.as_mut_ptr(),
                self.polled.len() as libc::nfds_t,
                timeout_ms,
            )
        };
        if status < 0 {
            // A signal interrupted the call, so `revents` is undefined.
            let error = io::Error::last_os_error();
            assert!(
                error.kind() == io::ErrorKind::Interrupted,
                "cannot poll the sockets: {error}"
            );
            for item in &mut self.polled {
                item.revents = 0;
            }
        }
    }

    /// Passes the results of `poll` to the bell and the sockets, in the order in which `wait_with`
    /// listed them.
    fn mark_readable(&mut self) {
        let mut found = self.polled.iter().map(|item| item.revents != 0);
        let mut next = || found.next().unwrap_or(false);

        self.bell.end_sleep(next());
        for router in &mut self.routers {
            if next() {
                router.socket.set_readable();
            }
            router.unread.monitor.is_readable |= next();
        }
        for dealer in self.dealers.values_mut() {
            for trial in &mut dealer.trials {
                trial.monitor.is_readable |= next();
            }

            let Some(link) = &mut dealer.link else {
                continue;
            };
            if next() {
                link.socket.set_readable();
            }
            link.monitor.is_readable |= next();
        }
    }

    fn timeout_ms(&self, deadline: Option<Instant>) -> i32 {
        const TIMEOUT_MAX_MS: u128 = 3_600_000;

        let now = self.clock.now();
        let until_deadline = deadline.map(|deadline| deadline.since(now));
        let until_retry = (!self.waiting.is_empty()).then_some(RETRY_INTERVAL);
        let has_connections = self.routers.iter().any(|router| !router.unread.is_empty());
        let until_check =
            has_connections.then(|| (self.checked_at + unread::CHECK_INTERVAL).since(now));
        let until_attempt = self
            .dealers
            .values()
            .flat_map(|dealer| [dealer.lookup_at(), dealer.fallback_at()])
            .flatten()
            .min()
            .map(|at| at.since(now));

        let timeouts = [until_deadline, until_retry, until_check, until_attempt];
        let Some(timeout) = timeouts.into_iter().flatten().min() else {
            return -1;
        };
        // Rounded up, because waking before the deadline would only cause another short wait.
        timeout.as_micros().div_ceil(1_000).min(TIMEOUT_MAX_MS) as i32
    }

    /// Passes up to `max` whole messages to `each`, and returns how many it passed. Only sockets
    /// that `wait` found readable are read. Refused messages are answered here and count towards
    /// `max`.
    pub fn drain(
        &mut self,
        max: usize,
        each: &mut dyn FnMut(PeerId, &Identity, Vec<Frame>),
    ) -> usize {
        self.turn += 1;
        let now = self.clock.now();
        self.refresh(now);
        self.follow_connections(now);
        self.check_connections(now);
        self.flush(now);

        let mut sockets = self.readable();
        // Each call starts with another socket, so that the limit does not always affect the same
        // ones.
        let first = self.turn as usize % sockets.len().max(1);
        sockets.rotate_left(first);

        let mut taken = 0;
        let mut handed = 0;
        while taken < max
            && let Some(socket) = sockets.pop_front()
        {
            let batch_max = BATCH_MAX.min(max - taken);
            let mut batch = 0;
            while batch < batch_max {
                let delivered = match socket {
                    ReadableSocket::Router(router) => self.receive_from_router(router, each),
                    ReadableSocket::Dealer(peer) => self.receive_from_dealer(peer, each),
                };
                let Some(delivered) = delivered else { break };
                batch += 1;
                handed += usize::from(delivered);
            }
            taken += batch;
            if batch == batch_max {
                sockets.push_back(socket);
            }
        }

        // This comes last, because a new connection is identified by its first message.
        self.connections.close_surplus(now);
        self.has_more = !sockets.is_empty();
        handed
    }

    fn readable(&self) -> VecDeque<ReadableSocket> {
        let routers = self
            .routers
            .iter()
            .enumerate()
            .filter(|(_, router)| router.socket.is_readable());

        let is_readable = |dealer: &Dealer| {
            dealer
                .link
                .as_ref()
                .is_some_and(|link| link.socket.is_readable())
        };
        let dealers = self
            .dealers
            .iter()
            .filter(|(_, dealer)| is_readable(dealer));

        let routers = routers.map(|(index, _)| ReadableSocket::Router(index));
        routers
            .chain(dealers.map(|(peer, _)| ReadableSocket::Dealer(*peer)))
            .collect()
    }

    /// Revokes removed certificates within a second, even on established connections, and opens
    /// the sockets that could not be opened before.
    fn refresh(&mut self, now: Instant) {
        if now.since(self.refreshed_at) >= REFRESH_INTERVAL {
            self.allow_list.refresh();
            self.open_missing_links();
            self.refreshed_at = now;
        }
    }

    /// Tracks new connections. Closes those that have not authenticated in time, or have too much
    /// unread data.
    fn check_connections(&mut self, now: Instant) {
        for router in &mut self.routers {
            let deadline = (router.protection == Protection::Token).then(|| now + TOKEN_TIMEOUT);
            while let Some(connection) = router.unread.next_accepted() {
                if let Some(port) = router.port {
                    self.connections.add(connection, port, deadline);
                }
            }
        }

        if now.since(self.checked_at) >= unread::CHECK_INTERVAL {
            for router in &mut self.routers {
                router.unread.check(!router.socket.is_readable());
            }
            self.connections.close_overdue(now);
            self.checked_at = now;
        }
    }

    /// Closes the endpoint, and waits up to `linger` until libzmq has delivered the messages that
    /// were already sent, so that the process may exit afterwards. Dropping an endpoint does not
    /// wait.
    pub fn close(mut self, linger: Duration) {
        let linger_ms = i32::try_from(linger.as_millis()).unwrap_or(i32::MAX);
        let routers = self.routers.iter_mut().map(|router| &mut router.socket);
        let dealers = self.dealers.values_mut();
        let dealers = dealers.filter_map(|dealer| Some(&mut dealer.link.as_mut()?.socket));

        // Dropping the context would wait too, but only if no other thread has an endpoint. Without
        // a free descriptor for its monitor, a socket is not waited for.
        let lingering: Vec<Lingering> = routers
            .chain(dealers)
            .filter_map(|socket| socket.linger(&self.shared.context, linger_ms).ok())
            .collect();
        drop(self);

        for socket in lingering {
            socket.wait();
        }
    }

    fn next_peer(&mut self) -> PeerId {
        self.last_peer += 1;
        PeerId(self.last_peer)
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.shared.domains.remove(&self.domain);
    }
}

/// Binds the port of `wanted` at a loopback address. The other processes of a server connect to
/// 127.0.0.1, so that is always bound too.
fn bind_loopback(
    socket: &mut PolledSocket,
    wanted: HostAddress<'_>,
    loopback: IpAddr,
) -> Result<String, zmq::Error> {
    let bound = socket.bind(&wanted.with_host(&loopback.to_string()))?;
    if loopback != Ipv4Addr::LOCALHOST {
        socket.bind(&crate::with_host(&bound, &Ipv4Addr::LOCALHOST.to_string()))?;
    }
    Ok(bound)
}

fn polled(fd: RawFd) -> libc::pollfd {
    libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    }
}
