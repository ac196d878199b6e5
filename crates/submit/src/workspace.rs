//! The client side of a job's workspace: the upload policy (`policy.rs`), the scan of local
//! directories (`scan.rs`), the uploads in response to workers' file requests (`agent.rs`), and
//! the file server of a live workspace (`live.rs`).
//! `crate::select` decides which files are stored with the job.
//!
//! See `doc/internals/decisions/0032-workspaces.md`.

pub mod agent;
pub(crate) mod bytecode;
pub(crate) mod git;
pub(crate) mod kinds;
pub mod live;
mod other_host;
mod parallel;
pub(crate) mod parts;
pub(crate) mod places;
pub(crate) mod policy;
pub(crate) mod protected;
pub(crate) mod records;
pub(crate) mod rules;
pub(crate) mod scan;
pub mod sharing;
pub(crate) mod software;
mod upload;

pub use records::{Decisions, Wait, WaitCause, computer_id};
pub use rules::{Rule, UserRules, shipped_rules};
pub use upload::UPLOADED_SIZE_MAX;
