//! The contracts: every action, with its permissions, preconditions and effects.
//!
//! An action unpacks its arguments, checks the preconditions in the order of ledger-rules.md, and
//! only then changes the tables and emits events. So it never has to undo anything.

mod accounts;
mod admission;
mod agreement;
mod checks;
pub(crate) mod containers;
mod jobs;
mod logins;
pub(crate) mod market;
mod metering;
mod offers;
mod registry;
pub(crate) mod rentals;
mod reputation;
mod reservations;
mod retention;
mod shards;
pub(crate) mod tasks;
mod tokens;
mod workloads;
