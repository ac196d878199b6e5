//! Outgoing connections: opens them, resolves their host names, and replaces broken ones.
//!
//! If a server has several addresses, all are tried at once. The first that completes the handshake
//! wins, so an address that leads to another machine from here does no harm.
//!
//! With `via`, the same addresses are also tried through ssh, after a head start for the direct
//! attempts. Every new connection decides anew. An unencrypted address is the exception: no key
//! shows that it leads to the right machine, so with `via` its token is sent only through ssh.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use wire::{ClientKey, Instant, PeerId, Role};

use super::{Endpoint, REFRESH_INTERVAL};
use crate::network::address::{HostAddress, Protection, SocketAddress};
use crate::network::ssh::Via;
use crate::network::tunnel::{DIRECT_HEAD_START, Tunnel};
use crate::transport::error::EndpointError;
use crate::transport::message_admission::Grant;
use crate::transport::peer::{Identity, PeerClass};
use crate::transport::queue::SendQueue;
use crate::transport::socket::{self, ConnectionChange, Monitor, PolledSocket};

/// While a connection to a host name is down, the name is resolved again at this interval.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// A server refuses a key by not responding in the middle of the handshake (see `zap`). Admitting a
/// key takes less than this time.
const ADMISSION_TIME_MAX: Duration = Duration::from_millis(700);

/// A direct connection that has opened gets this time for its handshake, before ssh is tried too.
const HANDSHAKE_HEAD_START: Duration = Duration::from_secs(1);

/// How a socket reaches its host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Direct,
    Ssh,
}

/// An outgoing connection.
pub(super) struct Dealer {
    /// The socket for messages. `None` until the connection is needed, and its host is chosen.
    pub(super) link: Option<DealerLink>,
    /// One socket for each of several hosts and routes, until one of them is connected.
    pub(super) trials: Vec<DealerLink>,
    pub(super) address: String,
    /// The host names that this machine resolves.
    names: BTreeMap<String, NameState>,
    lookup_at: Instant,
    /// False if only ssh may be used.
    may_be_direct: bool,
    /// When the head start of the direct attempts ends. `None` unless ssh is still to be tried.
    head_start_end: Option<Instant>,
    is_needed: bool,
    server: Option<ClientKey>,
    pub(super) grant: Grant,
    pub(super) identity: Identity,
    pub(super) is_connected: bool,
    /// True if the server has refused this key since the last connection.
    pub(super) is_refused: bool,
    /// True once a master has reported its generation on the current connection.
    pub(super) has_generation: bool,
    pub(super) queue: SendQueue,
}

pub(super) struct DealerLink {
    /// Declared before its monitor, so that it is dropped first.
    pub(super) socket: PolledSocket,
    pub(super) monitor: Monitor,
    /// When the current handshake began.
    opened_at: Option<Instant>,
}

#[derive(Default)]
struct NameState {
    /// The result of the last lookup that has succeeded.
    addresses: Vec<IpAddr>,
    has_failed: bool,
}

impl Dealer {
    /// Returns the time at which the connection's host names are next resolved.
    pub(super) fn lookup_at(&self) -> Option<Instant> {
        let is_wanted = !self.names.is_empty() && self.is_needed && !self.is_connected;
        is_wanted.then_some(self.lookup_at)
    }

    /// Returns the time at which ssh is tried too.
    pub(super) fn fallback_at(&self) -> Option<Instant> {
        let head_start_end = self.head_start_end?;
        let handshakes = self.trials.iter().filter_map(|trial| trial.opened_at);
        let handshake_ends = handshakes.map(|opened_at| opened_at + HANDSHAKE_HEAD_START);
        handshake_ends.chain([head_start_end]).max()
    }

    fn is_connected_through_ssh(&self) -> bool {
        self.link.as_ref().is_some_and(|it| it.monitor.has_tunnel())
    }

