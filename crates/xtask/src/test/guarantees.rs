//! Checks that the test of each stated guarantee has passed in CI.
//!
//! In `guarantees.md`, a paragraph that begins in bold states a guarantee, and its last line is a
//! comment with the names of its tests. `SECURITY.md` has them in the last column of a table.

use crate::{Result, read};

const GUARANTEES: &str = "doc/concepts/guarantees.md";

/// Fails unless `has_passed` is true for the function name of each test.
pub(super) fn check(has_passed: impl Fn(&str) -> bool) -> Result {
    let guarantees = read(GUARANTEES)?;
    let security = read("SECURITY.md")?;

    let mut tests = tests_in_comments(&guarantees)?;
    tests.extend(tests_in_table(&security));
    tests.retain(|name| !has_passed(name));

    if tests.is_empty() {
        Ok(())
    } else {
        let names = tests.join("\n  ");
        Err(format!(
            "these tests of guarantees have not passed in the first two tiers:\n  {names}"
        ))
    }
}

fn tests_in_comments(page: &str) -> Result<Vec<&str>> {
    let mut tests = Vec::new();
    for paragraph in page.split("\n\n").filter(|text| text.starts_with("**")) {
        let names = paragraph.trim_end().strip_suffix(" -->");
        let Some((_, names)) = names.and_then(|text| text.split_once("\n<!-- tests: ")) else {
            return Err(format!("{GUARANTEES} names no test for:\n{paragraph}"));
        };
        tests.extend(names.split(", "));
    }
    Ok(tests)
}

/// Returns the function names in the second column. Paths of whole files are left out.
fn tests_in_table(page: &str) -> Vec<&str> {
    let rows = page
        .lines()
        .skip_while(|line| *line != "| guarantee | test |");
    rows.take_while(|line| line.starts_with('|'))
        .filter_map(|row| row.split('|').nth(2))
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|quoted| !quoted.contains('/'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guarantee_must_name_its_tests() {
        let tested = "# Title\n\n**Safe.** Always.\n<!-- tests: one, two -->\n\n*Limits:* None.\n";
        assert_eq!(tests_in_comments(tested), Ok(vec!["one", "two"]));

        let untested = format!("{tested}\n**Fast.**\n");
        assert!(
            tests_in_comments(&untested)
                .unwrap_err()
                .contains("**Fast.**")
        );
    }

    #[test]
    fn only_function_names_are_taken_from_the_table() {
        let page = "| guarantee | test |\n|---|---|\n| `zg` is safe | `one` in `a/b.rs` |\n\n`two`";
        assert_eq!(tests_in_table(page), ["one"]);
    }

    #[test]
    fn a_test_that_has_not_passed_is_named() {
        assert_eq!(check(|_| true), Ok(()));

        let security = read("SECURITY.md").unwrap();
        let missing = tests_in_table(&security)[0];
        assert!(
            check(|name| name != missing)
                .unwrap_err()
                .ends_with(missing)
        );
    }
}
