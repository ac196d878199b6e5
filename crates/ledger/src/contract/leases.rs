//! Payment for rentals: money is locked when a rental begins and paid out for the time that the
//! node is held. The rest is refunded when the rental ends.
//!
//! Pay depends only on the masters' clock and on the heartbeats of the node. Neither side can
//! influence it through the programs that it runs.

use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::table::earnings::Work;
use crate::table::id::LeaseId;
use crate::table::lease::{Lease, LeaseUse};
use crate::{Name, NodeUuid, Offer, Rate};

/// The time that is billed for one block of an agreement, in microseconds.
pub(crate) const BLOCK_US: u64 = 1_000_000;
/// The maximum time that a reservation is billed for the interval between two blocks, in
/// microseconds.
const PAUSE_MAX_US: u64 = 10_000_000;

/// The terms of a new rental.
pub(super) struct NewLease {
    pub(super) buyer: Name,
    pub(super) usage: LeaseUse,
    pub(super) price: Rate,
    pub(super) escrow: u64,
}

impl Ledger {
    /// Locks the buyer's money for a rental on the node of `offer`. The caller has checked the
    /// balance.
    pub(super) fn open_lease(&mut self, offer: &Offer, terms: NewLease) -> LeaseId {
        let NewLease {
            buyer,
            usage,
            price,
            escrow,
        } = terms;
        let id = self.leases.next;
        self.leases.next += 1;
        let lease = Lease {
            buyer,
            seller: offer.seller,
            node: offer.machine.uuid,
            usage,
            price,
            escrow: 0,
            held_us: 0,
            settled_us: 0,
            paid: 0,
            held_since: Some(self.epoch_us),
        };

        self.leases.all.insert(id, lease);
        self.leases.open.insert(id);
        self.extend_lease(id, escrow);
        id
    }

    /// Locks more of the buyer's money. The caller has checked the balance.
    pub(super) fn extend_lease(&mut self, id: LeaseId, escrow: u64) {
        let lease = self.leases.existing(id);
        lease.escrow += escrow;
        self.tokens.lock(
            self.market.rules.token.contract,
            lease.buyer,
            self.market.money(escrow),
        );
    }

    /// Returns the nodes whose liveness must be reported for the next block. Rented nodes and nodes
    /// that are down are checked in every block, all other offered nodes twice per heartbeat
    /// window.
    pub fn watched_nodes(&self) -> Vec<NodeUuid> {
        let is_due = self
            .height()
            .is_multiple_of((self.market.rules.heartbeat_window / 2).max(1));
        let offered = self
            .market
            .offers
            .iter()
            .filter(|(_, offer)| is_due || !self.is_up(offer))
            .map(|(node, _)| *node);
        let mut nodes: Vec<NodeUuid> = offered
            .chain(self.leases.open_ones().map(|lease| lease.node))
            .collect();
        nodes.sort();
        nodes.dedup();
        nodes
    }

    /// Records that `nodes` are up in the current block. No signature is needed: a seller consents
    /// by making an offer.
    pub fn on_nodes_up(&mut self, nodes: &[NodeUuid], epoch_us: u64) -> Applied {
        self.advance_time(epoch_us);
        for node in nodes {
            self.note_heartbeat(*node);
        }

        for id in self.leases.open.clone() {
            let lease = self.leases.existing(id);
            let Some(since) = lease.held_since.filter(|_| nodes.contains(&lease.node)) else {
                continue;
            };
            lease.held_us += match lease.usage {
                LeaseUse::Agreement(_) | LeaseUse::Testing(_) => BLOCK_US,
                LeaseUse::Reservation(_) => {
                    (self.epoch_us - since.max(self.block_us)).min(PAUSE_MAX_US)
                }
            };
            if let LeaseUse::Agreement(address) = lease.usage {
                self.on_worker_up(address, id);
            }
        }

        self.finish(LedgerInput::NodesUp(nodes.to_vec()))
    }

    /// Pays the seller for the time that the rental has been held. A fraction of the smallest unit
    /// is carried over to the next settlement.
    pub(crate) fn settle_lease(&mut self, id: LeaseId) {
        let lease = self.leases.existing(id);
        let pay = (lease.price.earned(lease.held_us).units() as u64 - lease.paid).min(lease.escrow);
        if pay == 0 {
            return;
        }

        let time = lease.held_us - lease.settled_us;
        lease.settled_us = lease.held_us;
        lease.escrow -= pay;
        lease.paid += pay;

        let Lease {
            buyer,
            seller,
            usage,
            price,
            ..
        } = *lease;
        let quantity = self.market.money(pay);
        self.tokens
            .unlock(self.market.rules.token.contract, seller, quantity);
        emit!(self, "lease.paid", buyer, seller, quantity);
        self.earn(
            seller,
            buyer,
            Work::Lease {
                usage,
                time,
                price,
                paid: quantity.amount,
            },
        );
    }

    /// Settles a rental and refunds the remaining escrow to the buyer. Does nothing if the rental
    /// has already ended.
    pub(super) fn close_lease(&mut self, id: LeaseId) {
        if !self.leases.open.remove(&id) {
            return;
        }

        self.settle_lease(id);
        let lease = self.leases.existing(id);
        lease.held_since = None;
        let rest = std::mem::take(&mut lease.escrow);
        self.tokens.unlock(
            self.market.rules.token.contract,
            lease.buyer,
            self.market.money(rest),
        );
    }
}