    /// Returns the addresses to try directly, each with one host.
    fn direct_targets(&self) -> BTreeSet<String> {
        let Some(address) = HostAddress::split(&self.address) else {
            return BTreeSet::from([self.address.clone()]);
        };

        let mut targets = BTreeSet::new();
        if !self.may_be_direct {
            return targets;
        }
        for host in address.hosts() {
            let Some(NameState { addresses, .. }) = self.names.get(host) else {
                targets.insert(address.with_host(host));
                continue;
            };
            // Never send a token to the IPv6 counterpart of a node's IPv4 port, because any process
            // could bind that port.
            let is_ipv4_only =
                !self.address.starts_with("tcp://") && addresses.iter().any(IpAddr::is_ipv4);
            for ip in addresses.iter().filter(|ip| ip.is_ipv4() || !is_ipv4_only) {
                targets.insert(address.with_host(&ip.to_string()));
            }
        }
        targets
    }

    /// Reads the monitors. Returns true if an established connection was lost.
    fn follow(&mut self, now: Instant) -> bool {
        let mut is_lost = false;
        if let Some(link) = &mut self.link {
            while let Some(change) = link.next_change(now) {
                tracing::debug!(address = self.address, ?change, "connection");
                is_lost |= self.is_connected && change == ConnectionChange::Disconnected;
                self.is_connected = change == ConnectionChange::Connected;
                self.is_refused &= !self.is_connected;
            }
        }

        let winner = self.trials.iter_mut().position(|trial| {
            std::iter::from_fn(|| trial.next_change(now))
                .any(|it| it == ConnectionChange::Connected)
        });
        if let Some(winner) = winner {
            tracing::debug!(address = self.address, "connected");
            self.link = Some(self.trials.swap_remove(winner));
            self.trials.clear();
            self.head_start_end = None;
            self.is_connected = true;
            self.is_refused = false;
        }

        let mut links = self.link.iter().chain(&self.trials);
        self.is_refused |= links.any(|link| link.is_unanswered(now));
        is_lost
    }

    /// Records the result of resolving one of the connection's host names. Returns true if the
    /// addresses have changed.
    fn on_lookup(&mut self, name: &str, found: &io::Result<Vec<IpAddr>>, via: &Via) -> bool {
        let Some(state) = self.names.get_mut(name) else {
            return false;
        };

        let has_failed_before = std::mem::replace(&mut state.has_failed, found.is_err());
        match found {
            Ok(addresses) if *addresses != state.addresses => {
                state.addresses.clone_from(addresses);
                true
            }
            // With `via`, it is enough that the far end knows the name.
            Err(error) if !has_failed_before && via.is_direct() => {
                tracing::warn!(name, %error, "cannot resolve a host name");
                false
            }
            Ok(_) | Err(_) => false,
        }
    }
}

impl DealerLink {
    fn next_change(&mut self, now: Instant) -> Option<ConnectionChange> {
        let change = self.monitor.next_change()?;
        self.opened_at = (change == ConnectionChange::Opened).then_some(now);
        Some(change)
    }

    /// Returns true if the expected server has stopped responding in the middle of the handshake.
    fn is_unanswered(&self, now: Instant) -> bool {
        self.opened_at
            .is_some_and(|at| now.since(at) >= ADMISSION_TIME_MAX)
            && self.monitor.is_welcomed()
    }
}

impl Endpoint {
    /// Connects to a server with the key `server_key`. The server may send the messages that `role`
    /// allows. Messages sent before the connection is established are queued for up to 10 seconds.
    pub fn connect(
        &mut self,
        address: &str,
        server_key: Option<ClientKey>,
        role: Role,
        class: PeerClass,
    ) -> Result<PeerId, EndpointError> {
        let peer = self.connect_on_demand(address, server_key, role, class)?;
        self.need(peer).inspect_err(|_| self.disconnect(peer))?;
        Ok(peer)
    }

