//! Finds import cycles inside a crate.
//!
//! The modules of one parent must not import each other in a circle. An import counts for all
//! folders around both of its ends, and an import of a re-exported name counts for the module that
//! defines it. A module may use what its own ancestors define, and tests may use anything.

use std::collections::{BTreeMap, BTreeSet};

use super::Violations;

/// The names that lead from the root of a crate to a module or an item.
type Names<'a> = Vec<&'a str>;

/// For each module, the paths that it imports, spells out or defines.
type Imports<'a> = BTreeMap<Names<'a>, Vec<Names<'a>>>;

/// For each module, the siblings that it depends on.
type Dependencies<'a> = BTreeMap<Names<'a>, BTreeSet<Names<'a>>>;

/// Checks the crate in `directory`. `texts` has the Rust files of all crates, by path.
pub(super) fn check(directory: &str, texts: &[(&str, &str)], violations: &mut Violations) {
    let source = format!("{directory}/src/");
    let mut imports = Imports::new();
    for (path, text) in texts {
        if let Some(module) = path.strip_prefix(&source).and_then(module_of) {
            let paths = paths_in(text, &module);
            imports.entry(module).or_default().extend(paths);
        }
    }

    let dependencies = dependencies(&imports);
    let mut reported = BTreeSet::new();
    for module in dependencies.keys() {
        let mut cycle = reachable(module, &dependencies);
        cycle.retain(|other| reachable(other, &dependencies).contains(module));

        let names: Vec<_> = cycle.iter().map(|module| module.join("::")).collect();
        if !names.is_empty() && reported.insert(cycle) {
            violations.push(format!(
                "{directory}/Cargo.toml:1: these modules import each other: {}",
                names.join(", ")
            ));
        }
    }
}

/// The module of a file below `src/`, unless it holds tests.
fn module_of(path: &str) -> Option<Names<'_>> {
    let path = path.strip_suffix(".rs")?;
    let mut names: Names = path.split('/').collect();
    if matches!(path, "lib" | "main") || path.ends_with("/mod") {
        names.pop();
    }
    (!names.iter().any(|name| name.ends_with("tests"))).then_some(names)
}

/// The paths in the file of `module` that may lead into its own crate.
fn paths_in<'a>(text: &'a str, module: &[&'a str]) -> Vec<Names<'a>> {
    let code = text.split("#[cfg(test)]\nmod tests {").next();
    let lines = code.unwrap_or_default().lines();
    let tokens: Names = lines.flat_map(tokens_of).collect();

    let mut paths = Vec::new();
    for (index, token) in tokens.iter().enumerate().skip(1) {
        let previous = tokens[index - 1];
        if previous == "use" || previous != ":" && matches!(*token, "crate" | "super") {
            read_tree(&mut &tokens[index..], module.to_vec(), &mut paths);
        } else if ["const", "enum", "fn", "struct", "trait", "type"].contains(&previous) {
            paths.push([module, &[*token]].concat());
        }
    }
    paths
}

/// Splits a line into words and single other characters, without spaces and comments.
fn tokens_of(line: &str) -> Names<'_> {
    let is_mark = |character: char| !character.is_alphanumeric() && character != '_';
    let mut rest = line.split("//").next().unwrap_or_default().trim();

    let mut tokens = Vec::new();
    while let Some(first) = rest.chars().next() {
        let word_length = rest.find(is_mark).unwrap_or(rest.len());
        let (token, after) = rest.split_at(word_length.max(first.len_utf8()));
        tokens.push(token);
        rest = after.trim_start();
    }
    tokens
}

/// Reads a path such as `super::a::{b, c::D}` that continues `path`, and adds each of its ends.
fn read_tree<'a>(tokens: &mut &[&'a str], mut path: Names<'a>, paths: &mut Vec<Names<'a>>) {
    while let Some(token) = tokens.split_off_first() {
        match *token {
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            "{" => return read_group(tokens, &path, paths),
            name => path.push(name),
        }
        match tokens.strip_prefix(&[":", ":"]) {
            Some(rest) => *tokens = rest,
            None => break,
        }
    }
    paths.push(path);
}

