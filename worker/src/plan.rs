//! Decides how a chunk runs: its mounts, command, environment, user, limits and outputs.

pub(crate) mod chunk_run;
pub(crate) mod environment;
pub(crate) mod error;
pub(crate) mod isolation;
pub(crate) mod places;
pub(crate) mod program;
pub(crate) mod user;