    /// Like `connect`, but does nothing until the first message is sent, or `need` is called.
    pub fn connect_on_demand(
        &mut self,
        address: &str,
        server_key: Option<ClientKey>,
        role: Role,
        class: PeerClass,
    ) -> Result<PeerId, EndpointError> {
        let protection = SocketAddress::parse(address)?.protection;
        match (protection, server_key, self.keys) {
            (Protection::Curve, None, _) => {
                return Err(EndpointError::ServerKeyMissing {
                    address: address.into(),
                });
            }
            (Protection::Curve, _, None) => {
                return Err(EndpointError::SecretMissing {
                    address: address.into(),
                });
            }
            (Protection::Curve | Protection::Path | Protection::Token, ..) => {}
        }

        let may_be_direct = self.via.is_direct() || protection != Protection::Token;
        let names = HostAddress::split(address)
            .filter(|_| may_be_direct)
            .into_iter()
            .flat_map(HostAddress::names)
            .map(|name| (name.to_owned(), NameState::default()));
        let dealer = Dealer {
            link: None,
            trials: Vec::new(),
            address: address.into(),
            names: names.collect(),
            lookup_at: Instant(0),
            may_be_direct,
            head_start_end: None,
            is_needed: false,
            server: server_key,
            grant: Grant::Server { role },
            identity: Identity {
                role,
                node: None,
                key: server_key.unwrap_or_default(),
                class,
                is_account: false,
            },
            is_connected: false,
            is_refused: false,
            has_generation: false,
            queue: SendQueue::new(self.queued_total.clone()),
        };

        let peer = self.next_peer();
        self.dealers.insert(peer, dealer);
        Ok(peer)
    }

    /// Starts to establish a connection of `connect_on_demand`. Does nothing for other peers.
    pub fn need(&mut self, peer: PeerId) -> Result<(), EndpointError> {
        let Some(dealer) = self
            .dealers
            .get_mut(&peer)
            .filter(|dealer| !dealer.is_needed)
        else {
            return Ok(());
        };
        dealer.is_needed = true;

        // The head start must not pass before the caller's first `drain` has started the lookups.
        for name in dealer.names.keys() {
            self.resolver.start(name);
        }
        self.open_links(peer)
    }

    /// Gives a connection a new direct socket for each of its hosts whose address is known, and
    /// schedules the attempts through ssh.
    fn open_links(&mut self, peer: PeerId) -> Result<(), EndpointError> {
        let dealer = &self.dealers[&peer];
        let mut links = Vec::new();
        for target in dealer.direct_targets() {
            links.push(self.open_link(dealer, &target, Route::Direct)?);
        }

        // A process that uses ssh already does not wait for each further address.
        let mut others = self.dealers.iter().filter(|(other, _)| **other != peer);
        let uses_ssh = others.any(|(_, other)| other.is_connected_through_ssh());
        let head_start = if uses_ssh || !dealer.may_be_direct {
            Duration::ZERO
        } else {
            DIRECT_HEAD_START
        };
        let may_use_ssh = !self.via.is_direct() && HostAddress::split(&dealer.address).is_some();

        // Attempts through ssh continue, because they do not depend on our lookups.
        let dealer = self.dealers.get_mut(&peer).expect("the connection exists");
        dealer.trials.retain(|trial| trial.monitor.has_tunnel());
        dealer.head_start_end =
            (may_use_ssh && dealer.trials.is_empty()).then(|| self.clock.now() + head_start);

        let is_only_choice = links.len() == 1 && !may_use_ssh;
        dealer.link = if is_only_choice { links.pop() } else { None };
        dealer.trials.extend(links);
        dealer.is_connected = false;
        // Another node may answer at this address now.
        dealer.identity.node = None;
        dealer.has_generation = false;
        Ok(())
    }

    /// Adds an attempt through ssh for each host of a connection. The far end resolves the names.
    fn open_tunnels(&mut self, peer: PeerId) -> Result<(), EndpointError> {
        let dealer = &self.dealers[&peer];
        let address = HostAddress::split(&dealer.address).expect("a local socket has no fallback");
        let mut links = Vec::new();
        for host in address.hosts() {
            links.push(self.open_link(dealer, &address.with_host(host), Route::Ssh)?);
        }

        let dealer = self.dealers.get_mut(&peer).expect("the connection exists");
        dealer.trials.extend(links);
        dealer.head_start_end = None;
        Ok(())
    }

