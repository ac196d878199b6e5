//! `zg-loadbalancer`: runs a load balancer until SIGTERM or SIGINT.

use std::process::ExitCode;

fn main() -> ExitCode {
    loadbalancer::main(std::env::args_os().skip(1).collect())
}
