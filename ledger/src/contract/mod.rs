//! The contracts: every action, with its permissions, preconditions and effects.
//!
//! An action unpacks its arguments, checks the preconditions in the order of contracts.md, and only then changes the tables and
//! emits events. So it never has to undo anything.

mod accounts;
mod agreement;
pub(crate) mod containers;
mod jobs;
mod logins;
mod market;
mod metering;
mod registry;
mod reservations;
mod shards;
mod tasks;
mod tokens;
