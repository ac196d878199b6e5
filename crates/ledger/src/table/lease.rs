//! Rentals: a node, or a part of one, that a buyer holds and pays for by time.
//!
//! Agreements, their testers and reservations all use rentals, and lock money only through them.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};

use super::id::{Address, LeaseId, NodeUuid};
use crate::{Name, Rate};

/// The purpose of a rental.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum LeaseUse {
    /// The whole node, for an agreement.
    Agreement(Address),
    /// One CPU, while it runs the checks of an agreement.
    Testing(Address),
    Reservation(u32),
}

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct Lease {
    pub(crate) buyer: Name,
    pub(crate) seller: Name,
    pub(crate) node: NodeUuid,
    pub(crate) usage: LeaseUse,
    /// The hourly price of the whole rental.
    pub(crate) price: Rate,
    /// The buyer's money that is neither paid nor returned yet, in smallest units.
    pub(crate) escrow: u64,
    /// The time for which the rental was held while the node was up, in microseconds.
    pub(crate) held_us: u64,
    /// The part of `held_us` that is settled.
    pub(crate) settled_us: u64,
    /// The amount paid to the seller so far, in smallest units.
    pub(crate) paid: u64,
    /// Start of the current billing period, in microseconds since 1970. `None` = not being billed
    /// now.
    pub(crate) held_since: Option<u64>,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct LeaseTable {
    /// All rentals by id. Ended rentals are kept as long as their agreement or reservation.
    pub(crate) all: BTreeMap<LeaseId, Lease>,
    pub(crate) next: LeaseId,
    pub(crate) open: BTreeSet<LeaseId>,
}

impl LeaseTable {
    /// Returns a rental whose agreement or reservation is known to exist.
    pub(crate) fn existing(&mut self, id: LeaseId) -> &mut Lease {
        self.all.get_mut(&id).expect("the rental exists")
    }

    pub(crate) fn open_ones(&self) -> impl Iterator<Item = &Lease> {
        self.open.iter().map(|id| &self.all[id])
    }

    /// The agreement that holds the whole node, if any.
    pub(crate) fn agreement_on(&self, node: NodeUuid) -> Option<Address> {
        self.open_ones()
            .filter(|lease| lease.node == node)
            .find_map(|lease| match lease.usage {
                LeaseUse::Agreement(address) => Some(address),
                LeaseUse::Testing(_) | LeaseUse::Reservation(_) => None,
            })
    }

    /// True if no part of the node is rented.
    pub(crate) fn is_free(&self, node: NodeUuid) -> bool {
        self.open_ones().all(|lease| lease.node != node)
    }

    pub(crate) fn check_invariants(&self) {
        for (id, lease) in &self.all {
            assert!(
                self.open.contains(id) || lease.escrow == 0,
                "rental {id} has ended, but holds money"
            );
            assert!(
                lease.paid as i64 <= lease.price.earned(lease.held_us).units(),
                "rental {id} has paid too much"
            );
        }
    }
}
