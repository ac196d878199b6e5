//! The second channel between a worker and a slot process, which lets the slot run a range.
//!
//! The worker sends a *ticket* for each run that the slot may start by itself. Both sides read from
//! the same queue of tickets, so a run is either started by the slot or taken back by the worker,
//! and neither waits for the other.
//!
//! A slot that waits for a ticket must not take one of the next range before it has read that
//! range's `Start`. So that run gets a ticket too, which holds the slot until then.
//!
//! In the other direction, the slot wakes the worker. A report alone does not, so the worker reads
//! the reports of many short runs at once.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use crate::protocol::RUNS_MAX;
use crate::protocol::outcome::RANGE_LENGTH_MAX;

/// A ticket is the number of its run.
const TICKET_SIZE: usize = size_of::<u64>();

/// The slot's end of the channel. It never blocks.
#[derive(Debug)]
pub(crate) struct Tickets(UnixStream);

/// The worker's end of the channel. It is readable when the slot has woken the worker.
#[derive(Debug)]
pub(crate) struct TicketIssuer {
    own: UnixStream,
    of_slot: Tickets,
}

impl Tickets {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self(socket.into())
    }

    /// Takes the oldest ticket, if there is one.
    pub(crate) fn take(&self) -> Option<u64> {
        let mut ticket = [0; TICKET_SIZE];
        (&self.0).read_exact(&mut ticket).ok()?;
        Some(u64::from_ne_bytes(ticket))
    }

    pub(crate) fn wake_worker(&self) {
        // If the socket is full, a wakeup is pending already.
        let _ = (&self.0).write(&[0]);
    }
}

impl TicketIssuer {
    /// Also returns the descriptor for the slot process.
    pub(crate) fn new() -> io::Result<(Self, OwnedFd)> {
        let (own, of_slot) = UnixStream::pair()?;
        own.set_nonblocking(true)?;
        of_slot.set_nonblocking(true)?;

        let passed = of_slot.try_clone()?.into();
        let of_slot = Tickets(of_slot);
        Ok((Self { own, of_slot }, passed))
    }

    /// Sends the tickets of at most `RANGE_LENGTH_MAX` runs, which the socket takes all at once or
    /// not at all.
    pub(crate) fn issue(&self, runs: &[u64]) -> io::Result<()> {
        let tickets = Vec::from_iter(runs.iter().flat_map(|run| run.to_ne_bytes()));
        (&self.own).write_all(&tickets)
    }

    /// Takes back all tickets that the slot has not taken, oldest first.
    pub(crate) fn withdraw(&self) -> Vec<u64> {
        // One call takes them all. Between two calls, the slot could skip a run.
        let mut tickets = [0; (RANGE_LENGTH_MAX + RUNS_MAX) * TICKET_SIZE];
        let length = (&self.of_slot.0).read(&mut tickets).unwrap_or(0);

        let (tickets, _) = tickets[..length].as_chunks();
        tickets.iter().copied().map(u64::from_ne_bytes).collect()
    }

    pub(crate) fn clear_wakeups(&self) {
        let _ = (&self.own).read(&mut [0; 256]);
    }
}

impl AsFd for Tickets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsFd for TicketIssuer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.own.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_ticket_goes_to_exactly_one_side_and_the_slot_skips_none() {
        for _ in 0..200 {
            let (issuer, passed) = TicketIssuer::new().unwrap();
            let runs = Vec::from_iter(1..=100);
            for some in runs.chunks(7) {
                issuer.issue(some).unwrap();
            }

            let tickets = Tickets::new(passed);
            let slot =
                std::thread::spawn(move || Vec::from_iter(std::iter::from_fn(|| tickets.take())));
            std::thread::yield_now();
            let withdrawn = issuer.withdraw();

            assert_eq!([slot.join().unwrap(), withdrawn].concat(), runs);
        }
    }
}
