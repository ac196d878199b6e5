//! The tables of the ledger, one file per contract: plain data with its invariants, no permissions,
//! no events.
//!
//! Everything here is stored with borsh in snapshots and in the journal, so the order of fields and
//! variants must not change.

pub(crate) mod accounts;
pub(crate) mod agreement;
pub(crate) mod earnings;
pub(crate) mod id;
pub(crate) mod jobs;
pub(crate) mod market;
pub(crate) mod registry;
pub(crate) mod rental;
pub(crate) mod reservation_data;
pub(crate) mod reservations;
pub(crate) mod shards;
pub mod tasks;
pub(crate) mod tokens;
pub(crate) mod workload;
