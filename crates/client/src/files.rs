//! Stored files and directories: uploading, reading and keeping them.

pub(crate) mod batch;
pub(crate) mod hash_index;
mod query;
pub(crate) mod read;
pub(crate) mod retention;
pub(crate) mod tree;
pub(crate) mod upload;
