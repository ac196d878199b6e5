//! Checks that type names are unique across all crates.

use super::Violations;
use std::collections::BTreeMap;

/// Every role has its own type with each of these names.
const PER_ROLE: &[&str] = &[
    "Action",
    "Config",
    "CoreConfig",
    "Event",
    "Shell",
    "Timer",
    "Timings",
];
/// Aliases that any crate may define, as is usual in Rust.
const ALIASES: &[&str] = &["Error", "Result"];

/// Maps each type name to the `path:line` of its definition.
#[derive(Default)]
pub(super) struct TypeNames(BTreeMap<String, String>);

impl TypeNames {
    pub(super) fn check_file(&mut self, path: &str, text: &str, violations: &mut Violations) {
        if !path.contains("/src/") || path.contains("tests") {
            return;
        }
        for (number, line) in (1..).zip(text.lines()) {
            let Some(name) = defined_type(line)
                .filter(|name| !PER_ROLE.contains(name) && !ALIASES.contains(name))
            else {
                continue;
            };
            if let Some(other) = self.0.insert(name.to_owned(), format!("{path}:{number}")) {
                violations.push(format!(
                    "{path}:{number}: `{name}` also names the type at {other}: rename one"
                ));
            }
        }
    }
}

/// The name of the type that an unindented line, or a line of the table of messages, defines.
fn defined_type(line: &str) -> Option<&str> {
    if let [number, kind, _, "from", ..] = line.split_whitespace().collect::<Vec<_>>()[..]
        && number.parse::<u8>().is_ok()
    {
        return Some(kind);
    }
    let item = if line.starts_with("pub") {
        line.split_once(' ')?.1
    } else {
        line
    };
    let rest = ["struct ", "enum ", "trait ", "type "]
        .iter()
        .find_map(|keyword| item.strip_prefix(keyword))?;
    rest.split(|letter: char| !letter.is_alphanumeric()).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_names_only_one_type() {
        let (mut names, mut violations) = (TypeNames::default(), Vec::new());
        let mut check = |path, text| names.check_file(path, text, &mut violations);
        check(
            "wire/src/a.rs",
            "pub struct Run<'a>(&'a u8);\npub enum Event {}\n",
        );
        check("crates/sim/tests/b.rs", "struct Run;\n");
        check(
            "worker/src/c.rs",
            "pub enum Event {}\npub(super) enum Run {}\n",
        );
        assert_eq!(
            violations,
            ["worker/src/c.rs:2: `Run` also names the type at wire/src/a.rs:1: rename one"]
        );
        names.check_file(
            "wire/src/message.rs",
            "    9 Run \"run\" from [Worker] min 41 {\n",
            &mut violations,
        );
        assert_eq!(violations.len(), 2, "messages are types too");
    }
}
