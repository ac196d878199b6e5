//! Checks that doc/internals/contracts.md lists every item of the specification, and that the tests
//! it names exist.

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{ROOT}/{path}"))
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Parses a table row into its specification ids and the tests that it names.
fn row(line: &str) -> Option<(Vec<&str>, Vec<&str>)> {
    let ids: Vec<&str> = line
        .strip_prefix("| ")?
        .split(" |")
        .next()?
        .split(", ")
        .collect();
    let is_id = |id: &&str| {
        id.starts_with(['C', 'E', 'H', 'R', 'S'])
            && id.ends_with(|last: char| last.is_ascii_digit())
    };
    let tests = line
        .split('`')
        .filter(|code| code.contains(".rs::"))
        .collect();
    ids.iter().all(is_id).then_some((ids, tests))
}

#[test]
fn every_id_has_a_row_and_every_row_a_test() {
    let page = read("doc/internals/contracts.md");
    let rows: Vec<_> = page.lines().filter_map(row).collect();
    for (ids, tests) in &rows {
        assert!(!tests.is_empty(), "{ids:?} name no test");
        for (path, name) in tests.iter().filter_map(|test| test.split_once("::")) {
            assert!(
                read(path).contains(&format!("fn {name}(")),
                "{path} has no test {name}"
            );
        }
    }
    let count = |id: String| {
        assert_eq!(
            rows.iter().filter(|(ids, _)| ids.contains(&&*id)).count(),
            1,
            "rows of {id}"
        )
    };
    for (system, items) in [(0, 28), (1, 40), (2, 18)] {
        (1..=items).for_each(|item| count(format!("S{system}-{item:02}")));
    }
    // E-8 and the examples from E-55 on are about tasks and the engine.
    for (kind, numbers) in [
        ('C', 1..=5),
        ('E', 1..=7),
        ('E', 9..=54),
        ('H', 1..=11),
        ('R', 1..=6),
    ] {
        numbers.for_each(|number| count(format!("{kind}-{number}")));
    }
}

/// Each test file must cite the examples of the specification that it covers, so that readers can
/// look them up.
#[test]
fn tests_cite_the_examples_that_they_show() {
    let page = read("doc/internals/contracts.md");
    for (ids, tests) in page
        .lines()
        .filter_map(row)
        .filter(|(ids, _)| !ids[0].starts_with('S'))
    {
        let sources: Vec<String> = tests
            .iter()
            .filter_map(|test| test.split_once("::"))
            .map(|(path, _)| read(path))
            .collect();
        for id in ids {
            // An example is cited as `E-34`, or as `e34` in a test's name.
            let is_it = |word: &str| {
                word.replace('-', "")
                    .eq_ignore_ascii_case(&id.replace('-', ""))
            };
            let words = |source: &String| {
                source
                    .split(|of: char| !of.is_ascii_alphanumeric() && of != '-')
                    .any(is_it)
            };
            assert!(sources.iter().any(words), "{tests:?} do not cite {id}");
        }
    }
}