/// Reads the paths in braces, from the first one to the closing brace.
fn read_group<'a>(tokens: &mut &[&'a str], prefix: &[&'a str], paths: &mut Vec<Names<'a>>) {
    loop {
        *tokens = match *tokens {
            [] => return,
            ["}", rest @ ..] => {
                *tokens = rest;
                return;
            }
            [",", rest @ ..] | ["as", _, rest @ ..] => rest,
            mut rest => {
                read_tree(&mut rest, prefix.to_vec(), paths);
                rest
            }
        };
    }
}

/// The module that defines the item at `path`.
fn home_of<'a>(path: &[&'a str], imports: &Imports<'a>) -> Names<'a> {
    let mut lengths = (0..=path.len()).rev();
    let length = lengths.find(|length| imports.contains_key(&path[..*length]));
    let (module, item) = path.split_at(length.unwrap_or_default());

    let Some(&name) = item.first() else {
        return module.to_vec();
    };

    // Only a re-export from a child is followed, so that the search ends.
    for import in imports.get(module).into_iter().flatten() {
        let Some((&last, source)) = import.split_last() else {
            continue;
        };
        let original = [source, &[name]].concat();
        let is_of_child = source.len() > module.len() && source.starts_with(module);
        let is_exported = imports
            .get(source)
            .is_some_and(|known| last == name || last == "*" && known.contains(&original));
        if is_of_child && is_exported {
            return home_of(&original, imports);
        }
    }
    module.to_vec()
}

fn dependencies<'a>(imports: &Imports<'a>) -> Dependencies<'a> {
    let mut dependencies = Dependencies::new();
    for (module, paths) in imports {
        for path in paths {
            let home = home_of(path, imports);
            let mut pairs = module.iter().zip(&home);
            if let Some(depth) = pairs.position(|(own, other)| own != other) {
                let siblings = dependencies.entry(module[..=depth].to_vec()).or_default();
                siblings.insert(home[..=depth].to_vec());
            }
        }
    }
    dependencies
}

/// The modules that `start` depends on, directly or through others.
fn reachable<'a, 'b>(
    start: &Names<'a>,
    dependencies: &'b Dependencies<'a>,
) -> BTreeSet<&'b Names<'a>> {
    let mut reached = BTreeSet::new();
    let mut pending: Vec<_> = dependencies.get(start).into_iter().flatten().collect();
    while let Some(module) = pending.pop() {
        if reached.insert(module) {
            pending.extend(dependencies.get(module).into_iter().flatten());
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The modules of each cycle in the crate `x`.
    fn cycles(files: &[(&str, &str)]) -> Vec<String> {
        let mut violations = Vec::new();
        check("x", files, &mut violations);

        let lists = violations.iter().flat_map(|line| line.rsplit(": ").next());
        lists.map(String::from).collect()
    }

    #[test]
    fn a_cycle_is_reported_once_with_all_of_its_modules() {
        let files = [
            ("x/src/a.rs", "use crate::{b::{self, B as Other}, d::D};"),
            ("x/src/b.rs", "fn f() { super::c::g() }"),
            ("x/src/c.rs", "use crate::a::A;"),
            ("x/src/d.rs", "use std::{a, b};"),
        ];
        assert_eq!(cycles(&files), ["a, b, c"]);
    }

    #[test]
    fn folders_must_not_import_each_other() {
        let files = [
            ("x/src/a/one.rs", "use crate::b::two::T;"),
            ("x/src/a/two.rs", ""),
            ("x/src/b/one.rs", "use crate::a::two::T;"),
            ("x/src/b/two.rs", ""),
        ];
        assert_eq!(cycles(&files), ["a, b"]);
    }

    #[test]
    fn a_re_export_hides_no_cycle() {
        let files = [
            ("x/src/lib.rs", "pub use a::A;\npub use b::*;"),
            ("x/src/a.rs", "use crate::B;"),
            ("x/src/b.rs", "pub struct B(super::A);"),
        ];
        assert_eq!(cycles(&files), ["a, b"]);
    }

    #[test]
    fn ancestors_comments_and_tests_do_not_count() {
        let with_tests = "// use crate::a::A;\n#[cfg(test)]\nmod tests {\nuse crate::a::A;\n}";
        let files = [
            ("x/src/a/mod.rs", "use part::P;\nuse crate::b::B;"),
            ("x/src/a/part.rs", "use super::A;"),
            ("x/src/b.rs", with_tests),
            ("x/src/b/tests.rs", "use crate::a::A;"),
        ];
        assert_eq!(cycles(&files), [""; 0]);
    }
}
