//! The bodies of clients' requests to the masters.

pub mod change;
pub mod graph;
pub mod query;
