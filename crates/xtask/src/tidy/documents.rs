//! Checks that paths in documents exist, and that documents about the layout name all crates.

use super::Violations;

/// Reports paths in backticks that do not exist.
///
/// `exists` takes a path relative to the repository's root. Text in backticks counts as a path if
/// it contains a slash or ends in `.md`, `.toml` or `.svg`. Paths of build output are not checked,
/// because they exist only in some checkouts.
pub(super) fn check_paths(
    path: &str,
    text: &str,
    exists: &dyn Fn(&str) -> bool,
    violations: &mut Violations,
) {
    let mut in_fence = false;
    for (index, line) in text.lines().enumerate() {
        in_fence ^= line.starts_with("```");
        if in_fence {
            continue;
        }
        let quoted = line
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|quoted| is_path(quoted) && !quoted.starts_with("target/"));
        for named in quoted.filter(|named| !exists(named)) {
            violations.push(format!("{path}:{}: `{named}` does not exist", index + 1));
        }
    }
}

fn is_path(quoted: &str) -> bool {
    let is_plain = quoted
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character));
    let ends_like_file = [".md", ".toml", ".svg"]
        .iter()
        .any(|ending| quoted.ends_with(ending));
    is_plain && !quoted.starts_with(['/', '.', '-']) && (quoted.contains('/') || ends_like_file)
}

/// Reports crates that a document does not name. A crate counts as named if it appears between
/// `open` and `close`, with or without a trailing slash.
pub(super) fn check_members(
    path: &str,
    text: &str,
    members: &[String],
    open: &str,
    close: &str,
    violations: &mut Violations,
) {
    for member in members {
        let is_named = ["", "/"]
            .iter()
            .any(|slash| text.contains(&format!("{open}{member}{slash}{close}")));
        if !is_named {
            violations.push(format!(
                "{path}:1: the crate {open}{member}{close} is missing"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_does_not_exist_is_reported() {
        let text = "`wire/` and `gateway`, `crates/ledger/src/lib.rs`\n\
            ```\n`gone/`\n```\n`cargo xtask test` `1/2 x`\n";
        let mut violations = Vec::new();
        check_paths("README.md", text, &|path| path == "wire/", &mut violations);
        let expected = ["README.md:1: `crates/ledger/src/lib.rs` does not exist"];
        assert_eq!(violations, expected);
    }

    #[test]
    fn build_output_need_not_exist() {
        let mut violations = Vec::new();
        check_paths("README.md", "`target/release`", &|_| false, &mut violations);
        assert_eq!(violations, Violations::new());
    }

    #[test]
    fn a_missing_crate_is_reported() {
        let members = ["wire", "node", "sim"].map(str::to_owned);
        let mut violations = Vec::new();
        check_members(
            "A.md",
            "`wire/` holds `node`, nothing is like sim",
            &members,
            "`",
            "`",
            &mut violations,
        );
        assert_eq!(violations, ["A.md:1: the crate `sim` is missing"]);
    }
}
