//! The types of the JSON that the seeds prescribe, for the OpenAPI document. The engine's own
//! objects derive theirs: see `client::json`.
//!
//! The cluster tests check every response against these types, which keeps the document accurate.

pub mod ledger;
pub mod mesos;
pub mod problem;
pub mod task;
