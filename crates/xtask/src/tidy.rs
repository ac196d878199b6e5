//! `cargo xtask tidy`: checks what the compiler does not.
//!
//! All violations are reported, as `path:line: message`, before the command fails.

mod cores;
mod crates;
mod documents;
mod names;
mod source;

use crate::{Result, read, root, run};
use std::path::Path;

/// One `path:line: message` for each violation.
type Violations = Vec<String>;

pub(crate) fn tidy() -> Result {
    let mut violations = Violations::new();
    let workspace = read("Cargo.toml")?;
    let folders = members()?;
    let members: Vec<String> = folders
        .iter()
        .map(|folder| folder.replace("crates/", ""))
        .collect();
    let homes = crates::homes(&workspace, &members);
    for (member, folder) in members.iter().zip(&folders) {
        let path = format!("{folder}/Cargo.toml");
        crates::check_manifest(
            member,
            &path,
            &read(&path)?,
            &members,
            &homes,
            &mut violations,
        );
    }
    let mut paths = Vec::new();
    list(root(), "", &mut paths)?;
    let mut type_names = names::TypeNames::default();
    for path in paths.iter().filter(|path| path.ends_with(".rs")) {
        let text = read(path)?;
        source::check_file(path, &text, &mut violations);
        cores::check_file(path, &text, &mut violations);
        type_names.check_file(path, &text, &mut violations);
        if path.ends_with("/tests/main.rs") {
            source::check_test_files(path, &text, &paths, &mut violations);
        }
    }
    for path in ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"] {
        documents::check_paths(
            path,
            &read(path)?,
            &|named| root().join(named).exists(),
            &mut violations,
        );
    }
    documents::check_members(
        "ARCHITECTURE.md",
        &read("ARCHITECTURE.md")?,
        &folders,
        "`",
        "`",
        &mut violations,
    );
    let diagram = "doc/system-diagram.svg";
    documents::check_members(
        diagram,
        &read(diagram)?,
        &members,
        "<g id=\"",
        "\"",
        &mut violations,
    );
    if !violations.is_empty() {
        return Err(format!(
            "{} violations\n{}",
            violations.len(),
            violations.join("\n")
        ));
    }
    run("cargo", &["fmt", "--check"])
}

/// The folders of the crates of the workspace.
pub(crate) fn members() -> Result<Vec<String>> {
    let mut paths = Vec::new();
    list(root(), "", &mut paths)?;
    Ok(paths
        .iter()
        .filter_map(|path| path.strip_suffix("/Cargo.toml"))
        .map(str::to_owned)
        .collect())
}

/// Lists the files below `folder` in alphabetical order, skipping hidden files and build output.
pub(crate) fn list(folder: &Path, prefix: &str, paths: &mut Vec<String>) -> Result {
    let cannot_list = |error: std::io::Error| format!("cannot list {}: {error}", folder.display());
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(cannot_list)? {
        let entry = entry.map_err(cannot_list)?;
        entries.push((
            entry.file_name().to_string_lossy().into_owned(),
            entry.file_type().map_err(cannot_list)?,
        ));
    }
    entries.sort_by(|(one, _), (other, _)| one.cmp(other));
    for (name, kind) in entries {
        let is_ours =
            !name.starts_with('.') && name != "target" && !(prefix.is_empty() && name == "shared");
        if is_ours && kind.is_dir() {
            list(&folder.join(&name), &format!("{prefix}{name}/"), paths)?;
        } else if is_ours && kind.is_file() {
            paths.push(format!("{prefix}{name}"));
        }
    }
    Ok(())
}
