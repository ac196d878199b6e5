//! Explains the state of a job, for `zg job explain`, the REST API and the dashboard.

pub mod failures;
pub mod waiting;
