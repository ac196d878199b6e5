//! Starts a benchmark in the lab of the Python tests, which provides machines, users and slow
//! network links.

use std::path::Path;
use std::process::{Command, ExitCode};

/// Runs the Python program in this directory of `bench/`, with the binaries of this build and the
/// arguments of this process.
pub fn run_in_lab(directory: &str) -> ExitCode {
    let programs = crate::binaries();
    let python = programs.with_file_name("pytest").join("bin/python");
    assert!(
        python.exists(),
        "{} is missing; run: cargo xtask setup",
        python.display()
    );

    let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
    let arguments = std::env::args().skip(1).filter(|word| word != "--bench");
    let status = Command::new(python)
        .arg(bench.join(directory))
        .arg("--programs")
        .arg(programs)
        .args(arguments)
        .env("PYTHONPATH", bench.join("../tests"))
        .status();

    if status.expect("Python starts").success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
