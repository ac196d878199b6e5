//! `zg-storage`: runs a storage node until SIGTERM or SIGINT.

use std::process::ExitCode;

fn main() -> ExitCode {
    storage::main(std::env::args_os().skip(1).collect())
}
