//! The types of responses, for the OpenAPI document.
//!
//! The cluster tests check every response against these types, which keeps the document accurate.

pub mod engine;
pub mod ledger;
pub mod mesos;
pub mod task;
