//! The interfaces of the kernel that several parts of this crate use. They know nothing about runs.

pub(crate) mod clock;
pub mod descriptors;
pub mod directory_state;
pub mod namespace;
pub(crate) mod path;
pub(crate) mod pid_order;
pub(crate) mod process_tree;
pub(crate) mod syscall;
