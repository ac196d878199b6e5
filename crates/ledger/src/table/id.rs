//! The ids by which tables refer to one another.

/// The id of an agreement.
pub type Address = [u8; 20];

/// The uuid of a node, in text order.
pub type NodeUuid = [u8; 16];

/// Leases are numbered from 0, in the order of their beginnings.
pub(crate) type LeaseId = usize;
