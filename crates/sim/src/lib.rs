//! The simulator: runs the cores of all roles in one thread, with simulated networks, disks,
//! programs and faults.
//!
//! Nothing here reads a clock or opens a socket, and all randomness comes from one seed, so every
//! run can be repeated exactly. `checker` checks the guarantees after every event.

#![forbid(unsafe_code)]

pub mod checker;
pub mod client;
pub mod context;
pub mod disk;
pub mod faults;
pub mod hardware;
pub mod machine;
pub mod many;
pub mod network;
pub mod process;
pub mod random;
pub mod role;
pub mod scenario;
pub mod schedule;
pub mod seed;
pub mod shell;
pub mod trace;
pub mod transfer;
pub mod world;