    fn open_link(
        &self,
        dealer: &Dealer,
        target: &str,
        route: Route,
    ) -> Result<DealerLink, EndpointError> {
        let parsed = SocketAddress::parse(target)?;
        let curve = self
            .keys
            .as_ref()
            .zip(dealer.server)
            .filter(|_| parsed.protection == Protection::Curve);
        let routing_id = socket::fresh_routing_id(self.node, self.boot, parsed.token.as_ref());
        // Masters and load balancers exchange heartbeats with their peers, or answer queries.
        let has_pings = !matches!(dealer.identity.role, Role::Master | Role::LoadBalancer);

        let far_end = parsed
            .zmq
            .strip_prefix("tcp://")
            .filter(|_| route == Route::Ssh);
        let tunnel = far_end.map(|far_end| Tunnel::open(&self.via, far_end));
        let tunnel = tunnel.transpose().map_err(|source| EndpointError::Tunnel {
            address: parsed.zmq.clone(),
            source,
        })?;

        let context = &self.shared.context;
        let opened = socket::dealer(context, &parsed.zmq, curve, &routing_id, has_pings, tunnel);
        let (socket, monitor) = opened.map_err(|source| EndpointError::Connect {
            address: target.to_owned(),
            source,
        })?;
        Ok(DealerLink {
            socket,
            monitor,
            opened_at: None,
        })
    }

    /// Opens the sockets that are needed but missing, because descriptors had run out.
    pub(super) fn open_missing_links(&mut self) {
        let missing: Vec<PeerId> = self
            .dealers
            .iter()
            .filter(|(_, it)| it.is_needed && it.link.is_none() && it.trials.is_empty())
            .filter(|(_, it)| it.head_start_end.is_none())
            .map(|(peer, _)| *peer)
            .collect();
        for peer in missing {
            if let Err(error) = self.open_links(peer) {
                tracing::debug!(%error, "cannot open a connection yet");
            }
        }
    }

    /// Replaces broken outgoing connections. libzmq would reconnect by itself, but with the same
    /// routing id, and the server ignores such a connection while it considers the old one alive.
    pub(super) fn follow_connections(&mut self, now: Instant) {
        let mut replaced = BTreeSet::new();
        for (peer, dealer) in &mut self.dealers {
            if dealer.follow(now) {
                replaced.insert(*peer);
            }

            if dealer.lookup_at().is_some_and(|at| at <= now) {
                dealer.lookup_at = now + LOOKUP_INTERVAL;
                for name in dealer.names.keys() {
                    self.resolver.start(name);
                }
            }
        }

        while let Some((name, found)) = self.resolver.next() {
            for (peer, dealer) in &mut self.dealers {
                if dealer.lookup_at().is_some() && dealer.on_lookup(&name, &found, &self.via) {
                    replaced.insert(*peer);
                }
            }
        }

        for peer in replaced {
            // libzmq keeps trying to reconnect the old socket.
            if let Err(error) = self.open_links(peer) {
                tracing::error!(%error, "cannot replace a connection");
            }
        }

        self.fall_back_to_ssh(now);
    }

    /// Tries ssh for the connections whose direct attempts have used up their head start.
    fn fall_back_to_ssh(&mut self, now: Instant) {
        let due: Vec<PeerId> = self
            .dealers
            .iter()
            .filter(|(_, dealer)| dealer.fallback_at().is_some_and(|at| at <= now))
            .map(|(peer, _)| *peer)
            .collect();
        for peer in due {
            if let Err(error) = self.open_tunnels(peer) {
                tracing::debug!(%error, "cannot open a tunnel yet");
                let dealer = self.dealers.get_mut(&peer).expect("the connection exists");
                dealer.head_start_end = Some(now + REFRESH_INTERVAL);
            }
        }
    }
}
