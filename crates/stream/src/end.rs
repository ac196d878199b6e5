//! One end of a stream: numbering, acknowledgements and flow control. It uses no sockets and no
//! clock.
//!
//! Packets travel over TCP, so they keep their order, and are lost only when a connection or a
//! relay fails. Therefore there is no retransmission timer. The receiver sees a gap in the offsets,
//! at the latest in the next keep-alive, and reports the *round* in which it occurred. The sender
//! then rewinds to its first unacknowledged byte and starts a new round, so that the packets after
//! the gap do not cause another rewind.

use std::collections::VecDeque;

use wire::stream::{PACKET_SIZE_MAX, SMALL_PACKET_SIZE_MAX, WINDOW_SIZE};
use wire::{Duration, Instant, StreamPacket};

use crate::window::Window;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between packets while nothing has arrived through the current relay.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The receiver sends a separate acknowledgement once it has advanced by this many bytes.
const ACKNOWLEDGE_SIZE: u64 = WINDOW_SIZE as u64 / 8;

#[derive(Debug)]
pub(crate) struct StreamEnd {
    sender: Sender,
    receiver: Receiver,
    /// True once a packet has arrived since the last change of the relay.
    is_connected: bool,
    /// When the next packet is due, even if there is no data to send.
    send_at: Instant,
}

#[derive(Debug, Default)]
struct Sender {
    /// The bytes from offset `acknowledged` on.
    buffer: VecDeque<u8>,
    acknowledged: u64,
    window: Window,
    /// True if the other end and the relay take packets of `PACKET_SIZE_MAX`.
    may_send_large: bool,
    /// Offset of the next byte to send.
    next: u64,
    /// The other end accepts the bytes below this offset.
    limit: u64,
    round: u32,
    /// True if no more bytes will be appended to `buffer`.
    is_finished: bool,
    is_finish_acknowledged: bool,
}

#[derive(Debug, Default)]
struct Receiver {
    /// The bytes before offset `received` that have not been consumed.
    buffer: VecDeque<u8>,
    received: u64,
    window: Window,
    missed_round: u32,
    has_last: bool,
    /// `received` and the limit in the last packet to the other end.
    announced: (u64, u64),
}

impl Sender {
    fn end(&self) -> u64 {
        self.acknowledged + self.buffer.len() as u64
    }

    fn go_back(&mut self) {
        self.next = self.acknowledged;
        self.round = self.round.wrapping_add(1).max(1);
    }

    /// The buffered bytes from `offset` on, as far as they are contiguous in memory.
    fn bytes_from(&self, offset: u64) -> &[u8] {
        let start = (offset - self.acknowledged) as usize;
        let (front, back) = self.buffer.as_slices();
        match start.checked_sub(front.len()) {
            Some(start) => &back[start..],
            None => &front[start..],
        }
    }

    /// Advances by the bytes of the next packet, and returns their number.
    fn take(&mut self) -> usize {
        let size_max = if self.may_send_large {
            PACKET_SIZE_MAX
        } else {
            SMALL_PACKET_SIZE_MAX
        };
        let allowed = self.limit.saturating_sub(self.next).min(size_max as u64);
        let length = self.bytes_from(self.next).len().min(allowed as usize);

        self.next += length as u64;
        length
    }
}

impl Receiver {
    fn space(&self) -> usize {
        self.window.size() - self.buffer.len()
    }

    fn limit(&self) -> u64 {
        self.received + self.space() as u64
    }

    fn has_news(&self) -> bool {
        let (received, limit) = self.announced;
        self.received - received >= ACKNOWLEDGE_SIZE || self.limit() - limit >= ACKNOWLEDGE_SIZE
    }

    /// Handles received bytes. Returns true if the other end needs an immediate response.
    fn on_bytes(&mut self, packet: &StreamPacket, body: &[u8]) -> bool {
        let Some(known) = self.received.checked_sub(packet.offset) else {
            return std::mem::replace(&mut self.missed_round, packet.round) != packet.round;
        };
        let new = usize::try_from(known).ok().and_then(|it| body.get(it..));
        let Some(new) = new.filter(|new| new.len() <= self.space() && !self.has_last) else {
            return false;
        };

        self.buffer.extend(new);
        self.received += new.len() as u64;
        self.has_last = packet.is_last;
        packet.is_last
    }
}

