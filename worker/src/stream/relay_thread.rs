//! The thread that moves the bytes of all streams to and from their relays.
//!
//! It has connections of its own, so that streams never delay heartbeats.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use content::LocalIdentity;
use node::channel::{self, Receiver, Sender};
use node::{Bell, Clock, Endpoint};
use stream::{Pump, StreamSettings};
use wire::stream::RelayAddress;
use wire::{Role, StreamId, ToClient};

const MESSAGES_PER_TURN_MAX: usize = 256;

/// See the methods of `Pump`.
pub(crate) enum RelayOrder {
    Add(StreamId, StreamSettings),
    SetRelay(StreamId, RelayAddress),
    SetSocket(StreamId, Arc<OwnedFd>),
    Abort(StreamId),
}

/// A handle to the relay thread, which runs as long as the process.
pub(crate) struct RelayThread {
    /// The thread's queue. It needs no bound: the number of streams is limited, and the leader
    /// limits the rate of requests.
    orders: Sender<RelayOrder>,
    bell: Bell,
}

impl RelayThread {
    pub(crate) fn start(ourselves: &LocalIdentity) -> io::Result<Self> {
        let endpoint = Endpoint::open(ourselves.endpoint_config()).map_err(io::Error::other)?;
        let bell = endpoint.bell();
        let pump = Pump::new(Role::Worker)?;

        let (orders, received) = channel::unbounded();
        super::spawn("streams", move || serve(endpoint, pump, &received))?;
        Ok(Self { orders, bell })
    }

    pub(crate) fn order(&self, order: RelayOrder) {
        self.orders.send(order).expect("the thread never ends");
        self.bell.ring();
    }
}

fn serve(mut endpoint: Endpoint, mut pump: Pump, orders: &Receiver<RelayOrder>) {
    let clock = Clock::new();
    loop {
        endpoint.wait_with(pump.next_deadline(), Some(pump.as_fd()));
        let now = clock.now();

        for order in orders.try_iter() {
            match order {
                RelayOrder::Add(id, settings) => pump.add(id, settings, now),
                RelayOrder::SetRelay(id, relay) => pump.set_relay(&mut endpoint, id, &relay, now),
                RelayOrder::SetSocket(id, socket) => pump.set_socket(id, socket),
                RelayOrder::Abort(id) => pump.abort(id),
            }
        }

        let mut messages = Vec::new();
        endpoint.drain(MESSAGES_PER_TURN_MAX, &mut |from, _, frames| {
            messages.push((from, frames));
        });
        for (from, frames) in messages {
            if let Ok(ToClient::StreamPacket(packet, body)) = ToClient::decode(&frames[0]) {
                pump.on_packet(&mut endpoint, from, &packet, body, now);
            }
        }
        pump.turn(&mut endpoint, now);
    }
}
