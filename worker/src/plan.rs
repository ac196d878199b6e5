//! Decides how a chunk runs, without any input or output.
//!
//! ```text
//! Host + job                            -> JobPlan    once for each job; staging reads it too
//! Host + Chunk + StagedInputs + Slot    -> RunPlan    once for each run; `run/` executes it
//! ```
//!
//! Everything that has to be looked up arrives as plain data, so a combination of options can be
//! tested without starting a program. See `tests.rs` and its snapshots.

pub(crate) mod chunk;
pub(crate) mod command;
pub(crate) mod container;
pub(crate) mod copy_paths;
mod environment;
pub(crate) mod error;
mod files;
pub(crate) mod host;
pub(crate) mod job;
pub(crate) mod live;
pub(crate) mod machine;
pub(crate) mod places;
pub(crate) mod planner;
pub(crate) mod run;
pub(crate) mod slot;
pub(crate) mod staged;
mod streams;
#[cfg(test)]
mod tests;
pub(crate) mod workspace;
