//! `cargo xtask release`: records the current commit as a release, in `tests/releases/VERSION`.

use crate::test::Runner;
use crate::{Result, cluster, execute, output, output_of, read, root, setup, target, test, write};
use serde_json::json;
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The tests that record their part of a release, and then check all releases.
const TESTS: &str = "test(/^releases::/) or test(/^records::/)";
/// The test that records a used cluster, and restores it.
const RECORDS: &str = "tests/upgrade/test_records.py::test_a_fresh_record_is_restored";

pub(crate) fn release() -> Result {
    if VERSION.ends_with("-dev") {
        return Err(format!(
            "{VERSION} is not a release: set the version in Cargo.toml"
        ));
    }
    let directory = root().join("tests/releases").join(VERSION);
    if directory.exists() {
        return Err(format!(
            "{VERSION} is released already: raise the version in Cargo.toml"
        ));
    }
    if !read("CHANGELOG.md")?.contains(&format!("\n## [{VERSION}] - ")) {
        return Err(format!(
            "CHANGELOG.md has no heading `## [{VERSION}] - DATE`"
        ));
    }
    if !output("git", &["status", "--porcelain"])?.is_empty() {
        return Err("a release is a commit: commit your changes first".into());
    }
    std::fs::create_dir(&directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let record = || {
        setup::for_ci()?;
        test::build()?;
        let mut records = Runner::Pytest(&setup::PYTEST_FOR_CI).command()?;
        records.args(["-m", "ci", RECORDS]);
        execute(records.env("RECORD_RELEASE", &directory))?;

        let mut tests = Runner::nextest(TESTS)?;
        execute(tests.env("RECORD_RELEASE", &directory))?;
        let build =
            output_of(Command::new(target()?.join("debug/zg")).args(["master", "--build"]))?;
        let commit = output("git", &["rev-parse", "HEAD"])?;
        let release = json!({ "version": VERSION, "commit": commit.trim(), "build": build.trim() });
        write(directory.join("release.json"), format!("{release:#}\n"))
    };
    record().inspect_err(|_| drop(std::fs::remove_dir_all(&directory)))?;
    println!(
        "Recorded {VERSION}. Commit tests/releases/{VERSION}, and build the packages with: cargo xtask dist"
    );
    Ok(())
}

/// The commit of each release.
pub(crate) fn commits() -> Result<Vec<String>> {
    let entries = std::fs::read_dir(root().join("tests/releases"))
        .map_err(|error| format!("cannot list releases: {error}"))?;
    let mut directories = Vec::from_iter(entries.flatten().map(|it| it.path()));
    directories.retain(|it| it.is_dir());
    directories.sort();

    let mut commits = Vec::new();
    for directory in directories {
        let release = cluster::parse(&read(directory.join("release.json"))?)?;
        let commit = release["commit"].as_str();
        let commit = commit.ok_or(format!("{} names no commit", directory.display()))?;
        commits.push(commit.to_owned());
    }
    Ok(commits)
}
