//! The two ways of showing inputs to programs: mounted, or written to the worker's disk.

pub(crate) mod copy_size;
pub(crate) mod fetch_ahead;
pub(crate) mod written;
