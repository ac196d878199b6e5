//! How a process joins a cluster, and the directory that records its identity.

pub mod directory;
pub mod identity;
pub mod invitation;
pub mod join;
pub(crate) mod join_error;
