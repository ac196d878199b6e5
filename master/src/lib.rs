//! The master role: keeps the replicated log of jobs, results, files and nodes.
//!
//! Masters store everything that must survive: jobs, the accepted result of each chunk, file records, nodes, and which
//! load balancer is primary. They receive requests from all other roles, and send events to watchers. They never store
//! users' files and never choose a worker.

#![forbid(unsafe_code)]

pub mod config;
pub mod core;
pub mod shell;

pub use config::{Config, CoreConfig, Limits, Retention, Timings};

/// Runs `zg-master` or `zg master` with the arguments that follow the name.
pub fn main(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    node::program::main(wire::Role::Master, arguments, |path| shell::run(&Config::load(path)?))
}
