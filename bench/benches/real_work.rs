//! How fast is real work, beside `xargs -P` and HyperQueue, also across a network?
//!
//! It needs machines, users and slow links, which the lab of the Python tests has. So the benchmark
//! itself is in `bench/real_work/`, and this program starts it with the binaries of this build.

use std::path::Path;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let programs = bench::binaries();
    let python = programs.with_file_name("pytest").join("bin/python");
    assert!(
        python.exists(),
        "{} is missing; run: cargo xtask setup",
        python.display()
    );

    let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
    let arguments = std::env::args().skip(1).filter(|word| word != "--bench");
    let status = Command::new(python)
        .arg(bench.join("real_work"))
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
