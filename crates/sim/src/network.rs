//! The simulated network: delays, loses, duplicates and reorders messages, and cuts connections.
//!
//! Cores address a connection by its `PeerId`. The connecting side uses the server's address
//! (`server`). The server uses an address that includes the caller's boot, that is, how often its
//! process was started (`caller`). So a message to an earlier boot is dropped, as with ZeroMQ's
//! routing ids.

use std::collections::{BTreeMap, BTreeSet};

use wire::{Duration, Instant, PeerId};

use crate::random::Random;

/// A simulated machine: its index in `World::machines`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Host(pub usize);

/// Upper bound on boot numbers. A `PeerId` is `(host + 1) * BOOTS_MAX + boot`.
const BOOTS_MAX: u64 = 1_000_000;

/// Returns the address of a server, for any boot.
pub fn server(host: Host) -> PeerId {
    PeerId((host.0 as u64 + 1) * BOOTS_MAX)
}

/// Returns the address of a caller: one boot of a host, counted from 1.
pub fn caller(host: Host, boot: u64) -> PeerId {
    PeerId((host.0 as u64 + 1) * BOOTS_MAX + boot)
}

/// Returns the host at an address, and the boot if it is a caller's.
pub fn resolve(peer: PeerId) -> (Host, Option<u64>) {
    let boot = peer.0 % BOOTS_MAX;
    (
        Host((peer.0 / BOOTS_MAX) as usize - 1),
        (boot != 0).then_some(boot),
    )
}

/// Returns the endpoint of a host, as in settings and records.
pub fn endpoint(host: Host) -> String {
    format!("sim://{}", host.0)
}

/// Parses an endpoint that `endpoint` returned.
pub fn host_at(endpoint: &str) -> Option<Host> {
    endpoint.strip_prefix("sim://")?.parse().ok().map(Host)
}

/// A message in flight.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub from: Host,
    /// The boot that sent the message.
    pub from_boot: u64,
    pub to: Host,
    /// The receiving boot; `None` matches any boot.
    pub to_boot: Option<u64>,
    /// The sender's address at the receiver.
    pub sender: PeerId,
    /// See `Trace::sent`.
    pub mark: u64,
    pub frames: Vec<Vec<u8>>,
}

/// How unreliable the network is. Probabilities are in thousandths, times in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkQuality {
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub delay_min_us: u64,
    pub delay_max_us: u64,
    /// If true, messages from one machine to another arrive in order, except for duplicates and
    /// late messages.
    pub keeps_order: bool,
    /// Probability and maximum of an additional delay.
    pub late_per_mille: u64,
    pub late_max_us: u64,
}

impl LinkQuality {
    /// A reliable network, used whenever no network fault is active.
    pub const GOOD: Self = Self {
        loss_per_mille: 0,
        duplicate_per_mille: 0,
        delay_min_us: 50,
        delay_max_us: 500,
        keeps_order: true,
        late_per_mille: 0,
        late_max_us: 0,
    };
    pub const BAD: Self = Self {
        loss_per_mille: 30,
        duplicate_per_mille: 30,
        delay_min_us: 50,
        delay_max_us: 5_000,
        keeps_order: false,
        late_per_mille: 20,
        late_max_us: 5_000_000,
    };

    /// Returns this quality without duplicates, late messages or reordering, for protocols that
    /// rely on a connection.
    pub fn on_a_connection(&self) -> Self {
        Self {
            duplicate_per_mille: 0,
            late_per_mille: 0,
            keeps_order: true,
            ..*self
        }
    }
}

/// Messages in flight, by arrival time and number.
#[derive(Debug, Default)]
pub struct Network {
    in_flight: BTreeMap<(Instant, u64), Box<Envelope>>,
    sent: u64,
    /// Arrival time of the last ordered message from one machine to another.
    last: BTreeMap<(Host, Host), Instant>,
    /// Cut connections, as (from, to).
    cut: BTreeSet<(Host, Host)>,
}

impl Network {
    /// Sends a message, which may be lost, delayed or duplicated.
    pub fn send(
        &mut self,
        envelope: Box<Envelope>,
        now: Instant,
        link_quality: &LinkQuality,
        random: &mut Random,
    ) {
        if self.cut.contains(&(envelope.from, envelope.to))
            || random.happens(link_quality.loss_per_mille)
        {
            return;
        }
        let copies = if random.happens(link_quality.duplicate_per_mille) {
            2
        } else {
            1
        };
        for copy in 0..copies {
            let mut at = now
                + Duration::from_micros(
                    random.between(link_quality.delay_min_us, link_quality.delay_max_us),
                );
            if random.happens(link_quality.late_per_mille) {
                at = at + Duration::from_micros(random.between(0, link_quality.late_max_us));
            } else if link_quality.keeps_order && copy == 0 {
                let last = self.last.entry((envelope.from, envelope.to)).or_default();
                at = at.max(*last);
                *last = at;
            }
            self.sent += 1;
            if copy + 1 < copies {
                self.in_flight.insert((at, self.sent), envelope.clone());
            } else {
                self.in_flight.insert((at, self.sent), envelope);
                return;
            }
        }
    }

    pub fn next_arrival(&self) -> Option<Instant> {
        self.in_flight.keys().next().map(|(at, _)| *at)
    }

    /// Returns a message that has arrived by `now`.
    pub fn pop_arrived(&mut self, now: Instant) -> Option<Box<Envelope>> {
        let first = self.in_flight.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Drops all new messages from `a` to `b`. Messages in flight still arrive.
    pub fn cut_one_way(&mut self, a: Host, b: Host) {
        self.cut.insert((a, b));
    }

    pub fn fix_one_way(&mut self, a: Host, b: Host) {
        self.cut.remove(&(a, b));
    }

    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Delivers a message at this time, regardless of faults.
    pub fn deliver(&mut self, envelope: Envelope, at: Instant) {
        self.sent += 1;
        self.in_flight.insert((at, self.sent), Box::new(envelope));
    }

    pub fn is_cut(&self, a: Host, b: Host) -> bool {
        self.cut.contains(&(a, b))
    }
}
