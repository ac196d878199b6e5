//! Checks the links between Markdown files, and that the manual's contents list all its pages.

use std::collections::{BTreeMap, BTreeSet};

use super::Violations;

const CONTENTS: &str = "doc/SUMMARY.md";

/// Reports links to files and headings that do not exist, and pages that the contents lack.
///
/// `pages` has the text of each Markdown file. All paths are relative to the repository's root.
pub(super) fn check(
    pages: &BTreeMap<String, String>,
    exists: &dyn Fn(&str) -> bool,
    violations: &mut Violations,
) {
    let mut listed = BTreeSet::from([CONTENTS.to_owned()]);

    for (page, text) in pages {
        for (line, link) in links(text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = resolve(page, file);

            let is_valid = match pages.get(&target) {
                Some(text) => anchor.is_empty() || anchors(text).any(|it| it == anchor),
                None => exists(&target),
            };
            if !is_valid {
                violations.push(format!("{page}:{line}: `{link}` does not exist"));
            }
            if page == CONTENTS {
                listed.insert(target);
            }
        }
    }

    for page in pages.keys() {
        if page.starts_with("doc/") && !listed.contains(page) {
            violations.push(format!("{CONTENTS}:1: the page {page} is missing"));
        }
    }
}

/// Returns the lines outside of code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_fence = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        in_fence ^= line.trim_start().starts_with("```");
        !in_fence
    })
}

/// Returns the targets of the links within the repository, with their line numbers.
fn links(text: &str) -> Vec<(usize, &str)> {
    let mut links = Vec::new();
    for (number, line) in prose(text) {
        for rest in line.split("](").skip(1) {
            match rest.split_once(')') {
                Some((target, _)) if !target.contains("://") => links.push((number, target)),
                _ => {}
            }
        }
    }
    links
}

/// Returns the anchors of a page's headings, as GitHub and mdBook derive them.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    let headings = prose(text).filter_map(|(_, line)| line.strip_prefix('#'));
    headings.map(|heading| {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let is_dropped = |it: char| !it.is_alphanumeric() && !"-_ ".contains(it);
        title.replace(is_dropped, "").replace(' ', "-")
    })
}

/// Returns the path of the file that `page` names as `relative`.
fn resolve(page: &str, relative: &str) -> String {
    if relative.is_empty() {
        return page.to_owned();
    }

    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(pages: &[(&str, &str)]) -> Violations {
        let pages = pages
            .iter()
            .map(|(path, text)| (path.to_string(), text.to_string()))
            .collect();
        let mut violations = Vec::new();
        check(&pages, &|path| path == "doc/x.svg", &mut violations);
        violations
    }

    #[test]
    fn a_link_to_a_missing_file_or_heading_is_reported() {
        let readme = "## Other people's `--mem`\n[a](doc/x.svg) [b](https://example.org)\n\
            [c](#here) [d](doc/y.svg)\n```\n# Code\n[e](gone.md)\n```\n";
        let other = "[a](../README.md#other-peoples---mem)\n[b](../README.md#code) [c](README)\n";

        assert_eq!(
            violations(&[("README.md", readme), ("wire/notes.md", other)]),
            [
                "README.md:3: `#here` does not exist",
                "README.md:3: `doc/y.svg` does not exist",
                "wire/notes.md:2: `../README.md#code` does not exist",
                "wire/notes.md:2: `README` does not exist",
            ]
        );
    }

    #[test]
    fn a_page_that_the_contents_lack_is_reported() {
        let pages = [
            (CONTENTS, "- [A](guides/a.md)\n"),
            ("doc/guides/a.md", "[B](b.md)\n"),
            ("doc/guides/b.md", ""),
        ];

        assert_eq!(
            violations(&pages),
            ["doc/SUMMARY.md:1: the page doc/guides/b.md is missing"]
        );
    }
}
