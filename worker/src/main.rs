//! `zg-worker`: runs a worker until SIGTERM or SIGINT.

use std::process::ExitCode;

fn main() -> ExitCode {
    worker::main(std::env::args_os().skip(1).collect())
}
