//! `cargo xtask lint`: the checks that run none of our code. A failed one does not stop the others.

mod new_files;

use crate::steps::Steps;
use crate::{Result, cargo, execute, output, run, setup, tidy};

pub(crate) fn lint() -> Result {
    let mut steps = Steps::default();
    if steps.run("setup", install) {
        steps.run("format", || execute(&mut cargo("fmt --all --check")));
        steps.run("tidy", tidy::tidy);
        steps.run("ruff", ruff);
        steps.run("mypy", new_files::mypy);
        steps.run("eslint", new_files::eslint);
        steps.run("tsc", new_files::tsc);
        steps.run("licences", licences);
        steps.run("clippy", clippy);
        steps.run("rustdoc", rustdoc);
    }
    steps.finish()
}

fn install() -> Result {
    setup::require(setup::FOR_BUILD)?;
    for (command, component) in [("clippy", "clippy"), ("fmt", "rustfmt")] {
        if output("cargo", &[command, "--version"]).is_err() {
            run("rustup", &["component", "add", component])?;
        }
    }
    setup::PYTEST_FOR_CI.python()?;
    setup::CARGO_DENY.program().map(drop)
}

fn ruff() -> Result {
    let python = setup::PYTEST_FOR_CI.python()?;
    run(&python, &["-m", "ruff", "check"])?;
    run(&python, &["-m", "ruff", "format", "--check"])
}

/// Advisories are not checked, because they change without a commit.
fn licences() -> Result {
    run(
        &setup::CARGO_DENY.program()?,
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
