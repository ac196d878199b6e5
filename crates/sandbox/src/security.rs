//! Limits the privileges of programs, and of the processes that open their files.

pub(crate) mod capabilities;
pub(crate) mod child;
pub(crate) mod seccomp_landlock;
pub(crate) mod user;
