//! `cargo xtask tidy`: checks what the compiler does not.
//!
//! All violations are reported, as `path:line: message`, before the command fails.

mod cores;
mod crates;
mod documents;
mod imports;
mod links;
mod modules;
mod source;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::{Result, output, read, root};

/// One `path:line: message` for each violation.
type Violations = Vec<String>;

/// The crates that are not part of a release. Their modules may import each other.
const NOT_SHIPPED: [&str; 4] = ["bench", "fuzz", "sim", "xtask"];

/// A crate of the workspace. Its paths are relative to the repository's root.
struct Member {
    name: String,
    directory: String,
    /// The first file of each of its targets.
    roots: Vec<PathBuf>,
}

pub(crate) fn tidy() -> Result {
    let members = members()?;

    let mut violations = Violations::new();
    check_manifests(&members, &mut violations)?;
    check_sources(&members, &mut violations)?;
    check_documents(&members, &mut violations)?;
    check_links(&mut violations)?;

    if violations.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "{} violations\n{}",
            violations.len(),
            violations.join("\n")
        ))
    }
}

fn check_manifests(members: &[Member], violations: &mut Violations) -> Result {
    let names = names(members);
    let homes = crates::homes(&read("Cargo.toml")?, &names);

    for Member {
        name, directory, ..
    } in members
    {
        let path = format!("{directory}/Cargo.toml");
        crates::check_manifest(name, &path, &read(&path)?, &names, &homes, violations);
    }
    Ok(())
}

fn check_sources(members: &[Member], violations: &mut Violations) -> Result {
    let mut paths = Vec::new();
    list(root(), "", &mut paths)?;

    let mut texts = BTreeMap::new();
    for path in paths.iter().filter(|path| path.ends_with(".rs")) {
        let text = read(path)?;
        source::check_file(path, &text, violations);
        cores::check_file(path, &text, violations);
        texts.insert(PathBuf::from(path), text);
    }

    let roots: Vec<_> = members
        .iter()
        .flat_map(|member| member.roots.clone())
        .collect();
    modules::check(&roots, &texts, violations);

    let files: Vec<_> = texts
        .iter()
        .filter_map(|(path, text)| Some((path.to_str()?, text.as_str())))
        .collect();
    for member in members {
        if !NOT_SHIPPED.contains(&member.name.as_str()) {
            imports::check(&member.directory, &files, violations);
        }
    }
    Ok(())
}

fn check_documents(members: &[Member], violations: &mut Violations) -> Result {
    let map = "ARCHITECTURE.md";
    for path in ["README.md", map, "CONTRIBUTING.md"] {
        let text = read(path)?;
        documents::check_paths(path, &text, &|it| root().join(it).exists(), violations);
    }

    let directories: Vec<_> = members
        .iter()
        .map(|member| member.directory.clone())
        .collect();
    documents::check_members(map, &read(map)?, &directories, "`", "`", violations);

    let diagram = "doc/system-diagram.svg";
    let processes = ["zg", "master", "loadbalancer", "worker", "storage"].map(String::from);
    documents::check_members(
        diagram,
        &read(diagram)?,
        &processes,
        "<g id=\"",
        "\"",
        violations,
    );
    Ok(())
}

fn check_links(violations: &mut Violations) -> Result {
    let mut paths = Vec::new();
    list(root(), "", &mut paths)?;

    let mut pages = BTreeMap::new();
    for path in paths.into_iter().filter(|path| path.ends_with(".md")) {
        let text = read(&path)?;
        pages.insert(path, text);
    }

    links::check(&pages, &|it| root().join(it).exists(), violations);
    Ok(())
}

/// The names of the workspace's crates.
pub(crate) fn crate_names() -> Result<Vec<String>> {
    Ok(names(&members()?))
}

fn names(members: &[Member]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}

fn members() -> Result<Vec<Member>> {
    let text = output("cargo", &["metadata", "--no-deps", "--format-version=1"])?;
    let metadata: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;

    let packages = metadata["packages"].as_array();
    let members = packages.and_then(|packages| packages.iter().map(member).collect());
    members.ok_or("`cargo metadata` names a file that is not in the repository".into())
}

/// Parses a package of `cargo metadata`.
fn member(package: &Value) -> Option<Member> {
    let manifest = relative_path(&package["manifest_path"])?;
    let targets = package["targets"].as_array()?.iter();
    let roots = targets.map(|target| relative_path(&target["src_path"]));

    Some(Member {
        name: package["name"].as_str()?.to_owned(),
        directory: manifest.parent()?.to_str()?.to_owned(),
        roots: roots.collect::<Option<_>>()?,
    })
}

fn relative_path(absolute: &Value) -> Option<PathBuf> {
    let path = std::fs::canonicalize(absolute.as_str()?).ok()?;
    let root = root().canonicalize().ok()?;
    Some(path.strip_prefix(root).ok()?.to_owned())
}

/// Lists the files below `directory` in alphabetical order, skipping hidden files and build output.
pub(crate) fn list(directory: &Path, prefix: &str, paths: &mut Vec<String>) -> Result {
    let cannot_list =
        |error: std::io::Error| format!("cannot list {}: {error}", directory.display());
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(cannot_list)? {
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
            list(&directory.join(&name), &format!("{prefix}{name}/"), paths)?;
        } else if is_ours && kind.is_file() {
            paths.push(format!("{prefix}{name}"));
        }
    }
    Ok(())
}
