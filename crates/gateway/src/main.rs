//! `zg-gateway`: serves the REST API and the dashboard until SIGTERM or SIGINT.

use std::process::ExitCode;

fn main() -> ExitCode {
    gateway::main(std::env::args_os().skip(1).collect())
}
