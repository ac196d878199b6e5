//! The load balancer: decides which worker runs which chunk.
//!
//! It reads jobs and results from the masters' log, and gets inventories and free capacity from the
//! workers. While the log names it as primary, it assigns ranges of chunks to workers. It keeps no
//! state that cannot be requested again, never handles the bytes of users' files, and counts a
//! chunk as ended only when the log records its end.

#![forbid(unsafe_code)]

pub mod config;
pub mod core;
pub mod shell;

/// Runs `zg-loadbalancer` or `zg loadbalancer` with the arguments that follow the name.
pub fn main(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    node::program::main(wire::Role::LoadBalancer, arguments, |path| {
        shell::run(&config::Config::load(path)?)
    })
}
