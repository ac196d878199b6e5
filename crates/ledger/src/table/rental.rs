//! Rentals: a node, or a part of one, that a buyer holds and pays for by time.
//!
//! Agreements, their testers and reservations all use rentals, and lock money only through them.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};

use super::id::{Address, NodeUuid, RentalId};
use crate::{Name, Rate};

/// The purpose of a rental.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) enum RentalUse {
    /// The whole node, for an agreement.
    Agreement(Address),
    /// One CPU, while it runs the checks of an agreement.
    Testing(Address),
    Reservation(u32),
}

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Rental {
    pub(crate) buyer: Name,
    pub(crate) seller: Name,
    pub(crate) node: NodeUuid,
    pub(crate) usage: RentalUse,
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
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct RentalTable {
    /// All rentals by id. Ended rentals are kept as long as their agreement or reservation.
    pub(crate) all: BTreeMap<RentalId, Rental>,
    pub(crate) next: RentalId,
    pub(crate) open: BTreeSet<RentalId>,
}

impl RentalTable {
    /// Returns a rental whose agreement or reservation is known to exist.
    pub(crate) fn existing(&mut self, id: RentalId) -> &mut Rental {
        self.all.get_mut(&id).expect("the rental exists")
    }

    pub(crate) fn open_ones(&self) -> impl Iterator<Item = &Rental> {
        self.open.iter().map(|id| &self.all[id])
    }

    /// The agreement that holds the whole node, if any.
    pub(crate) fn agreement_on(&self, node: NodeUuid) -> Option<Address> {
        self.open_ones()
            .filter(|rental| rental.node == node)
            .find_map(|rental| match rental.usage {
                RentalUse::Agreement(address) => Some(address),
                RentalUse::Testing(_) | RentalUse::Reservation(_) => None,
            })
    }

    /// True if no part of the node is rented.
    pub(crate) fn is_free(&self, node: NodeUuid) -> bool {
        self.open_ones().all(|rental| rental.node != node)
    }

    pub(crate) fn check_invariants(&self) {
        for (id, rental) in &self.all {
            assert!(
                self.open.contains(id) || rental.escrow == 0,
                "rental {id} has ended, but holds money"
            );
            assert!(
                rental.paid as i64 <= rental.price.earned(rental.held_us).units(),
                "rental {id} has paid too much"
            );
        }
    }
}