impl StreamEnd {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            sender: Sender {
                round: 1,
                ..Sender::default()
            },
            receiver: Receiver::default(),
            is_connected: false,
            send_at: now,
        }
    }

    /// Returns the number of bytes that `write` accepts now.
    pub(crate) fn space(&self) -> usize {
        if self.sender.is_finished {
            0
        } else {
            self.sender.window.size() - self.sender.buffer.len()
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        assert!(
            bytes.len() <= self.space(),
            "the caller checks the space first"
        );
        self.sender.buffer.extend(bytes);
    }

    /// Ends the outgoing direction of the stream.
    pub(crate) fn finish(&mut self, now: Instant) {
        self.sender.is_finished = true;
        self.send_at = now;
    }

    /// Returns true if the other end has all bytes, and knows that no more follow.
    pub(crate) fn is_delivered(&self) -> bool {
        self.sender.is_finish_acknowledged
    }

    /// Returns the next received bytes. Empty if there are none.
    pub(crate) fn readable(&self) -> &[u8] {
        self.receiver.buffer.as_slices().0
    }

    pub(crate) fn consume(&mut self, length: usize) {
        self.receiver.buffer.drain(..length);
    }

    /// Returns true if all bytes of the other end have been consumed.
    pub(crate) fn is_at_end(&self) -> bool {
        self.receiver.has_last && self.receiver.buffer.is_empty()
    }

    /// Grows the windows that limit the stream. Their growth is taken from `budget`.
    pub(crate) fn grow_windows(&mut self, now: Instant, budget: &mut usize) {
        let Self {
            sender, receiver, ..
        } = self;
        sender.window.on_passed(sender.acknowledged, now, budget);

        let consumed = receiver.received - receiver.buffer.len() as u64;
        receiver.window.on_passed(consumed, now, budget);
    }

    /// Bytes that the windows have taken from the budget.
    pub(crate) fn growth(&self) -> usize {
        self.sender.window.growth + self.receiver.window.growth
    }

    /// Records that packets use a different relay from now on.
    pub(crate) fn on_new_relay(&mut self, now: Instant) {
        self.sender.go_back();
        self.is_connected = false;
        self.send_at = now;
    }

    pub(crate) fn on_packet(&mut self, packet: &StreamPacket, body: &[u8], now: Instant) {
        let sender = &mut self.sender;
        if packet.received > sender.end() {
            return;
        }

        if let Some(count) = packet.received.checked_sub(sender.acknowledged) {
            sender.buffer.drain(..count as usize);
            sender.acknowledged = packet.received;
            sender.next = sender.next.max(packet.received);
        }
        sender.limit = sender.limit.max(packet.limit);
        sender.may_send_large = packet.accepts_large;
        sender.is_finish_acknowledged |= packet.has_last && sender.is_finished;
        if packet.missed_round == sender.round {
            sender.go_back();
        }

        let is_urgent = self.receiver.on_bytes(packet, body);
        let was_connected = std::mem::replace(&mut self.is_connected, true);
        if is_urgent || packet.wants_answer || !was_connected {
            self.send_at = now;
        }
    }

    /// Returns the next packet to send and its body, if one is due.
    pub(crate) fn next_packet(&mut self, now: Instant) -> Option<(StreamPacket, &[u8])> {
        let offset = self.sender.next;
        let (length, interval) = if self.is_connected {
            (self.sender.take(), KEEP_ALIVE_INTERVAL)
        } else {
            (0, PROBE_INTERVAL)
        };
        if length == 0 && now < self.send_at && !self.receiver.has_news() {
            return None;
        }

        self.send_at = now + interval;
        self.receiver.announced = (self.receiver.received, self.receiver.limit());
        let packet = StreamPacket {
            offset,
            received: self.receiver.received,
            limit: self.receiver.limit(),
            round: self.sender.round,
            missed_round: self.receiver.missed_round,
            is_last: self.sender.is_finished && self.sender.next == self.sender.end(),
            has_last: self.receiver.has_last,
            wants_answer: !self.is_connected,
            accepts_large: true,
            ..StreamPacket::DEFAULT
        };
        Some((packet, &self.sender.bytes_from(offset)[..length]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// One end of the stream, the program that uses it, and the packets in flight to it.
    struct Side {
        end: StreamEnd,
        unwritten: VecDeque<u8>,
        read: Vec<u8>,
        inbox: VecDeque<(StreamPacket, Vec<u8>)>,
    }

    struct Pair {
        sides: [Side; 2],
        now: Instant,
        /// Total size of the bodies that were sent.
        sent: usize,
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Write(usize),
        Read(usize),
        Send,
        Receive(usize),
        /// Loses this many packets.
        Lose(usize),
        /// Receives a packet, and keeps it to receive it again after the others.
        Repeat,
        Grow,
        ChangeRelay,
        Wait(u64),
    }

    fn content(length: usize, salt: usize) -> Vec<u8> {
        (0..length).map(|at| (at * salt % 251) as u8).collect()
    }

    impl Pair {
        fn new(contents: [&[u8]; 2]) -> Self {
            let now = Instant(1);
            let sides = contents.map(|content| Side {
                end: StreamEnd::new(now),
                unwritten: content.to_vec().into(),
                read: Vec::new(),
                inbox: VecDeque::new(),
            });
            Self {
                sides,
                now,
                sent: 0,
            }
        }

        fn take(&mut self, index: usize, step: Step) {
            let now = self.now;
            let side = &mut self.sides[index];
            match step {
                Step::Write(length) => {
                    let length = length.min(side.end.space()).min(side.unwritten.len());
                    let bytes: Vec<u8> = side.unwritten.drain(..length).collect();
                    side.end.write(&bytes);
                    if side.unwritten.is_empty() && !side.end.sender.is_finished {
                        side.end.finish(now);
                    }
                }
                Step::Read(length) => {
                    let length = length.min(side.end.readable().len());
                    side.read.extend(&side.end.readable()[..length]);
                    side.end.consume(length);
                }
                Step::Send => {
                    while let Some((packet, body)) = self.sides[index].end.next_packet(now) {
                        let body = body.to_vec();
                        self.sent += body.len();
                        self.sides[1 - index].inbox.push_back((packet, body));
                    }
                }
                Step::Receive(count) => {
                    for (packet, body) in side.inbox.drain(..count.min(side.inbox.len())) {
                        side.end.on_packet(&packet, &body, now);
                    }
                }
                Step::Lose(count) => drop(side.inbox.drain(..count.min(side.inbox.len()))),
                Step::Repeat => side.inbox.extend(side.inbox.front().cloned()),
                Step::Grow => side.end.grow_windows(now, &mut { usize::MAX }),
                Step::ChangeRelay => side.end.on_new_relay(now),
                Step::Wait(ms) => self.now = now + Duration::from_millis(ms),
            }
        }

        /// Runs both sides without losses until neither can make progress.
        fn exchange(&mut self, reads: bool) {
            for index in 0..2 {
                self.take(index, Step::Receive(usize::MAX));
                self.take(index, Step::Read(if reads { usize::MAX } else { 0 }));
                self.take(index, Step::Write(usize::MAX));
                self.take(index, Step::Send);
            }
        }

        fn is_complete(&self) -> bool {
            let mut ends = self.sides.iter().map(|side| &side.end);
            ends.all(|end| end.is_at_end() && end.is_delivered())
        }
    }

    fn a_step() -> impl Strategy<Value = Step> {
        prop_oneof![
                   3 => (0..WINDOW_SIZE).prop_map(Step::Write),
                   3 => (0..WINDOW_SIZE).prop_map(Step::Read),
                   5 => Just(Step::Send),
                   5 => (1..40_usize).prop_map(Step::Receive),
                   1 => (1..40_usize).prop_map(Step::Lose),
                   1 => Just(Step::Repeat),
        3 => Just(Step::Grow),
                   1 => Just(Step::ChangeRelay),
                   1 => (0..2_000_u64).prop_map(Step::Wait),
               ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn no_byte_is_lost_or_repeated_whatever_happens_to_packets(
            lengths in [0..3 * WINDOW_SIZE, 0..200_000_usize],
            steps in prop::collection::vec((0..2_usize, a_step()), 0..200),
        ) {
            let contents = [content(lengths[0], 3), content(lengths[1], 7)];
            let mut pair = Pair::new([&contents[0], &contents[1]]);

            for (index, step) in steps {
                pair.take(index, step);
                let side = &pair.sides[index];
                prop_assert!(!side.end.is_at_end() || side.read.len() == lengths[1 - index]);
            }
            for _ in 0..30 {
                pair.exchange(true);
                pair.take(0, Step::Wait(500));
            }

            prop_assert!(pair.is_complete());
            prop_assert!(pair.sides[1].read == contents[0] && pair.sides[0].read == contents[1]);
        }
    }

    #[test]
    fn without_losses_no_timer_is_needed_and_each_byte_is_sent_once() {
        let bytes = content(5 * WINDOW_SIZE, 3);
        let mut pair = Pair::new([&bytes, b""]);

        for _ in 0..30 {
            pair.exchange(true);
        }

        assert!(pair.is_complete());
        assert_eq!(pair.sent, bytes.len());
    }

    #[test]
    fn a_reader_that_pauses_stops_the_writer_after_two_windows() {
        let bytes = content(5 * WINDOW_SIZE, 3);
        let mut pair = Pair::new([&bytes, b""]);

        for _ in 0..30 {
            pair.exchange(false);
        }

        assert_eq!(pair.sides[0].unwritten.len(), 3 * WINDOW_SIZE);
        assert_eq!(pair.sent, WINDOW_SIZE);
    }

    #[test]
    fn packets_are_small_unless_the_other_end_and_the_relay_accept_large_ones() {
        let now = Instant(1);
        for (accepts_large, expected) in [(false, SMALL_PACKET_SIZE_MAX), (true, PACKET_SIZE_MAX)] {
            let mut end = StreamEnd::new(now);
            end.write(&content(WINDOW_SIZE, 3));

            let limit = WINDOW_SIZE as u64;
            end.on_packet(
                &StreamPacket {
                    limit,
                    accepts_large,
                    ..StreamPacket::DEFAULT
                },
                b"",
                now,
            );
            assert_eq!(end.next_packet(now).unwrap().1.len(), expected);
        }
    }

    #[test]
    fn bytes_beyond_the_limit_and_acknowledgements_of_unsent_bytes_are_ignored() {
        let now = Instant(1);
        let mut end = StreamEnd::new(now);
        end.write(b"abc");

        let boast = StreamPacket {
            received: 4,
            ..StreamPacket::DEFAULT
        };
        end.on_packet(&boast, b"x", now);
        end.on_packet(&StreamPacket::DEFAULT, &vec![0; WINDOW_SIZE + 1], now);

        assert_eq!((end.readable(), end.space()), (&b""[..], WINDOW_SIZE - 3));
    }
}
