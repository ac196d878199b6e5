//! Adds the known bugs to source code in memory.
//!
//! An edit matches its code in any file of a directory and ignores white space, so it survives
//! moves and reformatting.

use std::collections::BTreeMap;
use std::ops::Range;

use super::table::{Edit, MUTANTS};
use crate::Result;

/// The contents of files, by their paths in the repository.
pub(super) type Sources = BTreeMap<String, Vec<u8>>;

/// Applies all edits. The error lists each that no longer applies.
pub(super) fn add_bugs(sources: &mut Sources) -> Result {
    let mut errors = String::new();
    for (number, mutant) in (1..).zip(MUTANTS) {
        for edit in mutant.edits {
            if let Err(error) = apply(edit, number, sources) {
                errors += &format!("bug {number} ({}): {error}\n", mutant.bug);
            }
        }
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors + "Update crates/xtask/src/mutants/table.rs")
    }
}

fn apply(edit: &Edit, number: usize, sources: &mut Sources) -> Result {
    let mut places = Vec::new();
    for (path, text) in sources.iter() {
        if path.starts_with(edit.directory) && path.ends_with(".rs") {
            for range in find(text, edit.code) {
                places.push((path.clone(), range));
            }
        }
    }
    let [(path, range)] = &places[..] else {
        return Err(format!(
            "{} contains `{}` {} times instead of once",
            edit.directory,
            edit.code,
            places.len()
        ));
    };

    let is_active = format!("std::env::var(\"BUG\").is_ok_and(|bug| bug == \"{number}\")");
    let replacement = edit
        .replacement
        .replace("BUG", &is_active)
        .replace("CODE", edit.code);
    let text = sources.get_mut(path).expect("it was found above");
    text.splice(range.clone(), replacement.into_bytes());
    Ok(())
}

/// Finds all occurrences of `code`, ignoring white space.
fn find(text: &[u8], code: &str) -> Vec<Range<usize>> {
    let code: String = code.split_whitespace().collect();
    let mut dense = Vec::new();
    let mut offsets = Vec::new();
    for (offset, byte) in text.iter().enumerate() {
        if !byte.is_ascii_whitespace() {
            dense.push(*byte);
            offsets.push(offset);
        }
    }

    dense
        .windows(code.len())
        .enumerate()
        .filter(|(_, window)| *window == code.as_bytes())
        .map(|(start, _)| offsets[start]..offsets[start + code.len() - 1] + 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patched(text: &str) -> Result<String> {
        let edit = Edit {
            directory: "core/",
            code: "a.b < c",
            replacement: "!(CODE)",
        };
        let mut sources = Sources::from([("core/a.rs".into(), text.into())]);
        apply(&edit, 1, &mut sources)?;
        Ok(String::from_utf8_lossy(&sources["core/a.rs"]).into_owned())
    }

    #[test]
    fn white_space_is_ignored() {
        assert_eq!(patched("if a\n    .b<c {}").unwrap(), "if !(a.b < c) {}");
    }

    #[test]
    fn a_bug_that_no_longer_applies_names_its_directory_and_code() {
        assert_eq!(
            patched("").unwrap_err(),
            "core/ contains `a.b < c` 0 times instead of once"
        );
    }

    #[test]
    fn ambiguous_code_is_refused() {
        assert!(
            patched("a.b < c || a.b < c")
                .unwrap_err()
                .contains("2 times")
        );
    }
}
