//! Outgoing connections: opens them, resolves their host names, and replaces broken ones.
//!
//! If a server has several addresses, all are tried at once. The first that completes the handshake
//! wins, so an address that leads to another machine from here does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use wire::{ClientKey, Instant, PeerId, Role};

use super::Endpoint;
use crate::network::address::{HostAddress, Protection, SocketAddress};
use crate::network::tunnel::Tunnel;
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

/// An outgoing connection.
pub(super) struct Dealer {
    /// The socket for messages. `None` until the connection is needed, and its host is chosen.
    pub(super) link: Option<DealerLink>,
    /// One socket for each of several hosts, until one of them is connected.
    pub(super) trials: Vec<DealerLink>,
    pub(super) address: String,
    /// The host names that this machine resolves.
    names: BTreeMap<String, NameState>,
    lookup_at: Instant,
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

    /// Returns the addresses to try, each with one host.
    fn targets(&self) -> BTreeSet<String> {
        let Some(address) = HostAddress::split(&self.address) else {
            return BTreeSet::from([self.address.clone()]);
        };

        let mut targets = BTreeSet::new();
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
            self.is_connected = true;
            self.is_refused = false;
        }

        let mut links = self.link.iter().chain(&self.trials);
        self.is_refused |= links.any(|link| link.is_unanswered(now));
        is_lost
    }

    /// Records the result of resolving one of the connection's host names. Returns true if the
    /// addresses have changed.
    fn on_lookup(&mut self, name: &str, found: &std::io::Result<Vec<IpAddr>>) -> bool {
        let Some(state) = self.names.get_mut(name) else {
            return false;
        };

        let has_failed_before = std::mem::replace(&mut state.has_failed, found.is_err());
        match found {
            Ok(addresses) if *addresses != state.addresses => {
                state.addresses.clone_from(addresses);
                true
            }
            Err(error) if !has_failed_before => {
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
        match (
            SocketAddress::parse(address)?.protection,
            server_key,
            self.keys,
        ) {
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

        // Through ssh, names are resolved at the far end.
        let names = HostAddress::split(address)
            .filter(|_| self.via.is_direct())
            .into_iter()
            .flat_map(HostAddress::names)
            .map(|name| (name.to_owned(), NameState::default()));
        let dealer = Dealer {
            link: None,
            trials: Vec::new(),
            address: address.into(),
            names: names.collect(),
            lookup_at: Instant(0),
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
        self.open_links(peer)
    }

    /// Gives a connection a new socket for each of its hosts whose address is known.
    fn open_links(&mut self, peer: PeerId) -> Result<(), EndpointError> {
        let dealer = &self.dealers[&peer];
        let mut links = Vec::new();
        for target in dealer.targets() {
            links.push(self.open_link(dealer, &target)?);
        }

        let dealer = self.dealers.get_mut(&peer).expect("the connection exists");
        dealer.link = if links.len() == 1 { links.pop() } else { None };
        dealer.trials = links;
        dealer.is_connected = false;
        // Another node may answer at this address now.
        dealer.identity.node = None;
        dealer.has_generation = false;
        Ok(())
    }

    fn open_link(&self, dealer: &Dealer, target: &str) -> Result<DealerLink, EndpointError> {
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
            .filter(|_| !self.via.is_direct());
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
                if dealer.lookup_at().is_some() && dealer.on_lookup(&name, &found) {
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
    }
}
