//! Outgoing connections: opens them, resolves their host names, and replaces broken ones.

use std::net::IpAddr;
use std::time::Duration;

use wire::{ClientKey, Instant, PeerId, Role};

use super::Endpoint;
use crate::address::{HostAddress, Protection, SocketAddress};
use crate::admission::Grant;
use crate::error::EndpointError;
use crate::peer::{Identity, PeerClass};
use crate::queue::SendQueue;
use crate::socket::{self, ConnectionChange, Monitor, PolledSocket};

/// While a connection to a host name is down, the name is resolved again at this interval.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// If a name has several addresses, each is tried this long.
const ADDRESS_TIME: Duration = Duration::from_secs(4);

/// A server refuses a key by silence in the middle of the handshake (see `zap`). It admits one in
/// less than this time.
const ADMISSION_TIME_MAX: Duration = Duration::from_millis(700);

/// An outgoing connection.
pub(super) struct Dealer {
    /// `None` until the connection is needed, and its host name is resolved.
    pub(super) link: Option<DealerLink>,
    pub(super) address: String,
    /// `None` if the address has no host name.
    name: Option<NamedHost>,
    is_needed: bool,
    server: Option<ClientKey>,
    pub(super) grant: Grant,
    pub(super) identity: Identity,
    pub(super) is_connected: bool,
    /// When the current handshake began.
    opened_at: Option<Instant>,
    /// True if the server has refused this key since the last connection.
    pub(super) is_refused: bool,
    /// True once a master has named its generation on the current connection.
    pub(super) has_generation: bool,
    pub(super) queue: SendQueue,
}

pub(super) struct DealerLink {
    /// Declared before its monitor, so that it is dropped first.
    pub(super) socket: PolledSocket,
    pub(super) monitor: Monitor,
}

struct NamedHost {
    name: String,
    /// The address that the socket connects to, and since when.
    tried: Option<(IpAddr, Instant)>,
    lookup_at: Instant,
    has_failed: bool,
}

impl Dealer {
    /// Time of the next lookup of its host name.
    pub(super) fn lookup_at(&self) -> Option<Instant> {
        self.name
            .as_ref()
            .filter(|_| self.is_needed && !self.is_connected)
            .map(|host| host.lookup_at)
    }

    /// The address for libzmq. `None` until the host name is resolved.
    fn numeric_address(&self) -> Option<String> {
        let Some(host) = &self.name else {
            return Some(self.address.clone());
        };
        Some(HostAddress::split(&self.address)?.with_host(&host.tried?.0.to_string()))
    }
}

