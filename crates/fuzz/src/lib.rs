//! Shared parts of the fuzz targets: valid messages of every kind, ways to damage them, and a limit
//! on allocations.
//!
//! Random bytes do not get past the header of a message. So each target starts with valid messages,
//! and the fuzzer's bytes select a message and the damage to it.

pub mod memory;
#[path = "../../../master/tests/scenario/messages.rs"]
pub mod messages;
pub mod plan;
pub mod sample;

pub use plan::Plan;

/// Maximum length of a fuzzer input in bytes, enough for about fifty steps.
pub const PLAN_SIZE_MAX: usize = 600;
