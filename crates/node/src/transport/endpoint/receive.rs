//! Receives messages, identifies their senders, and passes on those that admission accepts.

use std::os::fd::RawFd;

use wire::{ClientKey, ErrorCode, Kind, PeerId, Role, ToClient};

use super::Endpoint;
use crate::core::MasterLink;
use crate::network::address::Protection;
use crate::security::allow_list::{AllowList, KeyHolder};
use crate::security::certificate::parse_z85;
use crate::transport::connection_limit::Holder;
use crate::transport::frame::{Frame, ZmqMessage};
use crate::transport::inbound::InboundPeer;
use crate::transport::message_admission::{self, Grant, Refusal};
use crate::transport::peer::{Identity, PeerClass};
use crate::transport::queue::SendQueue;
use crate::transport::socket::{self, ReceivedMessage};

impl Endpoint {
    /// Receives one message from a peer that connected to us. Returns `None` if no message is
    /// waiting, and `Some(false)` if the message was refused.
    pub(super) fn receive_from_router(
        &mut self,
        router: usize,
        each: &mut dyn FnMut(PeerId, &Identity, Vec<Frame>),
    ) -> Option<bool> {
        let routing_id = self.routers[router].socket.receive_routing_id()?;
        let (received, connection) = self.receive_after(router, &routing_id);
        let ReceivedMessage {
            mut frames,
            mut count,
            ..
        } = received;
        let has_delimiter = count > 1 && frames.first().is_some_and(|frame| frame.is_empty());
        if has_delimiter {
            frames.remove(0);
            count -= 1;
        }

        // libzmq does not always attach the user id to the routing id frame, so read it from the
        // message's first frame.
        let user = match frames.first() {
            Some(Frame::Message(message)) => message.user(),
            Some(Frame::Bytes(_) | Frame::Shared(_)) | None => "",
        };
        let last_peer = PeerId(self.last_peer);
        let peer = self.inbound_peer(router, &routing_id, user);
        if let Some(connection) = connection {
            self.identify_connection(connection, peer, peer > last_peer);
        }

        let turn = self.turn;
        let inbound = self.inbound.get_mut(peer).expect("inserted above");
        inbound.has_delimiter = has_delimiter;
        inbound.last_turn = turn;
        inbound.connection = connection;

        let Identity {
            key,
            node: bound,
            class,
            ..
        } = inbound.identity;
        let protection = self.routers[router].protection;
        let list = &self.allow_list;
        let is_bound_elsewhere = |node| list.owner(node).is_some_and(|owner| owner != key);
        let first = frames.first().map_or(&[][..], |frame| frame);
        let is_unknown = inbound.grant.is_none();
        let verdict = match inbound.grant {
            Some(grant) => {
                message_admission::admit(first, count, grant, class, bound, is_bound_elsewhere)
            }
            None => Err(refusal_without_grant(first, protection, list, key)),
        };

        match verdict {
            Ok(admitted) => {
                inbound.identity.node = Some(admitted.node);
                self.traffic.note_received(first[0], size(&frames));
                each(peer, &inbound.identity, frames);
                Some(true)
            }
            Err(refusal) => {
                if !std::mem::replace(&mut inbound.has_logged_refusal, true) {
                    tracing::warn!(?peer, identity = ?inbound.identity, ?refusal, "message refused");
                }
                self.answer_refusal(peer, &refusal, first);
                // Anyone can connect to a socket without keys. Such peers must not displace
                // admitted ones.
                if is_unknown && protection == Protection::Token {
                    self.inbound.remove(peer);
                }
                Some(false)
            }
        }
    }

    /// Counts a connection against the owner of its key. libzmq reveals the key of a connection
    /// only with a message.
    fn identify_connection(&mut self, connection: RawFd, peer: PeerId, is_new: bool) {
        let inbound = self.inbound.get(peer).expect("it has sent a message");
        let (Some(holder), Some(port)) = (inbound.holder, self.routers[inbound.router].port) else {
            return;
        };

        // The first message may be read before the event of the new connection.
        if is_new {
            self.connections.add(connection, port, None);
        }
        self.connections.identify(connection, holder);
    }

    /// Receives the frames that follow a routing id, and counts them as read. Also returns the
    /// descriptor of their connection.
    fn receive_after(
        &mut self,
        router: usize,
        routing_id: &ZmqMessage,
    ) -> (ReceivedMessage, Option<RawFd>) {
        let socket = &mut self.routers[router].socket;
        let received = if routing_id.has_more() {
            // A REQ socket sends an empty frame first.
            socket
                .receive(wire::limit::FRAMES_MAX + 1)
                .expect("libzmq hands out whole messages")
        } else {
            ReceivedMessage::default()
        };

        let connection = match received.frames.first() {
            Some(Frame::Message(message)) => message.connection(),
            Some(Frame::Bytes(_) | Frame::Shared(_)) | None => None,
        };
        self.routers[router]
            .unread
            .note_read(connection, received.count, received.size);
        (received, connection)
    }

