//! Forwards the packets of streams between clients and workers.
//!
//! The relay buffers nothing, so no data is lost if it fails. It connects the worker and the client
//! that use the same stream id. The id is secret: the client chooses it, and only the leader passes
//! it on, to the worker of a chunk that the client may attach to.

use std::collections::BTreeMap;

use wire::{ClientKey, Duration, Instant, PeerId, StreamId};

/// Time without a packet after which a stream end is dropped. Each end sends a packet every second.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of stream ends per key. The packets of further streams are dropped.
const ENDS_PER_KEY_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Relay {
    /// The stream ends, keyed by stream and by whether the end is the worker's.
    ends: BTreeMap<(StreamId, bool), RelayedEnd>,
    counts: BTreeMap<ClientKey, usize>,
    sweep_at: Instant,
}

#[derive(Debug)]
struct RelayedEnd {
    peer: PeerId,
    key: ClientKey,
    received_at: Instant,
}

impl Relay {
    /// Notes the sender of a packet, and returns the other end of its stream.
    pub(super) fn route(
        &mut self,
        stream: StreamId,
        peer: PeerId,
        key: ClientKey,
        is_worker: bool,
        now: Instant,
    ) -> Option<PeerId> {
        self.sweep(now);

        match self.ends.get(&(stream, is_worker)) {
            Some(known) if known.key != key => return None,
            Some(_) => {}
            None => {
                let count = self.counts.entry(key).or_default();
                if *count == ENDS_PER_KEY_MAX {
                    return None;
                }
                *count += 1;
            }
        }

        let end = RelayedEnd {
            peer,
            key,
            received_at: now,
        };
        self.ends.insert((stream, is_worker), end);
        self.ends.get(&(stream, !is_worker)).map(|other| other.peer)
    }

    fn sweep(&mut self, now: Instant) {
        if now < self.sweep_at {
            return;
        }
        self.sweep_at = now + SILENCE_MAX;

        self.ends
            .retain(|_, end| now.since(end.received_at) < SILENCE_MAX);
        self.counts.clear();
        for end in self.ends.values() {
            *self.counts.entry(end.key).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: StreamId = StreamId([1; 16]);
    const ANN: ClientKey = ClientKey([1; 32]);
    const BOB: ClientKey = ClientKey([2; 32]);
    const WORKER: ClientKey = ClientKey([3; 32]);

    #[test]
    fn an_end_may_reconnect_but_no_other_key_takes_its_place() {
        let mut relay = Relay::default();
        let mut route =
            |peer, key| relay.route(STREAM, PeerId(peer), key, key == WORKER, Instant(1));

        assert_eq!(route(1, ANN), None);
        assert_eq!(route(2, WORKER), Some(PeerId(1)));
        assert_eq!(route(3, BOB), None);
        assert_eq!(route(2, WORKER), Some(PeerId(1)));
        assert_eq!(route(4, ANN), Some(PeerId(2)));
        assert_eq!(route(2, WORKER), Some(PeerId(4)));
    }

    #[test]
    fn a_key_has_a_limited_number_of_ends_and_silent_ones_are_forgotten() {
        let mut relay = Relay::default();
        for number in 0..=ENDS_PER_KEY_MAX as u64 {
            let stream = StreamId::from_halves(0, number);
            relay.route(stream, PeerId(1), ANN, false, Instant(1));
        }
        assert_eq!(relay.ends.len(), ENDS_PER_KEY_MAX);

        relay.route(STREAM, PeerId(2), BOB, false, Instant(1) + SILENCE_MAX);
        assert_eq!((relay.ends.len(), relay.counts.len()), (1, 1));
    }
}
