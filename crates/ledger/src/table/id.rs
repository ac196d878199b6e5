//! The ids by which tables refer to one another.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};

/// The id of an agreement.
pub type Address = [u8; 20];

/// The uuid of a node, in text order.
pub type NodeUuid = [u8; 16];

/// Rentals are numbered from 0, in the order in which they begin.
pub(crate) type RentalId = usize;

/// A workload of a reservation. It is written as `7-3`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct WorkloadId {
    pub reservation: u32,
    /// The workload's number within the reservation.
    pub number: u32,
}

impl WorkloadId {
    pub fn new(reservation: u32, number: u32) -> Self {
        Self {
            reservation,
            number,
        }
    }
}

impl fmt::Display for WorkloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.reservation, self.number)
    }
}