    /// Receives one message from a server that we connected to. Returns the same as
    /// `receive_from_router`.
    pub(super) fn receive_from_dealer(
        &mut self,
        peer: PeerId,
        each: &mut dyn FnMut(PeerId, &Identity, Vec<Frame>),
    ) -> Option<bool> {
        let dealer = self.dealers.get_mut(&peer)?;
        let ReceivedMessage { frames, count, .. } = dealer
            .link
            .as_mut()?
            .socket
            .receive(wire::limit::FRAMES_MAX + 1)?;

        let first = frames.first().map_or(&[][..], |frame| frame);
        let class = dealer.identity.class;
        let bound = dealer.identity.node;
        match message_admission::admit(first, count, dealer.grant, class, bound, |_| false) {
            Ok(admitted) => {
                dealer.identity.node = Some(admitted.node);
                let is_from_master =
                    dealer.identity.role == Role::Master && class == PeerClass::Control;
                self.is_removed |=
                    is_from_master && admitted.kind == Kind::Error && is_exclusion(first);
                if is_from_master
                    && self.standing.saved.generation > 0
                    && admitted.kind != Kind::Error
                {
                    // `MasterLink::screen` cannot see that an old master has taken over the address
                    // of a new one.
                    dealer.has_generation =
                        dealer.has_generation || MasterLink::generation_in(first).is_some();
                    if !dealer.has_generation {
                        return Some(false);
                    }
                }

                self.traffic.note_received(first[0], size(&frames));
                each(peer, &dealer.identity, frames);
                Some(true)
            }
            Err(refusal) => {
                tracing::warn!(address = dealer.address, ?refusal, "message refused");
                self.answer_refusal(peer, &refusal, first);
                Some(false)
            }
        }
    }

    fn answer_refusal(&mut self, peer: PeerId, refusal: &Refusal, frame: &[u8]) {
        if let Some(answer) = message_admission::answer(refusal, frame, self.node) {
            // If the peer is not reading its messages, the answer is dropped.
            let _ = self.send(peer, answer);
        }
    }

    /// Returns the number of the peer with this routing id and user id, and adds the peer if it is
    /// new. The user id is the peer's key as text.
    fn inbound_peer(&mut self, router: usize, routing_id: &[u8], user: &str) -> PeerId {
        let version = self.allow_list.version();
        let known = self.inbound.find(router, routing_id);
        if let Some(peer) = known
            && let Some(inbound) = self.inbound.get(peer)
            && inbound.user == user
            && inbound.version == version
        {
            return peer;
        }

        let (grant, key, entry) = self.grant(router, routing_id, user);
        let is_account = entry.is_some_and(|entry| entry.account != 0);
        let holder = entry.map(|entry| match entry.account {
            0 | u64::MAX => Holder::Key(key),
            account => Holder::Account(account),
        });
        let (role, node) = match grant {
            Some(Grant::Certificate { role, node }) => (role.unwrap_or(Role::Client), node),
            Some(Grant::Server { .. } | Grant::Local) | None => (Role::Client, None),
        };

        if let Some(peer) = known
            && let Some(inbound) = self.inbound.get_mut(peer)
            && inbound.user == user
        {
            // The same connection, but the certificates have changed.
            inbound.grant = grant;
            inbound.holder = holder;
            inbound.version = version;
            inbound.identity.role = role;
            // Never clear this flag: an account's key stays an account's key after it is revoked.
            inbound.identity.is_account |= is_account;
            inbound.identity.node = node.or(inbound.identity.node);
            return peer;
        }

        let peer = self.next_peer();
        let inbound = InboundPeer {
            router,
            routing_id: routing_id.to_vec(),
            user: user.to_owned(),
            grant,
            version,
            identity: Identity {
                role,
                node,
                key,
                class: self.routers[router].class,
                is_account,
            },
            holder,
            has_delimiter: false,
            queue: SendQueue::new(self.queued_total.clone()),
            has_logged_refusal: false,
            last_turn: self.turn,
            connection: None,
        };
        self.inbound.insert(peer, inbound);
        peer
    }

    fn grant(
        &self,
        router: usize,
        routing_id: &[u8],
        user: &str,
    ) -> (Option<Grant>, ClientKey, Option<KeyHolder>) {
        let key = match self.routers[router].protection {
            Protection::Path => return (Some(Grant::Local), ClientKey::default(), None),
            Protection::Token => self.key_by_token(routing_id),
            Protection::Curve => parse_z85(user).map(ClientKey),
        };
        let Some(key) = key else {
            return (None, ClientKey::default(), None);
        };
        let entry = self.allow_list.find(key);
        (
            entry.map(|entry| Grant::Certificate {
                role: entry.role,
                node: entry.node,
            }),
            key,
            entry,
        )
    }

    /// Returns the key of the node that owns the token in this routing id. The token grants the
    /// same rights as the node's certificate.
    fn key_by_token(&self, routing_id: &[u8]) -> Option<ClientKey> {
        let (node, token) = socket::token_of(routing_id)?;
        let is_valid = self
            .token_check
            .as_ref()
            .is_some_and(|check| check(node, &token));
        if is_valid {
            self.allow_list.owner(node)
        } else {
            None
        }
    }
}

fn is_exclusion(frame: &[u8]) -> bool {
    matches!(ToClient::decode(frame), Ok(ToClient::Error(error, _)) if error.code == ErrorCode::Excluded as u16)
}

fn size(frames: &[Frame]) -> usize {
    frames.iter().map(|frame| frame.len()).sum()
}

/// Returns the refusal of a message on a connection whose key or token is not admitted. `first` is
/// its first frame.
fn refusal_without_grant(
    first: &[u8],
    protection: Protection,
    list: &AllowList,
    key: ClientKey,
) -> Refusal {
    let detail = match protection {
        Protection::Token => {
            "this connection has no valid token, or its node has no certificate here"
        }
        Protection::Curve | Protection::Path => {
            "the certificate of this connection is no longer admitted"
        }
    };
    let kind = first.first().and_then(|number| Kind::from_number(*number));
    let code = if list.is_answered(key) {
        ErrorCode::Excluded
    } else {
        ErrorCode::NotAllowed
    };

    Refusal {
        code,
        kind,
        detail: detail.into(),
    }
}
