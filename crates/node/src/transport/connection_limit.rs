//! Limits the number of accepted TCP connections, so that the process keeps enough file descriptors
//! for disk I/O.
//!
//! Refusing new connections would let the first peer lock out all others. So a process accepts
//! every connection, and when it has too many, closes connections of the owner (address, account or
//! key) that has the most. Unauthenticated connections are closed first, but they keep a minimum
//! share, because every new connection starts out unauthenticated.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::{FromRawFd, RawFd};

use rustix::process::{Resource, getrlimit};
use wire::{ClientKey, Duration, Instant};

/// Number of descriptors that are reserved for the rest of the process. At most half of all
/// descriptors are reserved.
const RESERVED_MAX: u64 = 1_024;
/// Minimum time between two warnings about closed connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The owner that a connection counts against.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Holder {
    /// The address of a peer that has not authenticated yet.
    Stranger(IpAddr),
    /// An account's id in the ledger. All of its keys count together.
    Account(u64),
    /// The key of a node or an operator.
    Key(ClientKey),
}

#[derive(Clone, Copy, Debug)]
struct Accepted {
    /// Distinguishes the connection from a later one with the same descriptor.
    peer: SocketAddr,
    holder: Holder,
    /// Position in the order of arrival.
    number: u64,
    /// When the connection is closed, unless it authenticates first.
    deadline: Option<Instant>,
}

/// The accepted connections of a process. A library owns their descriptors and closes them without
/// notice, so an entry counts only while its descriptor has the same peer.
#[derive(Debug, Default)]
pub struct Connections {
    open: BTreeMap<RawFd, Accepted>,
    last_number: u64,
    /// `last_number` when the connections were last compared with the limit.
    checked_number: u64,
    warned_at: Option<Instant>,
}

impl Connections {
    /// Adds a connection that was accepted on `port`, unless it is known or has ended. With a
    /// `deadline`, it has to authenticate by then.
    pub fn add(&mut self, descriptor: RawFd, port: u16, deadline: Option<Instant>) {
        let stream = borrow(descriptor);
        let Ok(peer) = stream.peer_addr() else {
            return;
        };
        let is_accepted = stream.local_addr().is_ok_and(|own| own.port() == port);
        let is_known = self
            .open
            .get(&descriptor)
            .is_some_and(|known| known.peer == peer);
        if !is_accepted || is_known {
            return;
        }

        self.last_number += 1;
        let accepted = Accepted {
            peer,
            holder: Holder::Stranger(peer.ip().to_canonical()),
            number: self.last_number,
            deadline,
        };
        self.open.insert(descriptor, accepted);
    }

    /// Records that a connection has authenticated.
    pub fn identify(&mut self, descriptor: RawFd, holder: Holder) {
        if let Some(accepted) = self.open.get_mut(&descriptor) {
            accepted.holder = holder;
            accepted.deadline = None;
        }
    }

    /// Closes the connections that have not authenticated by their deadlines.
    pub(crate) fn close_overdue(&mut self, now: Instant) {
        let overdue = self.open.extract_if(.., |_, accepted| {
            accepted.deadline.is_some_and(|deadline| deadline <= now)
        });
        for (descriptor, accepted) in overdue {
            accepted.close(descriptor);
        }
    }

    /// Closes connections if new ones have pushed their number above the limit. Returns true if any
    /// were closed.
    pub fn close_surplus(&mut self, now: Instant) -> bool {
        if self.last_number == self.checked_number {
            return false;
        }
        self.checked_number = self.last_number;

        // An operator may change the limit of a running process.
        let files_max = files_max();
        let connections_max = (files_max - RESERVED_MAX.min(files_max / 2)) as usize;
        if self.open.len() <= connections_max {
            return false;
        }

        // Closing several at once keeps a flood of new connections cheap.
        self.open
            .retain(|descriptor, accepted| accepted.is_open(*descriptor));
        let surplus = self.surplus(connections_max - connections_max / 16);
        let Some(first) = surplus.first() else {
            return false;
        };

        if self
            .warned_at
            .is_none_or(|at| now.since(at) >= WARNING_INTERVAL)
        {
            self.warned_at = Some(now);
            tracing::warn!(
                address = %self.open[first].peer.ip(),
                "more than {connections_max} connections: closing some of the peers that have the most. If all are \
                 needed, raise the limit of {files_max} open files"
            );
        }
        for descriptor in surplus {
            let accepted = self.open.remove(&descriptor).expect("it is listed");
            accepted.close(descriptor);
        }
        true
    }

