//! The services of the operating system: clocks, threads, signals, processes, disks and users.

pub mod bell;
pub mod channel;
pub mod child;
pub mod clock;
pub mod disk;
pub mod exhaustion;
pub(crate) mod interfaces;
pub mod memory;
pub mod remove;
pub mod signal;
pub mod tcp_table;
pub mod trial;
pub mod users;
