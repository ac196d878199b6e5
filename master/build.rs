//! Computes the name of this build: the version, and a hash of all code that determines the effect
//! of a log entry.
//!
//! Two masters with the same build name must apply the log identically. So the build fails if the
//! sources of a dependency cannot be found; a dependency is never left out of the hash.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use sha2::{Digest, Sha256};
use toml::{Table, Value};

fn main() {
    std::env::set_current_dir("..").expect("this crate is in the workspace");
    println!("cargo::rerun-if-changed=../Cargo.toml");
    let workspace = read_manifest("Cargo.toml");

    let mut sources = BTreeSet::from(["Cargo.lock".to_owned()]);
    add_crate(
        "master",
        &workspace["workspace"]["dependencies"],
        &mut sources,
    );

    let mut hasher = Sha256::new();
    for source in sources {
        println!("cargo::rerun-if-changed=../{source}");
        add_files(Path::new(&source), &mut hasher);
    }

    let hash: String = hasher.finalize()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    println!(
        "cargo::rustc-env=BUILD_NAME={}+{hash}",
        env!("CARGO_PKG_VERSION")
    );
}

fn read_manifest(path: &str) -> Table {
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"));
    text.parse()
        .unwrap_or_else(|error| panic!("cannot parse {path}: {error}"))
}

/// Lists the sources of the crate in `directory`, and of the workspace's crates that it depends on.
/// `declared` is the table `workspace.dependencies`.
fn add_crate(directory: &str, declared: &Value, sources: &mut BTreeSet<String>) {
    let path = format!("{directory}/Cargo.toml");
    let manifest = read_manifest(&path);
    assert!(
        !manifest.contains_key("target"),
        "{path}: the build's hash would omit [target]; use [dependencies]"
    );
    sources.insert(path.clone());
    sources.insert(format!("{directory}/src"));

    let dependencies = manifest.get("dependencies").and_then(Value::as_table);
    for (name, dependency) in dependencies.into_iter().flatten() {
        assert!(
            dependency.get("workspace").is_some(),
            "{path}: the build's hash would omit `{name}`; declare it in [workspace.dependencies]"
        );

        // Packages without a path come from a registry, and Cargo.lock has their checksums.
        if let Some(directory) = declared[name].get("path").and_then(Value::as_str) {
            add_crate(directory, declared, sources);
        }
    }
}

fn add_files(path: &Path, hasher: &mut Sha256) {
    if !path.is_dir() {
        let bytes = fs::read(path)
            .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
        hasher.update(format!("{} {}\n", path.display(), bytes.len()));
        hasher.update(bytes);
        return;
    }

    let entries = fs::read_dir(path).expect("it is readable");
    let children: BTreeSet<_> = entries
        .map(|entry| entry.expect("it is readable").path())
        .collect();
    for child in children {
        // Editors leave other files here.
        if child.is_dir() || child.extension().is_some_and(|extension| extension == "rs") {
            add_files(&child, hasher);
        }
    }
}
