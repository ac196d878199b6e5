//! Checks that cores are pure: no input or output, clocks, random numbers, threads, or randomly
//! ordered maps.
//!
//! Otherwise the simulator could not replay a cluster from a seed. The code that plans runs and the
//! rules for jobs are held to the same standard, so that their results depend on their arguments
//! only.

use super::Violations;

/// Parts of the paths of all pure files.
const PURE_FILES: [&str; 3] = ["/src/core/", "worker/src/plan", "crates/job/src/"];

/// Plain data types from impure modules. Pure files outside the cores may use them.
const PLAIN_TYPES: [&str; 3] = ["std::net::IpAddr", "std::os::unix::ffi", "std::sync::Arc"];

/// Paths that a core must not use, each with the outside state that it depends on.
const IMPURE_PATHS: &[(&str, &str)] = &[
    ("std::fs", "files"),
    ("std::net", "sockets"),
    ("std::os", "the operating system"),
    ("std::thread", "threads"),
    ("std::process", "processes"),
    ("std::env", "the environment"),
    ("std::sync", "threads"),
    ("std::time::Instant", "a clock (use wire::Instant)"),
];

/// Names that a core must not use, wherever they are defined.
const IMPURE_WORDS: &[(&str, &str)] = &[
    ("HashMap", "random order (use BTreeMap)"),
    ("HashSet", "random order (use BTreeSet)"),
    ("SystemTime", "a clock (wall time is a field of events)"),
    ("zmq", "sockets"),
    ("crossbeam", "threads"),
    ("libc", "system calls"),
    ("nix", "system calls"),
    ("rustix", "system calls"),
    ("rand", "random numbers"),
    ("getrandom", "random numbers"),
    ("new_v4", "random numbers"),
    ("now_v7", "random numbers and a clock"),
    ("tracing", "output (the shell logs decisions)"),
    ("print!", "output"),
    ("println!", "output"),
    ("eprint!", "output"),
    ("eprintln!", "output"),
    ("dbg!", "output"),
];

/// With these lints, the compiler lists each `match` that has to handle a new message.
const MATCH_LINTS: &str =
    "#![warn(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]";

fn without_spaces(text: &str) -> String {
    text.split_whitespace().collect()
}

/// Checks a file if it belongs to a core, except for the tests at its end.
pub(super) fn check_file(path: &str, text: &str, violations: &mut Violations) {
    if !PURE_FILES.iter().any(|part| path.contains(part)) {
        return;
    }
    if path.ends_with("/src/core/mod.rs")
        && !without_spaces(text).contains(&without_spaces(MATCH_LINTS))
    {
        violations.push(format!("{path}:1: a core must start with {MATCH_LINTS}"));
    }

    let is_core = path.contains("/src/core/");
    let code = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    // True inside a `use std::…;` statement, where a group such as `std::{fs, net}` splits up the
    // full paths.
    let mut imports_std = false;
    for (number, line) in (1..)
        .zip(code.lines().map(str::trim))
        .filter(|(_, line)| !line.starts_with("//"))
        .filter(|(_, line)| is_core || !PLAIN_TYPES.iter().any(|name| line.contains(name)))
    {
        imports_std |= line.contains("use std::");
        let words = IMPURE_WORDS.iter().filter(|(word, _)| has_word(line, word));
        let is_used = |path: &str| {
            has_word(line, path)
                || imports_std
                    && path
                        .rsplit("::")
                        .next()
                        .is_some_and(|last| has_word(line, last))
        };
        for (name, dependency) in words.chain(IMPURE_PATHS.iter().filter(|(path, _)| is_used(path)))
        {
            violations.push(format!(
                "{path}:{number}: a core must not use `{name}`: it depends on {dependency}"
            ));
        }
        imports_std &= !line.ends_with(';');
    }
}

/// True if `line` contains `word` with no letter, digit or underscore on either side.
fn has_word(line: &str, word: &str) -> bool {
    let is_name = |character: char| character.is_alphanumeric() || character == '_';
    line.match_indices(word).any(|(start, _)| {
        let continues = word.ends_with(is_name) && line[start + word.len()..].starts_with(is_name);
        !continues && !line[..start].ends_with(is_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str) -> Violations {
        let mut violations = Vec::new();
        check_file(path, text, &mut violations);
        violations
    }

    fn check_core(text: &str) -> Violations {
        check("worker/src/core/slots.rs", text)
    }

    #[test]
    fn a_pure_core_passes() {
        let text = "//! Slots; no std::fs.\nuse std::collections::BTreeMap;\nuse wire::{Instant, NodeId};\nfn f() {}\n";
        assert_eq!(check_core(text), [""; 0]);
    }

    #[test]
    fn impure_paths_are_found_in_import_groups_and_in_code() {
        let path = "worker/src/core/slots.rs";
        let text = "use std::{\n    collections::BTreeMap,\n    time::{Duration, Instant},\n};\nfn f() { std::fs::read(x) }\n";
        let clock = "`std::time::Instant`: it depends on a clock (use wire::Instant)";
        let expected = [(3, clock), (5, "`std::fs`: it depends on files")];
        assert_eq!(
            check_core(text),
            expected.map(|(line, why)| format!("{path}:{line}: a core must not use {why}"))
        );
    }

    #[test]
    fn an_impure_name_is_reported_once() {
        let found = check_core("use std::collections::HashMap;\nfn f() { println!(\"x\") }\n");
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains(":1: ") && found[0].contains("`HashMap`"));
        assert!(found[1].contains(":2: ") && found[1].contains("`println!`"));
    }

    #[test]
    fn a_word_is_not_part_of_a_longer_name() {
        assert!(has_word("use zmq::Socket", "zmq") && has_word("zmq", "zmq"));
        assert!(!has_word("use zmq_sys::x", "zmq") && !has_word("operand", "rand"));
    }

    #[test]
    fn shells_and_unit_tests_are_not_checked() {
        assert_eq!(check("worker/src/shell.rs", "use std::fs;\n"), [""; 0]);
        assert_eq!(
            check_core("fn f() {}\n\n#[cfg(test)]\nmod tests {\n    use std::fs;\n}\n"),
            [""; 0]
        );
    }

    #[test]
    fn a_core_needs_the_match_lints() {
        let found = check("worker/src/core/mod.rs", "//! The core.\n");
        assert_eq!(
            found,
            [format!(
                "worker/src/core/mod.rs:1: a core must start with {MATCH_LINTS}"
            )]
        );
        assert_eq!(
            check(
                "worker/src/core/mod.rs",
                &format!("//! The core.\n{MATCH_LINTS}\n")
            ),
            [""; 0]
        );
    }
}
