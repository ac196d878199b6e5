//! The client side of a job's workspace: the files that are stored with the job (`plan.rs`), the
//! upload policy (`policy.rs`), and the uploads in response to workers' file requests (`agent.rs`).
//!
//! See `doc/decisions/0032-workspaces.md`.

pub mod agent;
mod bytecode;
pub(crate) mod git;
pub(crate) mod kinds;
mod other_host;
mod parts;
pub(crate) mod places;
pub(crate) mod plan;
pub(crate) mod policy;
mod records;
mod rules;
pub(crate) mod scan;
pub mod sharing;
mod software;
mod upload;
mod wanted;
pub mod watch;

pub use records::{Decisions, Wait, WaitCause, computer_id};
pub use rules::{Rule, UserRules, shipped_rules};
pub use upload::UPLOADED_SIZE_MAX;
