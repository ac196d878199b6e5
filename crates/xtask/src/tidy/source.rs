//! Checks every Rust file: it must begin with a description, have a meaningful name, and ignore no test.

use super::Violations;
use std::collections::BTreeSet;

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
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        if line.starts_with("#[ignore") {
            violations.push(format!("{path}:{number}: a test must not be ignored"));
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

/// Checks that `main`, the text of `CRATE/tests/main.rs`, declares each module beside it. Otherwise its tests never run.
pub(super) fn check_test_files(
    main_path: &str,
    main: &str,
    paths: &[String],
    violations: &mut Violations,
) {
    let folder = main_path.trim_end_matches("main.rs");
    let modules = paths
        .iter()
        .filter_map(|path| path.strip_prefix(folder)?.strip_suffix(".rs"));
    let modules: BTreeSet<&str> = modules.filter_map(|path| path.split('/').next()).collect();
    for module in modules.into_iter().filter(|module| *module != "main") {
        if !main.lines().any(|line| line == format!("mod {module};")) {
            violations.push(format!(
                "{main_path}:1: add `mod {module};`, or its tests do not run"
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
    fn a_test_file_must_be_declared() {
        let paths = [
            "a/tests/main.rs",
            "a/tests/one.rs",
            "a/tests/one/part.rs",
            "a/tests/two.rs",
            "a/tests/x/main.rs",
            "b/tests/y.rs",
        ];
        let mut violations = Vec::new();
        check_test_files(
            paths[0],
            "mod one;\n// mod two;\n",
            &paths.map(String::from),
            &mut violations,
        );
        let missing =
            |module| format!("a/tests/main.rs:1: add `mod {module};`, or its tests do not run");
        assert_eq!(violations, [missing("two"), missing("x")]);
    }

    #[test]
    fn a_test_must_not_be_ignored() {
        assert_eq!(
            check("x.rs", "//! X.\n    #[ignore]\n"),
            ["x.rs:2: a test must not be ignored"]
        );
    }
}
