//! The client side of a job's workspace: the files that are stored with the job (`plan.rs`), the
//! upload policy (`judge.rs`), and the uploads in response to workers' file requests (`agent.rs`).
//!
//! See `doc/decisions/0032-views.md`.

pub mod agent;
mod answer;
mod bytecode;
pub(crate) mod git;
pub(crate) mod judge;
mod parts;
pub(crate) mod places;
pub(crate) mod plan;
mod records;
mod rules;
pub(crate) mod scan;
mod software;
mod wanted;
pub mod watch;

pub use answer::ANSWERED_SIZE_MAX;
pub use records::{Decisions, Wait, WaitCause, computer_id};
pub use rules::{Rule, UserRules, shipped_rules};
