//! Moves the bytes of streams between local sockets and relays.
//!
//! A thread that owns an `Endpoint` waits for it and for the pump's descriptor, passes the packets
//! to `on_packet`, and calls `turn`. The users of a stream only see a Unix socket. If they close
//! it, the other end still gets all that they have written, and the stream ends in both directions.
//! If the stream is lost, they read what has arrived, and then the end of the socket.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use node::{Endpoint, PeerClass};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use wire::stream::{PACKET_SIZE_MAX, RelayAddress};
use wire::{ClientKey, Duration, FixedPart, Instant, PeerId, Role, StreamId, StreamPacket};

use crate::end::StreamEnd;
use crate::window::GROWTH_MAX;

/// Interval at which the timers of all streams are checked.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const EVENTS_PER_TURN_MAX: usize = 256;

pub struct StreamSettings {
    /// The stream is lost if its other end is silent for this long; `None` = never.
    pub silence_max: Option<Duration>,
    /// Dropped with the stream, so that its owner can count the streams that still use memory.
    pub token: Arc<()>,
}

pub struct Pump {
    /// True on a worker.
    is_worker: bool,
    /// The epoll instance for the sockets. Each socket is registered with the number of its stream.
    epoll: OwnedFd,
    streams: BTreeMap<StreamId, Stream>,
    numbers: BTreeMap<u64, StreamId>,
    last_number: u64,
    relays: BTreeMap<(String, ClientKey), PeerId>,
    /// The streams that may have something to do.
    active: BTreeSet<StreamId>,
    tick_at: Instant,
    /// Bytes by which the windows of the streams may still grow.
    window_budget: usize,
    buffer: Vec<u8>,
}

struct Stream {
    end: StreamEnd,
    settings: StreamSettings,
    number: u64,
    relay: Option<PeerId>,
    socket: Option<LocalSocket>,
    received_at: Instant,
    /// True once the other end has dropped the stream, or was silent for too long.
    is_lost: bool,
}

struct LocalSocket {
    fd: Arc<OwnedFd>,
    /// False from the time a read would block until the next epoll event.
    is_readable: bool,
    /// True once the stream's user no longer accepts bytes.
    is_closed: bool,
}

impl Pump {
    /// Creates a pump for the streams of a worker or of a client.
    pub fn new(role: Role) -> io::Result<Self> {
        Ok(Self {
            is_worker: role == Role::Worker,
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            streams: BTreeMap::new(),
            numbers: BTreeMap::new(),
            last_number: 0,
            relays: BTreeMap::new(),
            active: BTreeSet::new(),
            tick_at: Instant(0),
            window_budget: GROWTH_MAX,
            buffer: vec![0; PACKET_SIZE_MAX],
        })
    }

    /// Adds a stream, which then needs a relay and a socket.
    pub fn add(&mut self, id: StreamId, settings: StreamSettings, now: Instant) {
        self.last_number += 1;
        self.numbers.insert(self.last_number, id);

        let stream = Stream {
            end: StreamEnd::new(now),
            settings,
            number: self.last_number,
            relay: None,
            socket: None,
            received_at: now,
            is_lost: false,
        };
        self.streams.insert(id, stream);
    }

