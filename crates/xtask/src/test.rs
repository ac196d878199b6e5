//! `cargo xtask check` and `cargo xtask test`.
//!
//! One commit has one verdict. So all seeds are fixed here, and steps run one after the other: a
//! compiler beside a real cluster would make its timeouts expire. The rest belongs in `soak`.

use std::path::PathBuf;
use std::process::Command;

use crate::steps::Steps;
use crate::{Result, cargo, command, execute, is_root, run, setup, target, tidy};

/// The filterset of the tests that only `cargo xtask soak` runs. Our own `soak.rs` has none.
pub(crate) const SOAK: &str = "(test(/(^|::)soak::/) - package(xtask))";
/// The filterset of the tests that start a cluster.
const CLUSTERS: &str = "binary_id(zg::cluster)";

/// Runs the lints, and the tests that start no cluster.
pub(crate) fn check() -> Result {
    let mut steps = Steps::default();
    check_steps(&mut steps);
    steps.finish()
}

/// Runs everything that CI runs.
pub(crate) fn test() -> Result {
    let mut steps = Steps::default();
    if check_steps(&mut steps) && steps.run("setup for clusters", setup::for_clusters) {
        steps.run("tests of clusters", cluster_tests);
        steps.run("pytest", || python_tests(&[]));
    }
    steps.finish()
}

/// Returns true if the programs were built. A failed lint or test does not stop the later steps.
fn check_steps(steps: &mut Steps) -> bool {
    if !steps.run("setup", setup::for_check) {
        return false;
    }

    steps.run("format", || run("cargo", &["fmt", "--all", "--check"]));
    steps.run("tidy", tidy::tidy);
    steps.run("ruff", ruff);
    steps.run("licences", licences);
    steps.run("clippy", clippy);
    steps.run("rustdoc", rustdoc);

    if !steps.run("build", build) {
        return false;
    }
    steps.run("tests without a cluster", || {
        execute(&mut nextest(&format!("all() - {CLUSTERS} - {SOAK}"))?)
    });
    steps.run("examples in rustdoc", || {
        execute(&mut cargo("test --locked --workspace --doc --quiet"))
    });
    true
}

/// These tests wait for much of their time, so one more runs than there are CPUs.
fn cluster_tests() -> Result {
    let mut tests = nextest(&format!("{CLUSTERS} - {SOAK}"))?;
    execute(tests.arg(format!("--test-threads={}", cpu_count() + 1)))
}

/// Each CPU runs one file at a time, because the tests of a file share a cluster.
pub(crate) fn python_tests(arguments: &[&str]) -> Result {
    let mut tests = pytest(&setup::pytest()?)?;
    tests.arg("--dist=loadfile").args(arguments);
    execute(tests.arg(format!("--numprocesses={}", cpu_count())))
}

fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn ruff() -> Result {
    let python = setup::pytest()?;
    run(&python, &["-m", "ruff", "check"])?;
    run(&python, &["-m", "ruff", "format", "--check"])
}

/// Advisories are not checked, because they change without a commit.
fn licences() -> Result {
    run(
        &setup::cargo_deny()?,
        &["--locked", "check", "licenses", "bans", "sources"],
    )
}

fn clippy() -> Result {
    let line = "clippy --locked --workspace --all-targets --keep-going -- --deny warnings";
    execute(&mut cargo(line))
}

fn rustdoc() -> Result {
    let mut rustdoc = cargo("doc --locked --workspace --no-deps --keep-going");
    execute(rustdoc.env("RUSTDOCFLAGS", "--deny warnings"))
}

/// Builds the tests, and the programs that they start.
pub(crate) fn build() -> Result {
    let line = "build --locked --workspace --bins --examples --tests";
    execute(&mut cargo(line))
}

/// The directory of the programs that `build` makes.
pub(crate) fn programs() -> Result<PathBuf> {
    Ok(target()?.join("debug"))
}

/// A command that runs the Rust tests of a filterset. For an ordinary user, it skips those that
/// need root.
pub(crate) fn nextest(filterset: &str) -> Result<Command> {
    let mut nextest = cargo("nextest run --locked --workspace --filterset");
    nextest.arg(filterset);

    if is_root()? {
        nextest.arg("--run-ignored=all");
    } else if std::env::var_os("CI").is_some() {
        return Err("tests that need root must not be skipped in CI: run this as root".into());
    } else {
        eprintln!("note: the tests that need root are skipped");
    }
    Ok(nextest)
}

/// A command that runs the suite in `tests/` with this interpreter.
pub(crate) fn pytest(python: &str) -> Result<Command> {
    let mut pytest = command(python, &["-m", "pytest"]);
    pytest.arg(format!("--programs={}", programs()?.display()));
    Ok(pytest)
}
