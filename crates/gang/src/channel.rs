//! An encrypted connection between two members of a gang.
//!
//! Both ends prove that they know the gang's secret without sending it: the handshake is the
//! `NNpsk0` pattern of the Noise protocol (<https://noiseprotocol.org/noise.html>). The handshake
//! also covers the rank and the port of the destination, so a connection cannot be redirected.
//!
//! A packet is a big-endian `u16` length followed by that many bytes. A message ends with the first
//! packet that is not full.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use snow::StatelessTransportState;
use wire::Record;

use crate::Roster;
use crate::message::Message;

const PROTOCOL: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
const TAG_SIZE: usize = 16;
const PAYLOAD_SIZE_MAX: usize = u16::MAX as usize - TAG_SIZE;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The kernel probes an idle connection at this interval, and by default closes the connection
/// after nine unanswered probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(12);

/// Maximum number of connections that have not sent a request yet. Anybody can open one, so the
/// oldest is closed when the limit is reached.
const STRANGERS_MAX: usize = 256;

/// Pause after a failed `accept`, as when descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The sending half. Its clones share the connection.
#[derive(Clone)]
pub(crate) struct Sender {
    stream: Arc<TcpStream>,
    keys: Arc<StatelessTransportState>,
    /// Number of packets sent.
    sent: Arc<Mutex<u64>>,
}

pub(crate) struct Receiver {
    stream: Arc<TcpStream>,
    keys: Arc<StatelessTransportState>,
    received: u64,
}

/// Connects to the agent of the member with this rank.
pub(crate) fn call(roster: &Roster, rank: usize) -> io::Result<(Sender, Receiver)> {
    call_port(roster, rank, roster.peers[rank].port)
}

pub(crate) fn call_port(roster: &Roster, rank: usize, port: u16) -> io::Result<(Sender, Receiver)> {
    let address = (roster.peers[rank].ip, port).into();
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    shake_hands(stream, &roster.secret, rank, port, true)
}

/// Accepts connections forever. For each one that knows the secret and sends a message, calls
/// `answer` on a thread of its own. Failures are reported by the other end.
pub(crate) fn accept(
    listener: &TcpListener,
    roster: &Roster,
    answer: impl Fn(Sender, Receiver, Message) + Sync,
) {
    let greet = |stranger: Arc<TcpStream>| -> io::Result<()> {
        let port = stranger.local_addr()?.port();
        let stream = stranger.try_clone()?;
        let (sender, mut receiver) = shake_hands(stream, &roster.secret, roster.rank, port, false)?;
        let request = receiver.receive()?;
        drop(stranger);

        answer(sender, receiver, request);
        Ok(())
    };

    let mut strangers = VecDeque::<Weak<TcpStream>>::new();
    thread::scope(|scope| {
        for stream in listener.incoming() {
            let Ok(stream) = stream.map(Arc::new) else {
                thread::sleep(ACCEPT_PAUSE);
                continue;
            };

            strangers.retain(|stranger| 0 < stranger.strong_count());
            if strangers.len() == STRANGERS_MAX
                && let Some(oldest) = strangers.pop_front().and_then(|it| it.upgrade())
            {
                let _ = oldest.shutdown(Shutdown::Both);
            }
            strangers.push_back(Arc::downgrade(&stream));

            let _ = thread::Builder::new().spawn_scoped(scope, || greet(stream));
        }
    });
}