    /// Sends the packets of a stream through this relay from now on.
    pub fn set_relay(
        &mut self,
        endpoint: &mut Endpoint,
        id: StreamId,
        relay: &RelayAddress,
        now: Instant,
    ) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };

        let address = (relay.endpoint.clone(), relay.key);
        let known = self.relays.get(&address).copied();
        let key = Some(relay.key).filter(|key| *key != ClientKey::default());
        // Without a connection the stream stays silent, and its client asks for another relay.
        stream.relay = known.or_else(|| {
            let peer = endpoint.connect(&relay.endpoint, key, Role::Storage, PeerClass::Control);
            peer.ok()
        });
        self.relays.extend(stream.relay.map(|peer| (address, peer)));

        stream.end.on_new_relay(now);
        self.active.insert(id);
    }

    /// Connects a stream to one end of a pair of Unix sockets.
    pub fn set_socket(&mut self, id: StreamId, fd: Arc<OwnedFd>) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };

        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        let data = epoll::EventData::new_u64(stream.number);
        stream.is_lost |= epoll::add(&self.epoll, &fd, data, flags).is_err();
        stream.socket = Some(LocalSocket {
            fd,
            is_readable: true,
            is_closed: false,
        });
        self.active.insert(id);
    }

    /// Aborts a stream. Its user still receives the bytes that have arrived.
    pub fn abort(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.is_lost = true;
            self.active.insert(id);
        }
    }

    /// Returns the time at which a packet of this stream last arrived, or `None` if the stream has
    /// ended.
    pub fn received_at(&self, id: StreamId) -> Option<Instant> {
        let stream = self.streams.get(&id).filter(|stream| !stream.is_lost);
        stream.map(|stream| stream.received_at)
    }

    /// Returns the time at which `turn` must be called, unless something else happens first.
    pub fn next_deadline(&self) -> Option<Instant> {
        (!self.streams.is_empty()).then_some(self.tick_at)
    }

    pub fn on_packet(
        &mut self,
        endpoint: &mut Endpoint,
        from: PeerId,
        packet: &StreamPacket,
        body: &[u8],
        now: Instant,
    ) {
        let Some(stream) = self.streams.get_mut(&packet.stream) else {
            if !packet.is_reset {
                self.send_reset(endpoint, from, packet.stream);
            }
            return;
        };

        stream.received_at = now;
        stream.is_lost |= packet.is_reset;
        if !stream.is_lost {
            stream.end.on_packet(packet, body, now);
        }
        self.active.insert(packet.stream);
    }

    /// Moves all bytes that can be moved, and removes the streams that have ended.
    pub fn turn(&mut self, endpoint: &mut Endpoint, now: Instant) {
        self.take_socket_events();
        if now >= self.tick_at {
            self.tick(endpoint, now);
        }

        for id in std::mem::take(&mut self.active) {
            let Some(stream) = self.streams.get_mut(&id) else {
                continue;
            };
            stream.write_socket();
            stream.end.grow_windows(now, &mut self.window_budget);
            stream.read_socket(&mut self.buffer, now);
            stream.send_packets(endpoint, id, self.is_worker, now);

            if stream.has_ended() {
                self.remove(endpoint, id);
            }
        }
    }

    /// Resets all streams, so that their other ends need not wait for a timeout.
    pub fn close(mut self, endpoint: &mut Endpoint) {
        while let Some(id) = self.streams.keys().next().copied() {
            self.remove(endpoint, id);
        }
    }

    fn take_socket_events(&mut self) {
        let mut events = Vec::with_capacity(EVENTS_PER_TURN_MAX);
        // After an interruption the descriptor is still readable.
        let _ = epoll::wait(
            &self.epoll,
            spare_capacity(&mut events),
            Some(&Timespec::default()),
        );

        for epoll::Event { flags, data } in events {
            let Some(id) = self.numbers.get(&data.u64()) else {
                continue;
            };
            if let Some(socket) = self.streams.get_mut(id).and_then(|it| it.socket.as_mut()) {
                socket.is_readable |= flags.contains(epoll::EventFlags::IN);
                socket.is_closed |= flags.contains(epoll::EventFlags::HUP);
            }
            self.active.insert(*id);
        }
    }

    fn tick(&mut self, endpoint: &mut Endpoint, now: Instant) {
        self.tick_at = now + TICK_INTERVAL;

        // On a slow network, the packets of one stream wait behind the packets of other streams.
        let moving = endpoint.moving();
        for (id, stream) in &mut self.streams {
            let is_moving = stream.relay.is_some_and(|relay| moving.contains(&relay));
            let silence = now.since(stream.received_at);
            let silence_max = stream.settings.silence_max;
            stream.is_lost |= !is_moving && silence_max.is_some_and(|max| silence > max);
            self.active.insert(*id);
        }
    }

    fn remove(&mut self, endpoint: &mut Endpoint, id: StreamId) {
        let stream = self.streams.remove(&id).expect("the caller has found it");
        self.numbers.remove(&stream.number);
        self.window_budget += stream.end.growth();
        if let Some(relay) = stream.relay {
            self.send_reset(endpoint, relay, id);
        }
    }

    fn send_reset(&self, endpoint: &mut Endpoint, relay: PeerId, stream: StreamId) {
        let reset = StreamPacket {
            stream,
            is_reset: true,
            is_from_worker: self.is_worker,
            ..StreamPacket::DEFAULT
        };
        // If this reset is lost, the next packet from the other end triggers another one.
        let _ = endpoint.send(relay, reset.frame(endpoint.node(), b""));
    }
}

impl AsFd for Pump {
    /// Returns a descriptor that is readable when a local socket is ready.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}

impl Stream {
    fn write_socket(&mut self) {
        let Some(socket) = &mut self.socket else {
            return;
        };

        while let bytes @ [_, ..] = self.end.readable() {
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            match rustix::net::send(&socket.fd, bytes, flags) {
                Ok(length) => self.end.consume(length),
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => {}
                Err(_) => {
                    socket.is_closed = true;
                    self.end.consume(bytes.len());
                }
            }
        }

        // A user that writes before it reads must not block on a lost stream.
        if self.is_lost {
            let _ = rustix::net::shutdown(&socket.fd, Shutdown::Read);
        }
    }

    fn read_socket(&mut self, buffer: &mut [u8], now: Instant) {
        let Some(socket) = self.socket.as_mut().filter(|_| !self.is_lost) else {
            return;
        };

        while socket.is_readable && self.end.space() > 0 {
            let space = self.end.space().min(buffer.len());
            match rustix::net::recv(&socket.fd, &mut buffer[..space], RecvFlags::DONTWAIT) {
                Ok((length @ 1.., _)) => self.end.write(&buffer[..length]),
                Err(Errno::AGAIN) => socket.is_readable = false,
                Err(Errno::INTR) => {}
                Ok(_) | Err(_) => self.end.finish(now),
            }
        }
    }

    fn send_packets(
        &mut self,
        endpoint: &mut Endpoint,
        id: StreamId,
        is_from_worker: bool,
        now: Instant,
    ) {
        let Some(relay) = self.relay.filter(|_| !self.is_lost) else {
            return;
        };

        while let Some((packet, body)) = self.end.next_packet(now) {
            let packet = StreamPacket {
                stream: id,
                is_from_worker,
                ..packet
            };
            // If the packet is dropped here, the other end detects the gap.
            let _ = endpoint.send(relay, packet.frame(endpoint.node(), body));
        }
    }

    fn has_ended(&self) -> bool {
        let Some(socket) = &self.socket else {
            return self.is_lost;
        };
        if self.is_lost {
            return self.end.readable().is_empty();
        }
        self.end.is_at_end() || socket.is_closed && self.end.is_delivered()
    }
}
