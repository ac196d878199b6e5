//! Closes connections with too much unread data.
//!
//! libzmq delivers a message only after its last frame has arrived, and limits neither the number
//! of frames nor the bytes that it buffers. Without this check, one client could exhaust a server's
//! memory with a single message.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::os::fd::RawFd;

use wire::Duration;

use super::connection_limit::borrow;
use crate::transport::socket::{Monitor, bytes_received};

/// Maximum number of unread bytes per connection. Flow control between peers keeps them well below
/// this.
const UNREAD_MAX: u64 = 64 * wire::limit::MIB as u64;
/// Time between checks. A connection can exceed `UNREAD_MAX` by the bytes that it receives in this
/// time.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that ZMTP and CURVE add to a frame.
const FRAME_OVERHEAD: u64 = 42;

/// The TCP connections to a ROUTER socket.
pub(crate) struct Unread {
    pub(crate) monitor: Monitor,
    connections: BTreeMap<RawFd, CountedConnection>,
}

#[derive(Clone, Copy, Default)]
struct CountedConnection {
    /// Total bytes received at the last moment when nothing was unread.
    base: u64,
    /// Bytes of the messages read since then.
    read: u64,
}

impl CountedConnection {
    /// Returns the number of unread bytes, given the total `received`. `is_drained` means that no
    /// complete message is waiting.
    fn unread(&mut self, received: u64, is_drained: bool) -> u64 {
        if is_drained && self.read > 0 {
            // Reset the baseline, because the overhead is only an estimate.
            *self = Self {
                base: received,
                read: 0,
            };
        }
        received.saturating_sub(self.base + self.read)
    }
}

impl Unread {
    pub(crate) fn new(monitor: Monitor) -> Self {
        Self {
            monitor,
            connections: BTreeMap::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Records that a message with this many frames and bytes was read.
    pub(crate) fn note_read(&mut self, connection: Option<RawFd>, frames: usize, bytes: usize) {
        if let Some(known) = connection.and_then(|connection| self.connections.get_mut(&connection))
        {
            known.read += bytes as u64 + frames as u64 * FRAME_OVERHEAD;
        }
    }

    /// Tracks opened and closed connections, and returns the next new one.
    pub(crate) fn next_accepted(&mut self) -> Option<RawFd> {
        loop {
            let (event, connection) = self.monitor.next_event()?;
            if event == zmq_sys::ZMQ_EVENT_ACCEPTED {
                self.connections
                    .insert(connection, CountedConnection::default());
                return Some(connection);
            }
            self.connections.remove(&connection);
        }
    }

    /// Closes the connections with too many unread bytes.
    pub(crate) fn check(&mut self, is_drained: bool) {
        self.connections.retain(|connection, known| {
            // Local sockets do not count their bytes. Only the user of this process can connect to
            // them.
            let Some(received) = bytes_received(*connection) else {
                return false;
            };
            let unread = known.unread(received, is_drained);
            if unread <= UNREAD_MAX {
                return true;
            }
            tracing::warn!(unread, "closed a connection with too much unread data");
            // This only ends the transfer. libzmq notices, and closes the descriptor.
            let _ = borrow(*connection).shutdown(Shutdown::Both);
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytes_that_were_not_read_count() {
        let mut connection = CountedConnection::default();
        assert_eq!(connection.unread(500, true), 500);
        connection.read += 400;
        assert_eq!(connection.unread(1_500, false), 1_100);
        // Everything complete was read, so the estimate starts again.
        assert_eq!(connection.unread(1_500, true), 0);
        assert_eq!(connection.unread(9_000, true), 7_500);
    }
}
