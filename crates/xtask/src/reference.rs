//! `cargo xtask reference`: writes doc/reference and doc/internals/wire.md. Tests check that they
//! are current.

use std::process::Command;

use crate::test::Runner;
use crate::{Result, execute, output_of, programs, root, setup, test, write};

pub(crate) fn reference() -> Result {
    test::build()?;

    let mut tests = Runner::nextest("package(zg) and test(/^reference::/)")?;
    execute(tests.env("WRITE_REFERENCE", "1"))?;

    let mut python = Runner::Pytest(&setup::PYTEST).command()?;
    python.arg("tests/manual/test_python_reference.py");
    execute(python.env("WRITE_REFERENCE", "1"))?;

    let generator = programs()?.join("examples/wire_doc");
    write(
        root().join("doc/internals/wire.md"),
        output_of(&mut Command::new(generator))?,
    )
}
