//! Explains the state of a job, for `zg job explain`, the REST API and the dashboard.

pub mod difference;
pub mod failures;
pub mod redundancy;
pub mod reuse;
pub mod waiting;
