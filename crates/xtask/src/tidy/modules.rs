//! Finds Rust files that are never compiled.
//!
//! The compiler reads only the files that a chain of `mod` lines leads to. An edit of any other
//! file has no effect, and its tests never run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::Violations;

/// Reports the files that cannot be reached from `roots`, the first files of cargo's targets.
pub(super) fn check(
    roots: &[PathBuf],
    texts: &BTreeMap<PathBuf, String>,
    violations: &mut Violations,
) {
    let mut reached = BTreeSet::new();
    let mut pending = roots.to_vec();
    while let Some(path) = pending.pop() {
        let Some(text) = texts.get(&path) else {
            continue;
        };

        let directory = directory_of_children(&path, roots);
        for module in text.lines().filter_map(declared_module) {
            pending.push(directory.join(format!("{module}.rs")));
            pending.push(directory.join(module).join("mod.rs"));
        }
        reached.insert(path);
    }

    for path in texts.keys().filter(|path| !reached.contains(*path)) {
        violations.push(format!(
            "{}:1: this file is never compiled: declare it with `mod`, or delete it",
            path.display()
        ));
    }
}

fn directory_of_children(path: &Path, roots: &[PathBuf]) -> PathBuf {
    if path.ends_with("mod.rs") || roots.iter().any(|root| root == path) {
        path.with_file_name("")
    } else {
        path.with_extension("")
    }
}

/// The name in a line such as `pub mod name;`.
fn declared_module(line: &str) -> Option<&str> {
    let (visibility, rest) = line.split_once("mod ")?;
    let name = rest.strip_suffix(';')?.trim_start_matches("r#");
    (visibility.is_empty() || visibility.starts_with("pub")).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_no_target_leads_to_are_reported() {
        let files = [
            ("a/lib.rs", "mod one;\npub(crate) mod two;\n// mod old;\n"),
            ("a/one.rs", "mod part;\n"),
            ("a/one/part.rs", ""),
            ("a/two/mod.rs", "pub mod r#use;\n"),
            ("a/two/use.rs", ""),
            ("a/old.rs", "mod child;\n"),
            ("a/old/child.rs", ""),
            ("a/part.rs", ""),
        ];
        let texts = files.map(|(path, text)| (path.into(), text.into())).into();

        let mut violations = Vec::new();
        check(&["a/lib.rs".into()], &texts, &mut violations);

        let paths: Vec<_> = violations
            .iter()
            .flat_map(|line| line.split(':').next())
            .collect();
        assert_eq!(paths, ["a/old/child.rs", "a/old.rs", "a/part.rs"]);
    }
}
