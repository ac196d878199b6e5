//! The storage node: stores files, serves them to authorized peers, and issues receipts for files
//! that are durable.
//!
//! It knows nothing of jobs, and it deletes a file only when the masters agree.

#![forbid(unsafe_code)]

pub mod config;
pub mod core;
pub mod shell;

pub use config::Config;
pub use core::{
    Action, CoreConfig, DiskError, DiskOrder, DiskOutput, DiskResult, DiskTicket, Event, Sealed,
    Storage, StorageLimits,
};

/// Runs `zg-storage` or `zg storage` with the arguments that follow the name.
pub fn main(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    node::program::main(wire::Role::Storage, arguments, |path| {
        shell::run(&Config::load(path)?)
    })
}
