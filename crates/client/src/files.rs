//! Stored files and directories: uploading, reading and keeping them.

pub(crate) mod batch;
mod query;
pub(crate) mod read;
pub(crate) mod retention;
pub(crate) mod upload;