impl NamedHost {
    /// Chooses among the addresses of the name. Returns true if the choice has changed.
    fn choose(&mut self, addresses: &[IpAddr], now: Instant) -> bool {
        let before = self
            .tried
            .and_then(|(ip, since)| Some((addresses.iter().position(|it| *it == ip)?, since)));
        let position = match before {
            Some((_, since)) if addresses.len() == 1 || now.since(since) < ADDRESS_TIME => {
                return false;
            }
            Some((position, _)) => (position + 1) % addresses.len(),
            None => 0,
        };
        addresses
            .get(position)
            .map(|ip| self.tried = Some((*ip, now)))
            .is_some()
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

        let host = |name: &str| NamedHost {
            name: name.into(),
            tried: None,
            lookup_at: Instant(0),
            has_failed: false,
        };
        let dealer = Dealer {
            link: None,
            address: address.into(),
            name: HostAddress::split(address)
                .and_then(|address| address.name())
                .map(host),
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
            opened_at: None,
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
        self.open_link(peer)
    }

    /// Gives a connection a new socket, if its numeric address is known.
    fn open_link(&mut self, peer: PeerId) -> Result<(), EndpointError> {
        let dealer = self.dealers.get_mut(&peer).expect("the connection exists");
        let Some(address) = dealer.numeric_address() else {
            return Ok(());
        };
        let parsed = SocketAddress::parse(&address)?;
        let curve = self
            .keys
            .as_ref()
            .zip(dealer.server)
            .filter(|_| parsed.protection == Protection::Curve);
        let routing_id = socket::fresh_routing_id(self.node, self.boot, parsed.token.as_ref());
        // Masters and load balancers exchange heartbeats with their peers, or answer queries.
        let has_pings = !matches!(dealer.identity.role, Role::Master | Role::LoadBalancer);
        let (socket, monitor) = socket::dealer(
            &self.shared.context,
            &parsed.zmq,
            curve,
            &routing_id,
            has_pings,
        )
        .map_err(|source| EndpointError::Connect { address, source })?;
        dealer.link = Some(DealerLink { socket, monitor });
        dealer.is_connected = false;
        // Another node may answer at this address now.
        dealer.identity.node = None;
        dealer.has_generation = false;
        Ok(())
    }

    /// Opens the sockets that are needed but missing, because descriptors had run out.
    pub(super) fn open_missing_links(&mut self) {
        let missing: Vec<PeerId> = self
            .dealers
            .iter()
            .filter(|(_, dealer)| dealer.is_needed && dealer.link.is_none())
            .map(|(peer, _)| *peer)
            .collect();
        for peer in missing {
            if let Err(error) = self.open_link(peer) {
                tracing::debug!(%error, "cannot open a connection yet");
            }
        }
    }

    /// Replaces broken outgoing connections. libzmq would reconnect by itself, but with the same
    /// routing id, and the server ignores such a connection while it considers the old one alive.
    pub(super) fn follow_connections(&mut self, now: Instant) {
        let mut replaced = Vec::new();
        for (peer, dealer) in &mut self.dealers {
            while let Some(change) = dealer
                .link
                .as_mut()
                .and_then(|link| link.monitor.next_change())
            {
                let was_connected = std::mem::replace(
                    &mut dealer.is_connected,
                    change == ConnectionChange::Connected,
                );
                tracing::debug!(address = dealer.address, ?change, "connection");
                dealer.opened_at = (change == ConnectionChange::Opened).then_some(now);
                dealer.is_refused &= !dealer.is_connected;
                if was_connected && change == ConnectionChange::Disconnected {
                    replaced.push(*peer);
                }
            }

            let is_unanswered = dealer
                .opened_at
                .is_some_and(|at| now.since(at) >= ADMISSION_TIME_MAX);
            dealer.is_refused |= is_unanswered
                && dealer
                    .link
                    .as_ref()
                    .is_some_and(|link| link.monitor.is_welcomed());

            if dealer.lookup_at().is_some_and(|at| at <= now)
                && let Some(host) = &mut dealer.name
            {
                host.lookup_at = now + LOOKUP_INTERVAL;
                self.resolver.start(&host.name);
            }
        }

        while let Some((name, addresses)) = self.resolver.next() {
            for (peer, dealer) in self
                .dealers
                .iter_mut()
                .filter(|(_, dealer)| dealer.lookup_at().is_some())
            {
                let Some(host) = dealer.name.as_mut().filter(|host| host.name == name) else {
                    continue;
                };
                match &addresses {
                    Ok(addresses) => replaced.extend(host.choose(addresses, now).then_some(*peer)),
                    Err(error) if !host.has_failed => {
                        tracing::warn!(name, %error, "cannot resolve a host name")
                    }
                    Err(_) => {}
                }
                host.has_failed = addresses.is_err();
            }
        }

        for peer in replaced {
            // libzmq keeps trying to reconnect the old socket.
            if let Err(error) = self.open_link(peer) {
                tracing::error!(%error, "cannot replace a connection");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_a_name_are_tried_in_turn() {
        let [one, two, three] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut host = NamedHost {
            name: "m1".into(),
            tried: None,
            lookup_at: Instant(0),
            has_failed: false,
        };
        let mut choose = |addresses: &[IpAddr], seconds: u64| {
            host.choose(addresses, Instant(seconds * 1_000_000))
                .then(|| host.tried.expect("chosen").0)
        };
        assert_eq!(choose(&[], 0), None);
        assert_eq!(choose(&[one, two], 0), Some(one));
        assert_eq!(choose(&[one, two], 3), None);
        assert_eq!(choose(&[one, two], 4), Some(two));
        assert_eq!(choose(&[three], 5), Some(three));
        assert_eq!(choose(&[three], 60), None);
    }
}
