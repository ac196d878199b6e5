//! Payment for rentals: money is locked when a rental begins and paid out for the time that the
//! node is held. The rest is refunded when the rental ends.
//!
//! Pay depends only on the masters' clock and on the heartbeats of the node. Neither side can
//! influence it through the programs that it runs.

use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::table::earnings::Work;
use crate::table::id::RentalId;
use crate::table::rental::{Rental, RentalUse};
use crate::{Name, NodeUuid, Offer, Rate};

/// The time that is billed for one block of an agreement, in microseconds.
pub(crate) const BLOCK_US: u64 = 1_000_000;
/// The maximum time that a reservation is billed for the interval between two blocks, in
/// microseconds.
const PAUSE_MAX_US: u64 = 10_000_000;

/// The terms of a new rental.
pub(super) struct NewRental {
    pub(super) buyer: Name,
    pub(super) usage: RentalUse,
    pub(super) price: Rate,
    pub(super) escrow: u64,
}

impl Ledger {
    /// Locks the buyer's money for a rental on the node of `offer`. The caller has checked the
    /// balance.
    pub(super) fn open_rental(&mut self, offer: &Offer, terms: NewRental) -> RentalId {
        let NewRental {
            buyer,
            usage,
            price,
            escrow,
        } = terms;
        let id = self.rentals.next;
        self.rentals.next += 1;
        let rental = Rental {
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

        self.rentals.all.insert(id, rental);
        self.rentals.open.insert(id);
        self.extend_rental(id, escrow);
        id
    }

    /// Locks more of the buyer's money. The caller has checked the balance.
    pub(super) fn extend_rental(&mut self, id: RentalId, escrow: u64) {
        let rental = self.rentals.existing(id);
        rental.escrow += escrow;
        self.tokens.lock(
            self.market.rules.token.contract,
            rental.buyer,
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
            .chain(self.rentals.open_ones().map(|rental| rental.node))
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

        for id in self.rentals.open.clone() {
            let rental = self.rentals.existing(id);
            let Some(since) = rental.held_since.filter(|_| nodes.contains(&rental.node)) else {
                continue;
            };
            rental.held_us += match rental.usage {
                RentalUse::Agreement(_) | RentalUse::Testing(_) => BLOCK_US,
                RentalUse::Reservation(_) => {
                    (self.epoch_us - since.max(self.block_us)).min(PAUSE_MAX_US)
                }
            };
            if let RentalUse::Agreement(address) = rental.usage {
                self.on_worker_up(address, id);
            }
        }

        self.finish(LedgerInput::NodesUp(nodes.to_vec()))
    }

    /// Pays the seller for the time that the rental has been held. A fraction of the smallest unit
    /// is carried over to the next settlement.
    pub(crate) fn settle_rental(&mut self, id: RentalId) {
        let rental = self.rentals.existing(id);
        let pay =
            (rental.price.earned(rental.held_us).units() as u64 - rental.paid).min(rental.escrow);
        if pay == 0 {
            return;
        }

        let time = rental.held_us - rental.settled_us;
        rental.settled_us = rental.held_us;
        rental.escrow -= pay;
        rental.paid += pay;

        let Rental {
            buyer,
            seller,
            usage,
            price,
            ..
        } = *rental;
        let quantity = self.market.money(pay);
        self.tokens
            .unlock(self.market.rules.token.contract, seller, quantity);
        emit!(self, "rental.paid", buyer, seller, quantity);
        self.earn(
            seller,
            buyer,
            Work::Rental {
                usage,
                time,
                price,
                paid: quantity.amount,
            },
        );
    }

    /// Settles a rental and refunds the remaining escrow to the buyer. Does nothing if the rental
    /// has already ended.
    pub(super) fn close_rental(&mut self, id: RentalId) {
        if !self.rentals.open.remove(&id) {
            return;
        }

        self.settle_rental(id);
        let rental = self.rentals.existing(id);
        rental.held_since = None;
        let rest = std::mem::take(&mut rental.escrow);
        self.tokens.unlock(
            self.market.rules.token.contract,
            rental.buyer,
            self.market.money(rest),
        );
    }
}
