//! Network addresses, and the ways to reach them: directly, by name, or through ssh.

pub(crate) mod address;
pub(crate) mod announce;
pub mod reachability;
pub(crate) mod resolver;
pub mod ssh;
pub(crate) mod tunnel;