fn shake_hands(
    stream: TcpStream,
    secret: &[u8; 32],
    rank: usize,
    port: u16,
    is_caller: bool,
) -> io::Result<(Sender, Receiver)> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;

    let prologue = format!("zg on 1, member {rank}, port {port}");
    let builder = snow::Builder::new(PROTOCOL.parse().map_err(refused)?)
        .psk(0, secret)
        .and_then(|builder| builder.prologue(prologue.as_bytes()))
        .map_err(refused)?;
    let built = if is_caller {
        builder.build_initiator()
    } else {
        builder.build_responder()
    };
    let mut handshake = built.map_err(refused)?;

    let mut buffer = [0; 128];
    while !handshake.is_handshake_finished() {
        if handshake.is_my_turn() {
            let length = handshake.write_message(&[], &mut buffer).map_err(refused)?;
            write_packet(&stream, &buffer[..length])?;
        } else {
            let packet = read_packet(&stream)?;
            handshake
                .read_message(&packet, &mut buffer)
                .map_err(refused)?;
        }
    }

    let keys = handshake.into_stateless_transport_mode().map_err(refused)?;
    let receiver = Receiver {
        stream: Arc::new(stream),
        keys: Arc::new(keys),
        received: 0,
    };
    let sender = Sender {
        stream: receiver.stream.clone(),
        keys: receiver.keys.clone(),
        sent: Arc::default(),
    };
    Ok((sender, receiver))
}

impl Sender {
    pub fn send(&self, message: &Message) -> io::Result<()> {
        let record = message.to_record();
        let mut sent = self.sent.lock();

        for start in (0..=record.len()).step_by(PAYLOAD_SIZE_MAX) {
            let payload = &record[start..record.len().min(start + PAYLOAD_SIZE_MAX)];
            let mut packet = vec![0; payload.len() + TAG_SIZE];
            let sealed = self.keys.write_message(*sent, payload, &mut packet);
            sealed.map_err(refused)?;
            *sent += 1;
            write_packet(&self.stream, &packet)?;
        }
        Ok(())
    }

    /// Closes the connection, which also wakes any threads that are blocked on it.
    pub fn close(&self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

impl Receiver {
    pub fn receive(&mut self) -> io::Result<Message> {
        let mut record = Vec::new();
        loop {
            let packet = read_packet(&self.stream)?;
            let mut payload = vec![0; packet.len()];
            let opened = self.keys.read_message(self.received, &packet, &mut payload);
            let length = opened.map_err(refused)?;
            self.received += 1;

            record.extend_from_slice(&payload[..length]);
            if length < PAYLOAD_SIZE_MAX {
                return Message::from_record_lenient(&record).map_err(io::Error::other);
            }
        }
    }
}

fn write_packet(mut stream: &TcpStream, packet: &[u8]) -> io::Result<()> {
    let length = packet.len() as u16;
    stream.write_all(&[&length.to_be_bytes(), packet].concat())
}

fn read_packet(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length).map_err(closed)?;

    let mut packet = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut packet).map_err(closed)?;
    Ok(packet)
}

fn closed(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "the connection was closed"),
        _ => error,
    }
}

fn refused(error: snow::Error) -> io::Error {
    io::Error::other(format!("the other end is not this member ({error})"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// Sends messages to member 0, authenticating with `secret`. Returns the messages that were
    /// received.
    fn deliver(secret: [u8; 32], rank: usize, messages: &[Message]) -> Vec<Message> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).unwrap();
        let member = thread::spawn(move || {
            let stream = listener.accept().unwrap().0;
            let mut channel = shake_hands(stream, &[7; 32], 0, address.port(), false).ok();
            std::iter::from_fn(|| channel.as_mut()?.1.receive().ok()).collect()
        });

        if let Ok((sender, _)) = shake_hands(stream, &secret, rank, address.port(), true) {
            for message in messages {
                sender.send(message).unwrap();
            }
        }
        member.join().unwrap()
    }

    #[test]
    fn messages_around_the_size_of_a_packet_arrive_whole() {
        let sizes = (PAYLOAD_SIZE_MAX - 6..PAYLOAD_SIZE_MAX).chain([0, 200_000]);
        let messages: Vec<Message> = sizes.map(|size| Message::Input(vec![1; size])).collect();
        assert_eq!(deliver([7; 32], 0, &messages), messages);
    }

    #[test]
    fn a_caller_needs_the_secret_and_the_right_rank() {
        assert_eq!(deliver([8; 32], 0, &[Message::Describe]), []);
        assert_eq!(deliver([7; 32], 1, &[Message::Describe]), []);
    }
}