    /// Selects the connections to close, so that `kept` remain.
    fn surplus(&self, kept: usize) -> Vec<RawFd> {
        let count = self.open.len().saturating_sub(kept);
        let mut surplus = self.in_closing_order(true);
        surplus.truncate(count.min(surplus.len().saturating_sub(kept / 4)));
        surplus.extend(self.in_closing_order(false));
        surplus.truncate(count);
        surplus
    }

    /// Lists either the unauthenticated connections or all others in closing order, starting with
    /// the owners that have the most. Each owner keeps its oldest and its newest connections
    /// longest, so that during a flood from one address, a slow peer there still has a chance and a
    /// fast one is served.
    fn in_closing_order(&self, of_strangers: bool) -> Vec<RawFd> {
        let mut by_holder: BTreeMap<Holder, Vec<(u64, RawFd)>> = BTreeMap::new();
        for (descriptor, accepted) in &self.open {
            if matches!(accepted.holder, Holder::Stranger(_)) == of_strangers {
                let held = by_holder.entry(accepted.holder).or_default();
                held.push((accepted.number, *descriptor));
            }
        }

        let mut ranked = Vec::new();
        for mut held in by_holder.into_values() {
            held.sort_unstable();
            for (older, (number, descriptor)) in held.iter().enumerate() {
                // The newest has rank 0, the oldest 1, the second newest 2, and so on.
                let newer = held.len() - 1 - older;
                let rank = (2 * newer).min(2 * older + 1);
                ranked.push((Reverse(rank), *number, *descriptor));
            }
        }
        ranked.sort_unstable();
        ranked
            .into_iter()
            .map(|(_, _, descriptor)| descriptor)
            .collect()
    }
}

impl Accepted {
    fn is_open(&self, descriptor: RawFd) -> bool {
        borrow(descriptor)
            .peer_addr()
            .is_ok_and(|peer| peer == self.peer)
    }

    /// Shuts the connection down. The library that owns the descriptor notices this and closes it.
    fn close(&self, descriptor: RawFd) {
        if self.is_open(descriptor) {
            // This fails only if the connection has just ended.
            let _ = borrow(descriptor).shutdown(Shutdown::Both);
        }
    }
}

/// Returns the number of files that this process may have open.
pub fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

pub(super) fn borrow(descriptor: RawFd) -> ManuallyDrop<TcpStream> {
    // SAFETY: the stream is never dropped, and transfers no data. If the descriptor is closed or is
    // no socket any more, the calls on it fail.
    ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(descriptor) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: Holder = Holder::Account(1);
    const MAL: Holder = Holder::Account(2);

    fn stranger(last: u8) -> Holder {
        Holder::Stranger([10, 0, 0, last].into())
    }

    /// Connections in this order of arrival, with descriptors from 0.
    fn table(counts: &[(Holder, usize)]) -> Connections {
        let mut connections = Connections::default();
        for (holder, count) in counts {
            for _ in 0..*count {
                let number = connections.open.len();
                let accepted = Accepted {
                    peer: SocketAddr::from(([10, 0, 0, 1], 1)),
                    holder: *holder,
                    number: number as u64,
                    deadline: None,
                };
                connections.open.insert(number as RawFd, accepted);
            }
        }
        connections
    }

    /// Returns how many connections each owner has after all but 100 are closed.
    fn left(counts: &[(Holder, usize)]) -> Vec<usize> {
        let mut connections = table(counts);
        for descriptor in connections.surplus(100) {
            connections.open.remove(&descriptor);
        }

        let mut left = Vec::new();
        for (holder, _) in counts {
            let open = connections.open.values();
            left.push(open.filter(|it| it.holder == *holder).count());
        }
        left
    }

    #[test]
    fn the_account_with_the_most_connections_loses_them() {
        assert_eq!(left(&[(ANN, 10), (MAL, 90)]), [10, 90]);
        assert_eq!(left(&[(ANN, 10), (MAL, 300)]), [10, 90]);
        assert_eq!(left(&[(MAL, 300), (ANN, 70)]), [50, 50]);
    }

    #[test]
    fn strangers_lose_their_connections_before_a_larger_account() {
        assert_eq!(left(&[(ANN, 70), (stranger(1), 40)]), [70, 30]);
    }

    #[test]
    fn a_new_peer_survives_both_kinds_of_flood() {
        assert_eq!(left(&[(MAL, 300), (stranger(1), 1)]), [99, 1]);
        assert_eq!(
            left(&[(stranger(1), 1), (stranger(2), 300), (MAL, 300)]),
            [1, 24, 75]
        );
    }

    #[test]
    fn a_holder_keeps_its_oldest_and_newest_connections() {
        let mut closed = table(&[(stranger(1), 8)]).surplus(4);
        closed.sort_unstable();
        assert_eq!(closed, [2, 3, 4, 5]);
    }
}
