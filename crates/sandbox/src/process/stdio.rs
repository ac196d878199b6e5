//! The standard streams of a program. Each is connected to the worker, redirected to a file of the
//! machine, or copied to a spool file.

pub(super) mod connected;
pub(super) mod redirect;
pub(super) mod spool;
