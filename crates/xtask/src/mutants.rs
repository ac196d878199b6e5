//! Checks that the simulator finds known bugs.
//!
//! A simulator that reports no failure may be unable to detect any. So the bugs of `table.rs` are added to a copy of the
//! source code, and the simulator has to fail there. One build contains all bugs; the environment variable `BUG` activates
//! one of them.

mod table;

use crate::{Result, cargo, execute, read, root, setup, target, tidy};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use table::{MUTANTS, Mutant};

/// A bug counts as missed if this many seeds in a row pass.
const SEEDS_MAX: u64 = 40;

/// Appended to the `lib.rs` of each changed crate. Selects the active bug at run time.
const SWITCH: &str = "
pub fn has_bug(number: usize) -> bool {
    static BUG: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| std::env::var(\"BUG\").unwrap_or_default());
    BUG.parse() == Ok(number)
}
";

/// Fails unless the simulator finds every bug. With a bug's number, prints the trace of the seed that finds it.
pub(crate) fn mutants(arguments: &[&str]) -> Result {
    let numbered: Vec<(usize, &Mutant)> = (1..).zip(MUTANTS).collect();
    let traced = match arguments {
        [] => None,
        [number] => {
            let found = numbered
                .iter()
                .find(|(other, _)| other.to_string() == *number);
            Some(*found.ok_or(format!(
                "no bug {number}: bugs are numbered from 1 to {}",
                MUTANTS.len()
            ))?)
        }
        _ => return Err("mutants takes at most one bug number".to_owned()),
    };
    let simulator = build()?;
    if let Some((number, mutant)) = traced {
        let (seed, _) = find(&simulator, number, mutant)?;
        // The simulator is expected to fail, so its exit status is ignored.
        let status = Command::new(&simulator)
            .args(["--trace", "--seed", &seed.to_string()])
            .env("BUG", number.to_string())
            .status();
        return status
            .map(drop)
            .map_err(|error| format!("cannot start {}: {error}", simulator.display()));
    }
    let (next, missed) = (Mutex::new(numbered.into_iter()), Mutex::new(Vec::new()));
    let work = || {
        while let Some((number, mutant)) = { next.lock().expect("no thread panics").next() } {
            match find(&simulator, number, mutant) {
                Ok((seed, failure)) => println!(
                    "{number:>2}  {}\n    seed {seed} fails at {failure}",
                    mutant.name
                ),
                Err(error) => missed.lock().expect("no thread panics").push(error),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let missed = missed.into_inner().expect("no thread panics");
    if missed.is_empty() {
        Ok(())
    } else {
        Err(missed.join("\n"))
    }
}

/// Returns the first seed that fails, and its failure message. The seed is run twice, to check that the failure is
/// reproducible.
fn find(simulator: &Path, number: usize, mutant: &Mutant) -> Result<(u64, String)> {
    for seed in mutant.first_seed..mutant.first_seed + SEEDS_MAX {
        let simulate = || {
            let mut command = Command::new(simulator);
            command
                .args(["--quick", "--seed", &seed.to_string()])
                .env("BUG", number.to_string());
            let output = command
                .output()
                .map_err(|error| format!("cannot start {}: {error}", simulator.display()))?;
            Ok::<_, String>((
                output.status.success(),
                String::from_utf8_lossy(&output.stdout).into_owned(),
            ))
        };
        let (has_passed, printed) = simulate()?;
        if has_passed {
            continue;
        }
        if simulate()? != (has_passed, printed.clone()) {
            return Err(format!(
                "bug {number} ({}): two runs of seed {seed} differ",
                mutant.name
            ));
        }
        let failure = printed
            .split_once(" failed at ")
            .and_then(|(_, failure)| failure.split("; replay:").next());
        let failure =
            failure.ok_or_else(|| format!("unexpected output of the simulator: `{printed}`"))?;
        return Ok((
            seed,
            failure
                .lines()
                .next()
                .unwrap_or_default()
                .chars()
                .take(150)
                .collect(),
        ));
    }
    let last = mutant.first_seed + SEEDS_MAX - 1;
    Err(format!(
        "bug {number} ({}) is not found by seeds {} to {last}",
        mutant.name, mutant.first_seed
    ))
}

/// Builds the simulator from a copy of the workspace that contains the bugs, and returns its path.
///
/// Only the changed crates are copied, and they get a different version number. Cargo therefore compiles only these,
/// and reuses everything else from the workspace's build.
fn build() -> Result<PathBuf> {
    setup::components()?;
    let changed = apply(MUTANTS, |path| read(path))?;
    let copied: BTreeSet<&str> = changed
        .keys()
        .filter_map(|path| path.split('/').next())
        .collect();
    let (target, copy) = (target()?, target()?.join("mutants"));
    for member in tidy::members()? {
        if copied.contains(&*member) {
            let mut paths = Vec::new();
            tidy::list(&root().join(&member), &format!("{member}/"), &mut paths)?;
            // Golden bytes are not text, and only tests need them.
            for path in paths
                .into_iter()
                .filter(|path| !path.contains("/tests/golden/"))
            {
                let mut text = changed
                    .get(&*path)
                    .map_or_else(|| read(&path), |text| Ok(text.clone()))?;
                if path == format!("{member}/src/lib.rs") {
                    text = without_shell(&text) + SWITCH;
                } else if path == format!("{member}/Cargo.toml") {
                    text = text.replace("\nversion.workspace = true", "\nversion = \"0.0.0\"");
                }
                write_changed(&copy.join(path), &text)?;
            }
        } else if !copy.join(&member).exists() {
            make_folder(&copy)?;
            std::os::unix::fs::symlink(root().join(&member), copy.join(&member))
                .map_err(|error| format!("cannot link {member}: {error}"))?;
        }
    }
    for file in ["Cargo.toml", "Cargo.lock"] {
        write_changed(&copy.join(file), &read(file)?)?;
    }
    // The same packages and kinds of targets as in `cargo xtask test`, so that dependencies have the same features.
    let build = "build --profile test --workspace --bin sim --example wire_doc --manifest-path";
    execute(
        cargo(build)
            .arg(copy.join("Cargo.toml"))
            .arg("--target-dir")
            .arg(&target),
    )?;
    Ok(target.join("debug/sim"))
}

/// Removes `main` and the modules that the simulator does not use from a role's `lib.rs`. This shortens the build.
fn without_shell(library: &str) -> String {
    if !library.contains("pub mod core;") {
        return library.to_owned();
    }
    let is_shell = |line: &str| {
        let module = line.trim_start_matches("pub ").strip_prefix("mod ");
        module.is_some_and(|module| !["config;", "core;"].contains(&module))
    };
    // `main` is the last item, or comes from a module of its own.
    let library = library.split("/// Runs `zg-").next().unwrap_or(library);
    let kept = library
        .lines()
        .filter(|line| !is_shell(line) && !line.ends_with("::main;"));
    ["#![allow(unused)]"]
        .into_iter()
        .chain(kept)
        .collect::<Vec<_>>()
        .join("\n")
}

/// Applies the edits of all mutants in memory. Returns the new text of each changed file, by path.
fn apply(
    mutants: &'static [Mutant],
    read: impl Fn(&str) -> Result<String>,
) -> Result<BTreeMap<&'static str, String>> {
    let mut changed = BTreeMap::new();
    for (number, mutant) in (1..).zip(mutants) {
        for edit in mutant.edits {
            let text = changed
                .remove(edit.file)
                .map_or_else(|| read(edit.file), Ok)?;
            if !text.contains(edit.code) {
                let (name, file, code) = (mutant.name, edit.file, edit.code);
                return Err(format!(
                    "bug {number} ({name}) no longer applies: {file} does not contain `{code}`. \
                     Update the bug in crates/xtask/src/mutants/table.rs"
                ));
            }
            let replacement = edit
                .replacement
                .replace("BUG", &format!("crate::has_bug({number})"));
            changed.insert(edit.file, text.replace(edit.code, &replacement));
        }
    }
    Ok(changed)
}

/// Writes a file only if its content differs, because cargo recompiles every file that has been rewritten.
fn write_changed(path: &Path, text: &str) -> Result {
    if std::fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    make_folder(path.parent().expect("a file has a parent directory"))?;
    std::fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

fn make_folder(path: &Path) -> Result {
    std::fs::create_dir_all(path)
        .map_err(|error| format!("cannot create {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bugs_apply_to_the_source_code() {
        apply(MUTANTS, |path| read(path)).unwrap();
    }

    #[test]
    fn a_bug_that_no_longer_applies_names_its_file_and_code() {
        let error = apply(MUTANTS, |_| Ok(String::new())).unwrap_err();
        assert!(
            error.starts_with("bug 1 (")
                && error.contains("master/src/core/raft.rs does not contain `let "),
            "{error}"
        );
    }
}
