//! Builds the `zg` of other versions, for the tests of upgrades.

use std::path::{Path, PathBuf};

use crate::sources::{self, Sources};
use crate::{Result, cargo, execute, output, shell, target};

/// The edits that imitate a later release: directory, code, replacement. An option and a message
/// get numbers that no other version knows, as if they were new.
const FUTURE_EDITS: [(&str, &str, &str); 2] = [
    (
        "wire/src/job/",
        "#[bilrost(18)] pub tags:",
        "#[bilrost(200)] pub tags:",
    ),
    ("wire/src/", "47 ForgetJob", "200 ForgetJob"),
];

/// Returns a directory with the `zg` of a commit.
pub(crate) fn of_commit(commit: &str) -> Result<PathBuf> {
    let commit = output(
        "git",
        &["rev-parse", "--verify", &format!("{commit}^{{commit}}")],
    )?;
    let directory = parent()?.join(commit.trim());

    let extract = r#"mkdir -p "$1"; cd "$1"
        [ ! -d source ] || exit 0
        mkdir -p partial; git -C "$OLDPWD" archive "$2" | tar -x -C partial; mv partial source"#;
    shell(extract, &[&directory.to_string_lossy(), commit.trim()])?;
    build(&directory)
}

/// Returns a directory with a `zg` for which this source and all releases are too old: they know
/// neither its `--tag` nor its `zg job remove`.
pub(crate) fn of_future() -> Result<PathBuf> {
    let directory = parent()?.join("future");
    sources::write_sources(&future_sources()?, &directory.join("source"))?;
    build(&directory)
}

fn future_sources() -> Result<Sources> {
    let mut sources = sources::read_sources()?;
    for (directory, code, replacement) in FUTURE_EDITS {
        sources::replace(&mut sources, directory, code, replacement)?;
    }
    Ok(sources)
}

pub(crate) fn parent() -> Result<PathBuf> {
    Ok(target()?.join("earlier"))
}

/// Builds the `source` of this directory, and returns the directory of the program.
fn build(directory: &Path) -> Result<PathBuf> {
    let mut build = cargo("build --locked --package zg --target-dir ../target");
    execute(build.current_dir(directory.join("source")))?;
    Ok(directory.join("target/debug"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_edits_of_the_future_release_apply_to_the_source_code() {
        super::future_sources().unwrap();
    }
}
