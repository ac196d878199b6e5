//! `zg-master`: runs a master until SIGTERM or SIGINT.

use std::process::ExitCode;

fn main() -> ExitCode {
    master::main(std::env::args_os().skip(1).collect())
}
