//! Tests that the commands which messages suggest are accepted by the command-line parser.
//!
//! A suggestion follows a colon, as in "See: zg job info {number}", and ends with its clause.
//! Values are not checked, because most are placeholders.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Arg, Command};

/// The directories with shipped code, from the root of the repository.
const SHIPPED: [&str; 7] = [
    "crates",
    "loadbalancer",
    "master",
    "python/src",
    "storage",
    "wire",
    "worker",
];
const NOT_SHIPPED: [&str; 4] = ["hints.rs", "tests", "tests.rs", "xtask"];
const CLAUSE_ENDS: [&str; 9] = [". ", ", ", "; ", " < ", "\"", "`", ")", "\\n", "\n"];

fn add_sources(path: &Path, sources: &mut Vec<PathBuf>) {
    if NOT_SHIPPED.iter().any(|name| path.ends_with(name)) {
        return;
    }

    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            add_sources(&entry.unwrap().path(), sources);
        }
    } else if path
        .extension()
        .is_some_and(|it| it == "rs" || it == "py" || it == "js")
    {
        sources.push(path.to_owned());
    }
}

/// Removes the comments and unit tests of a source file, and joins continued string literals.
fn code_of(source: &str) -> String {
    let mut code = String::new();
    for line in source.lines().map(str::trim) {
        if line == "mod tests {" {
            break;
        }
        if line.starts_with("//") || line.starts_with("# ") {
            continue;
        }
        match line.strip_suffix('\\') {
            Some(start) => code += start,
            None => code += &format!("{line}\n"),
        }
    }
    code
}

/// Returns the suggested commands, without the leading `zg`.
fn suggestions(code: &str) -> impl Iterator<Item = &str> {
    code.match_indices(": zg ").map(|(start, colon)| {
        let rest = &code[start + colon.len()..];
        let end = CLAUSE_ENDS.iter().filter_map(|end| rest.find(end)).min();
        &rest[..end.unwrap_or(rest.len())]
    })
}

/// Splits a command line at the spaces outside of single quotes.
fn words_of(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (position, part) in line.split('\'').enumerate() {
        if position % 2 == 0 {
            words.extend(part.split_whitespace().filter(|word| *word != "[OPTIONS]"));
        } else {
            words.push(part);
        }
    }
    words
}

fn with_any_values(command: Command) -> Command {
    let with_any_value = |argument: Arg| {
        if argument.get_action().takes_values() {
            argument.value_parser(clap::value_parser!(String))
        } else {
            argument
        }
    };
    command
        .mut_args(with_any_value)
        .mut_subcommands(with_any_values)
}

/// Returns the kind of error with which the parser rejects a command line, or `None` if it is
/// accepted.
fn objection(zg: &mut Command, line: &str) -> Option<ErrorKind> {
    let words = words_of(line);
    let error = zg
        .try_get_matches_from_mut(["zg"].iter().chain(&words))
        .err()?;

    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => None,
        // The name of the command is only known at run time.
        ErrorKind::InvalidSubcommand if words.iter().take(2).any(|it| it.starts_with('{')) => None,
        // A prefix for other commands.
        ErrorKind::MissingSubcommand if line.starts_with("--cluster") => None,
        kind => Some(kind),
    }
}

#[test]
fn every_suggested_command_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut sources = Vec::new();
    for directory in SHIPPED {
        add_sources(&root.join(directory), &mut sources);
    }

    let mut zg = with_any_values(crate::command_tree());
    let mut count = 0;
    let mut wrong = Vec::new();
    for path in sources {
        let code = code_of(&fs::read_to_string(&path).unwrap());
        for line in suggestions(&code) {
            count += 1;
            if let Some(kind) = objection(&mut zg, line) {
                let path = path.strip_prefix(&root).unwrap().display();
                wrong.push(format!("{path}: zg {line}: {kind:?}"));
            }
        }
    }

    assert!(count > 200, "only {count} suggestions were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
