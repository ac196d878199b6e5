//! Shared parts of the fuzz targets: valid messages of every kind, ways to damage them, and a limit on allocations.
//!
//! Random bytes do not get past the header of a message. So each target starts with valid messages, and the fuzzer's
//! bytes select a message and the damage to it.

pub mod memory;
#[path = "../../../master/tests/scenario/messages.rs"]
pub mod messages;
pub mod plan;
pub mod sample;

pub use plan::Plan;

/// How long a target runs, unless `BOLERO_RANDOM_TEST_TIME_MS` is set.
pub const TEST_TIME: std::time::Duration = std::time::Duration::from_secs(2);
/// Maximum length of a fuzzer input in bytes, enough for about fifty steps.
pub const PLAN_SIZE_MAX: usize = 600;
