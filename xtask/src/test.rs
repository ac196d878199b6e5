//! `cargo xtask test`: the tests, quick checks first. `cargo xtask tools`, `cargo xtask wire-doc`.

use crate::{Result, is_root, mutants, nemesis, output, root, run, setup, target, tidy, write};

pub(crate) fn test() -> Result {
    setup::setup()?;
    tidy::tidy()?;
    // One profile for all, so that nothing is built twice. Tests of clusters start the programs that are built here.
    let clippy = ["clippy", "--locked", "--workspace", "--all-targets", "--profile", "test", "--", "-D", "warnings"];
    run("cargo", &clippy)?;
    build()?;
    mutants::mutants(&[])?;
    if is_root()? {
        let programs = target()?.join("debug");
        nemesis::nemesis(&["--seconds", "60", "--programs", &programs.to_string_lossy()])?;
    } else {
        eprintln!("skipping nemesis: only root can create its networks and disks");
    }
    run("cargo", &["nextest", "run", "--locked", "--workspace"])
}

/// Builds the programs that the tests start. The same options each time, or cargo would build the dependencies again.
fn build() -> Result {
    run("cargo", &["build", "--locked", "--workspace", "--bins", "--examples", "--profile", "test"])
}

/// Pins the tools that drive Slurm, scikit-learn, the generators of API clients, and all their dependencies.
const TOOLS: &str = "client/tests/tools/requirements.txt";

/// Runs tools for Slurm, Snakemake and generated API clients against a cluster. They come unmodified from PyPI.
pub(crate) fn tools() -> Result {
    if !is_root()? {
        return Err("only root can run them as an ordinary user".into());
    }
    // Snakemake needs git, and openapi-generator needs Java.
    setup::install(&["git"])?;
    if output("java", &["-version"]).is_err() {
        setup::install(&["default-jre-headless"])?;
    }
    let python = setup::python_packages("tools", TOOLS)?;
    build()?;
    run(&python, &["client/tests/tools/run.py", &target()?.join("debug").to_string_lossy()])
}

/// Writes doc/wire.md. A test of the wire crate checks that it is current.
pub(crate) fn wire_doc() -> Result {
    let document = output("cargo", &["run", "--quiet", "--package", "wire", "--example", "wire_doc"])?;
    write(root().join("doc/wire.md"), document)
}
