//! The types of responses, for the OpenAPI document.
//!
//! The tests of clusters check every response that they receive against these types, so that both stay equal.

pub mod engine;
pub mod ledger;
pub mod mesos;
pub mod task;
