//! Checks every Rust file: it must begin with a description, have a meaningful name, and ignore
//! only tests that another command runs.

use super::Violations;

/// `.ci/run` runs the first kind, and `cargo xtask soak` the second.
const IGNORED: [&str; 2] = [r#"#[ignore = "ci"]"#, r#"#[ignore = "soak"]"#];

/// Names that are too vague for a module.
const EMPTY_NAMES: &[&str] = &[
    "util", "utils", "helper", "helpers", "manager", "handler", "common", "base",
];

pub(super) fn check_file(path: &str, text: &str, violations: &mut Violations) {
    if !text.starts_with("//!") {
        violations.push(format!(
            "{path}:1: a file must begin with a `//!` comment that describes it"
        ));
    }

    for part in path
        .trim_end_matches(".rs")
        .split('/')
        .filter(|part| EMPTY_NAMES.contains(part))
    {
        violations.push(format!(
            "{path}:1: the name `{part}` does not describe the module's subject"
        ));
    }

    let mut is_in_soak = path.contains("/soak/");
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        if line.starts_with("#[ignore") && !IGNORED.contains(&line) {
            violations.push(format!(
                "{path}:{number}: a test is ignored only as `ci` or `soak`"
            ));
        }

        // `cargo xtask soak` selects tests by the name of their module, which ends its file.
        is_in_soak |= line == "mod soak {";
        if IGNORED.contains(&line) && line.contains("soak") != is_in_soak {
            violations.push(format!("{path}:{number}: a module `soak` holds exactly the tests that are ignored as `soak`"));
        }

        let declared = line
            .split_once("mod ")
            .filter(|(before, _)| before.is_empty() || before.starts_with("pub"));
        let module = declared.and_then(|(_, rest)| rest.split([' ', ';', '{']).next());
        if let Some(module) = module.filter(|module| EMPTY_NAMES.contains(module)) {
            violations.push(format!(
                "{path}:{number}: the name `{module}` does not describe the module's subject"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str) -> Violations {
        let mut violations = Vec::new();
        check_file(path, text, &mut violations);
        violations
    }

    #[test]
    fn a_file_needs_a_description() {
        let expected =
            ["wire/src/x.rs:1: a file must begin with a `//!` comment that describes it"];
        assert_eq!(check("wire/src/x.rs", "use std::fs;\n"), expected);
    }

    #[test]
    fn a_name_must_be_meaningful() {
        let message = "does not describe the module's subject";
        assert_eq!(
            check("wire/src/util.rs", "//! X.\n"),
            [format!("wire/src/util.rs:1: the name `util` {message}")]
        );
        let text = "//! X.\npub mod common {\n}\n";
        assert_eq!(
            check("wire/src/x.rs", text),
            [format!("wire/src/x.rs:2: the name `common` {message}")]
        );
    }

    #[test]
    fn a_test_is_ignored_only_for_a_known_reason() {
        let soak = "//! X.\n#[ignore = \"soak\"]\n";
        assert_eq!(check("tests/soak/x.rs", soak), [""; 0]);
        assert_eq!(check("x.rs", soak).len(), 1);
        assert_eq!(
            check("x.rs", "//! X.\n    #[ignore]\n"),
            ["x.rs:2: a test is ignored only as `ci` or `soak`"]
        );
    }
}
