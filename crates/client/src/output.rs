//! The standard output and error of chunks, and the streams to chunks that are running.

pub(crate) mod cursor;
pub(crate) mod follow;
mod last_line;
pub(crate) mod streams;
