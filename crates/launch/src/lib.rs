//! Creates clusters, and keeps their processes running.
//!
//! Every cluster is written to disk by `layout`, and its processes are run by `supervisor`. `dev`
//! and `server` combine the two, and `up` starts servers and workers over ssh. This crate parses no
//! command line; `zg` does that, and prints the final reports.

pub mod allocator;
pub mod backup;
pub mod dev;
pub mod doctor;
pub mod layout;
pub mod newcomer;
mod parallel;
pub mod ready;
pub mod restore;
pub mod server;
pub mod supervisor;
pub mod unit;
pub mod up;
pub mod upgrade;
