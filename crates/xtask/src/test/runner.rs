//! Starts nextest and pytest, and returns the cases that they have run.

use std::path::PathBuf;
use std::process::Command;

use super::junit::{self, Case, END_TO_END_BINARY, Outcome};
use crate::setup::{self, Venv};
use crate::{Result, command, line_of, programs, read, root, target};

const NEXTEST_TESTS_FAILED: i32 = 100;
const PYTEST_TESTS_FAILED: i32 = 1;
const PYTEST_NO_TESTS: i32 = 5;

pub(crate) enum Runner {
    Nextest,
    Pytest(&'static Venv),
}

impl Runner {
    /// The command that runs the first tier. Further arguments select other tests.
    pub(crate) fn command(&self) -> Result<Command> {
        match self {
            Self::Nextest => {
                // With `--package`, Cargo would select other features, and compile again.
                let arguments = ["nextest", "run", "--locked", "--workspace"];
                Ok(command(&setup::NEXTEST.program()?, &arguments))
            }
            Self::Pytest(venv) => {
                let mut pytest = command(&venv.python()?, &["-m", "pytest"]);
                pytest.arg(format!("--programs={}", programs()?.display()));
                pytest.arg(format!("--junitxml={}", self.junit_file()?.display()));
                // Our summary groups the skips by reason, so pytest lists only failures and errors.
                pytest.arg("-rfE");
                Ok(pytest)
            }
        }
    }

    /// The command that runs the Rust tests of a filterset, whatever their tier.
    pub(crate) fn nextest(filterset: &str) -> Result<Command> {
        let mut nextest = Self::Nextest.command()?;
        nextest.args(["--run-ignored=all", "--filterset", filterset]);
        Ok(nextest)
    }

    /// Runs a command of this runner. Failed cases are a result; any other failure is an error.
    pub(super) fn run(&self, tests: &mut Command) -> Result<Vec<Case>> {
        let file = self.junit_file()?;
        if file.exists() {
            std::fs::remove_file(&file)
                .map_err(|error| format!("cannot remove {}: {error}", file.display()))?;
        }

        let line = line_of(tests);
        eprintln!("+ {line}");
        let status = tests
            .status()
            .map_err(|error| format!("cannot start `{line}`: {error}"))?;
        let failure = format!("`{line}` failed ({status})");

        match (self, status.code()) {
            (_, Some(0)) | (Self::Pytest(_), Some(PYTEST_NO_TESTS)) => self.read_cases(),
            (Self::Nextest, Some(NEXTEST_TESTS_FAILED))
            | (Self::Pytest(_), Some(PYTEST_TESTS_FAILED)) => {
                let cases = self.read_cases()?;
                let is_explained = cases.iter().any(Case::has_failed);
                if is_explained {
                    Ok(cases)
                } else {
                    Err(failure)
                }
            }
            _ => Err(failure),
        }
    }

    /// Runs one end-to-end case alone, and returns true if it passes.
    pub(super) fn retry(&self, name: &str) -> Result<bool> {
        let mut test = match self {
            Self::Nextest => {
                Self::nextest(&format!("binary_id({END_TO_END_BINARY}) & test(={name})"))?
            }
            Self::Pytest(_) => {
                let mut pytest = self.command()?;
                pytest.args(["-m", "", name]);
                pytest
            }
        };

        let cases = self.run(&mut test)?;
        Ok(matches!(&cases[..], [case] if case.outcome == Outcome::Passed))
    }

    fn read_cases(&self) -> Result<Vec<Case>> {
        let xml = read(self.junit_file()?)?;
        match self {
            Self::Nextest => junit::parse(&xml, junit::nextest_case),
            Self::Pytest(_) => junit::parse(&xml, junit::pytest_case),
        }
    }

    fn junit_file(&self) -> Result<PathBuf> {
        Ok(match self {
            // nextest ignores CARGO_TARGET_DIR for this file.
            Self::Nextest => root().join("target/nextest/default/junit.xml"),
            Self::Pytest(_) => target()?.join("pytest-junit.xml"),
        })
    }
}
