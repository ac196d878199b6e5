//! The master role: keeps the replicated log of jobs, results, files and nodes.
//!
//! Masters store everything that must survive: jobs, the accepted result of each chunk, file
//! records, nodes, and which load balancer is primary. They receive requests from all other roles,
//! and send events to watchers. They never store users' files and never choose a worker.

#![forbid(unsafe_code)]

pub mod config;
pub mod core;
pub mod shell;

pub use config::{Config, CoreConfig, Limits, Retention, Timings};

/// Runs `zg-master` or `zg master` with the arguments that follow the name.
pub fn main(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    use shell::programs::{CHECK_SNAPSHOT, PRINT_BUILD, own_build};
    use std::process::ExitCode;

    match &arguments[..] {
        [word] if word == PRINT_BUILD => println!("{}", own_build()),
        [word] if word == CHECK_SNAPSHOT => {
            if let Err(why) = check_snapshot_on_stdin() {
                eprintln!("{why}");
                return ExitCode::FAILURE;
            }
        }
        _ => return node::program::main(wire::Role::Master, arguments, shell::run),
    }
    ExitCode::SUCCESS
}

fn check_snapshot_on_stdin() -> Result<(), Box<dyn std::error::Error>> {
    use std::io::Read;

    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes)?;
    Ok(core::check_snapshot(&bytes, shell::programs::own_build())?)
}
