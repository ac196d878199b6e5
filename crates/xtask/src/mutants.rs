//! Checks that the simulator's scenarios find known bugs.
//!
//! A test that never fails may be incapable of failing. The bugs of `table.rs` are therefore added
//! to a copy of the sources, and each must make its scenario fail with the expected message. One
//! build contains all bugs; the environment variable `BUG` activates one of them.

mod patch;
mod table;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::sources::{read_sources, write_sources};
use crate::{Result, command, output_of, target};
use table::{MUTANTS, Mutant};

/// Checks all bugs. With a bug's number, checks only that one, and prints the trace of its failure.
pub(crate) fn mutants(arguments: &[&str]) -> Result {
    let mut selected: Vec<(usize, &Mutant)> = (1..).zip(MUTANTS).collect();
    let is_traced = !arguments.is_empty();
    if is_traced {
        selected.retain(|(number, _)| arguments == [number.to_string()]);
    }
    if selected.is_empty() {
        return Err(format!(
            "mutants takes at most one bug number, from 1 to {}",
            MUTANTS.len()
        ));
    }

    let tests = build()?;

    let mut errors = Vec::new();
    for (number, mutant) in selected {
        println!("{number:>2}  {}\n    {}", mutant.bug, mutant.scenario);
        if let Err(error) = check(&tests, number, mutant, is_traced) {
            errors.push(format!("bug {number}: {}: {error}", mutant.scenario));
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors.join("\n"))
    }
}

/// Checks that a scenario passes without its bug, and shows the symptom with it.
fn check(tests: &Path, number: usize, mutant: &Mutant, is_traced: bool) -> Result {
    let mut scenario = Command::new(tests);
    scenario
        .args(["--include-ignored", "--exact", mutant.scenario])
        .env_remove("RUST_TEST_NOCAPTURE")
        .env_remove("BUG");
    match run_scenario(&mut scenario)? {
        Verdict::Passed => {}
        Verdict::Failed { output } => return Err(format!("fails without the bug:\n{output}")),
    }

    scenario.env("BUG", number.to_string());
    if is_traced {
        scenario.env("SIM_TRACE", "1");
    }
    let Verdict::Failed { output } = run_scenario(&mut scenario)? else {
        return Err("passes with the bug".to_owned());
    };

    if !output.contains(mutant.symptom) {
        return Err(format!(
            "fails, but not with `{}`:\n{output}",
            mutant.symptom
        ));
    }
    if is_traced {
        print!("{output}");
    }
    Ok(())
}

enum Verdict {
    Passed,
    Failed { output: String },
}

fn run_scenario(scenario: &mut Command) -> Result<Verdict> {
    let ended = scenario
        .output()
        .map_err(|error| format!("cannot start the tests: {error}"))?;
    let output = String::from_utf8_lossy(&ended.stdout).into_owned();

    if !ended.status.success() {
        Ok(Verdict::Failed { output })
    } else if output.contains(" 1 passed;") {
        Ok(Verdict::Passed)
    } else {
        Err("no such test".to_owned())
    }
}

/// Builds the simulator's tests with all bugs, and returns the path of their program.
fn build() -> Result<PathBuf> {
    let directory = target()?.join("mutants");
    let copy = directory.join("source");
    let mut sources = read_sources()?;
    patch::add_bugs(&mut sources)?;
    write_sources(&sources, &copy)?;

    // A target directory of its own keeps the bugs out of all other programs. Scenarios are short,
    // so nothing is optimized; the release profile has no exceptions for single packages.
    let mut cargo = command("cargo", &["build", "--locked", "--release"]);
    cargo
        .args(["--package", "sim", "--test", "main"])
        .arg("--message-format=json-render-diagnostics")
        .arg("--manifest-path")
        .arg(copy.join("Cargo.toml"))
        .arg("--target-dir")
        .arg(directory.join("target"))
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
        .stderr(Stdio::inherit());

    for line in output_of(&mut cargo)?.lines() {
        let message: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
        if message["target"]["name"] == "main"
            && let Some(program) = message["executable"].as_str()
        {
            return Ok(program.into());
        }
    }
    Err("cargo did not build the simulator's tests".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bugs_apply_to_the_source_code() {
        patch::add_bugs(&mut read_sources().unwrap()).unwrap();
    }

    #[test]
    fn all_scenarios_exist() {
        for mutant in MUTANTS {
            let (module, name) = mutant.scenario.split_once("::").unwrap();
            let text = crate::read(format!("crates/sim/tests/{module}.rs")).unwrap();
            assert!(
                text.contains(&format!("]\nfn {name}()")),
                "there is no test {}",
                mutant.scenario
            );
        }
    }
}
