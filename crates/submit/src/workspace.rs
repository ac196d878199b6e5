//! The client side of a job's workspace: the upload policy (`policy.rs`), the scan of local
//! directories (`scan.rs`), the uploads in response to workers' file requests (`agent.rs`), and
//! the file server of a live workspace (`live.rs`).
//! `crate::select` decides which files are stored with the job.
//!
//! See `doc/internals/decisions/0032-workspaces.md`.

pub mod agent;
pub mod background;
mod bytecode;
pub(crate) mod environment_layer;
pub(crate) mod git;
pub(crate) mod index;
pub(crate) mod kinds;
mod listing;
pub mod live;
mod other_host;
mod parallel;
pub(crate) mod parts;
pub(crate) mod places;
pub(crate) mod policy;
pub(crate) mod protected;
mod read_ahead;
pub(crate) mod records;
mod resubmit;
pub(crate) mod rules;
pub(crate) mod scan;
mod served_job;
pub mod sharing;
pub(crate) mod software;
mod upload;

pub use records::{Decisions, Wait, WaitCause, computer_id};
pub use resubmit::complete_environments;
pub use rules::{Rule, UserRules, shipped_rules};
pub use upload::UPLOADED_SIZE_MAX;
