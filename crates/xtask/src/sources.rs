//! Edited copies of the source code.
//!
//! An edit matches its code in any file of a directory and ignores white space, so it survives
//! moves and reformatting.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

use crate::{Result, root, tidy};

/// The contents of files, by their paths in the repository.
pub(crate) type Sources = BTreeMap<String, Vec<u8>>;

pub(crate) fn read_sources() -> Result<Sources> {
    let mut paths = Vec::new();
    tidy::list(root(), "", &mut paths)?;

    let mut sources = Sources::new();
    for path in paths {
        let bytes =
            fs::read(root().join(&path)).map_err(|error| format!("cannot read {path}: {error}"))?;
        sources.insert(path, bytes);
    }
    Ok(sources)
}

/// Makes the directory `copy` contain exactly these files.
pub(crate) fn write_sources(sources: &Sources, copy: &Path) -> Result {
    for (path, bytes) in sources {
        write_changed(&copy.join(path), bytes)
            .map_err(|error| format!("cannot copy {path}: {error}"))?;
    }

    let mut paths = Vec::new();
    tidy::list(copy, "", &mut paths)?;
    if paths.iter().any(|path| !sources.contains_key(path)) {
        fs::remove_dir_all(copy)
            .map_err(|error| format!("cannot delete {}: {error}", copy.display()))?;
        return write_sources(sources, copy);
    }
    Ok(())
}

/// Writes a file only if its content differs, because cargo recompiles every rewritten file.
fn write_changed(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    fs::create_dir_all(path.parent().expect("a file has a parent directory"))?;
    fs::write(path, bytes)
}

/// Replaces `code`, which must occur exactly once in the Rust files below `directory`.
pub(crate) fn replace(
    sources: &mut Sources,
    directory: &str,
    code: &str,
    replacement: &str,
) -> Result {
    let mut places = Vec::new();
    for (path, text) in sources.iter() {
        if path.starts_with(directory) && path.ends_with(".rs") {
            for range in find(text, code) {
                places.push((path.clone(), range));
            }
        }
    }
    let [(path, range)] = &places[..] else {
        let count = places.len();
        return Err(format!(
            "{directory} contains `{code}` {count} times instead of once"
        ));
    };

    let text = sources.get_mut(path).expect("it was found above");
    text.splice(range.clone(), replacement.bytes());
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
        let mut sources = Sources::from([("core/a.rs".into(), text.into())]);
        replace(&mut sources, "core/", "a.b < c", "!(a.b < c)")?;
        Ok(String::from_utf8_lossy(&sources["core/a.rs"]).into_owned())
    }

    #[test]
    fn white_space_is_ignored() {
        assert_eq!(patched("if a\n    .b<c {}").unwrap(), "if !(a.b < c) {}");
    }

    #[test]
    fn an_edit_that_no_longer_applies_names_its_directory_and_code() {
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
