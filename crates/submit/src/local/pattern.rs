//! Patterns of local files, such as `'*.csv'` in `--input`.
//!
//! An option takes one value, so its pattern has to be quoted, and is expanded here. Without quotes
//! the shell expands it, and everything after the first file looks like the command.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};

use client::report::Failure;
use content::PathPattern;

/// Returns the files that match a pattern, sorted. `None` if `word` contains no wildcard or names
/// an existing file.
pub fn expand(word: &OsStr) -> Result<Option<Vec<PathBuf>>, Failure> {
    let Some(pattern) = word
        .to_str()
        .filter(|text| PathPattern::has_wildcard(text) && !Path::new(text).exists())
    else {
        return Ok(None);
    };
    let files = find(pattern)?;
    if files.is_empty() {
        Err(Failure::no_match(pattern))
    } else {
        Ok(Some(files))
    }
}

/// Finds all files that match `pattern`.
fn find(pattern: &str) -> Result<Vec<PathBuf>, Failure> {
    let parse =
        |text: &str| PathPattern::new(text).map_err(|error| Failure::usage(error.to_string()));
    let mut found = Vec::new();
    // Expand braces first, as a shell does: they may contain slashes and name hidden files.
    for alternative in parse(pattern)?.alternatives() {
        let components = Path::new(&alternative)
            .iter()
            .map(|component| parse(&component.to_string_lossy()));
        let components: Vec<PathPattern> = components.collect::<Result<_, _>>()?;
        if !components.is_empty() {
            find_below(Path::new(""), &components, &mut found)?;
        }
    }
    found.sort();
    found.dedup();
    Ok(found)
}

fn find_below(
    directory: &Path,
    components: &[PathPattern],
    found: &mut Vec<PathBuf>,
) -> Result<(), Failure> {
    let Some((first, rest)) = components.split_first() else {
        found.push(directory.to_owned());
        return Ok(());
    };
    if !PathPattern::has_wildcard(first.as_str()) {
        let path = directory.join(first.as_str());
        return if path.exists() {
            find_below(&path, rest, found)
        } else {
            Ok(())
        };
    }

    let listed = if directory.is_empty() {
        Path::new(".")
    } else {
        directory
    };
    if !listed.is_dir() {
        return Ok(());
    }

    // `**` matches any number of directories, including none.
    let is_recursive = first.as_str() == "**" && !rest.is_empty();
    if is_recursive {
        find_below(directory, rest, found)?;
    }

    let failed = |error: io::Error| Failure::unreadable(listed, &error);
    let entries = fs::read_dir(listed).map_err(failed)?;
    let mut entries: Vec<DirEntry> = entries.collect::<Result<_, _>>().map_err(failed)?;
    entries.sort_by_key(DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name();
        let text = name.to_string_lossy();
        // As in a shell, wildcards do not match a leading dot.
        let is_hidden = text.starts_with('.') && !first.as_str().starts_with('.');
        if is_hidden || !first.matches(&name) {
            continue;
        }
        if !is_recursive {
            find_below(&directory.join(name), rest, found)?;
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find_below(&directory.join(name), components, found)?;
        }
    }
    Ok(())
}

/// Returns a pattern whose matches are exactly `files`, if one with a single `*` exists.
pub fn of_files(files: &[&OsStr]) -> Option<String> {
    let names: Vec<&str> = files
        .iter()
        .map(|file| file.to_str())
        .collect::<Option<_>>()?;
    let first = names.iter().min()?;
    let last = names.iter().max()?;
    let is_same = |(one, other): &(u8, u8)| one == other;
    // A prefix that the first and the last name in sort order share is common to all names.
    let begin = first.bytes().zip(last.bytes()).take_while(is_same).count();
    let shared_end = |name: &&str| {
        let end = name
            .bytes()
            .rev()
            .zip(first.bytes().rev())
            .take_while(is_same)
            .count();
        end.min(name.len() - begin)
    };
    let end = names.iter().map(shared_end).min()?;
    let begin = first.get(..begin)?;
    let end = first.get(first.len() - end..)?;
    let pattern = format!(
        "{}*{}",
        PathPattern::escape(begin),
        PathPattern::escape(end)
    );
    let found: BTreeSet<PathBuf> = find(&pattern).ok()?.into_iter().collect();
    (found == names.iter().map(PathBuf::from).collect()).then_some(pattern)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;

    fn a_directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        for name in ["b.fa", "a.fa", ".fa", "[x].fa", "notes", "sub/a.fa"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        dir
    }

    #[test]
    fn a_pattern_is_expanded_as_by_a_shell() {
        let dir = a_directory();
        let matches = |pattern: &str| {
            let files = expand(dir.path().join(pattern).as_os_str())
                .unwrap_or_else(|error| panic!("{error:?}"));
            let name = |path: &PathBuf| {
                path.strip_prefix(dir.path())
                    .unwrap()
                    .to_str()
                    .unwrap()
                    .to_owned()
            };
            files.map(|files| files.iter().map(name).collect::<Vec<_>>())
        };
        let some = |names: &[&str]| {
            Some(
                names
                    .iter()
                    .map(|name| (*name).to_owned())
                    .collect::<Vec<_>>(),
            )
        };

        assert_eq!(matches("*.fa"), some(&["[x].fa", "a.fa", "b.fa"]));
        assert_eq!(matches("*/*.fa"), some(&["sub/a.fa"]));
        assert_eq!(matches("**/a.fa"), some(&["a.fa", "sub/a.fa"]));
        assert_eq!(matches(".*"), some(&[".fa"]));

        let latin = OsStr::from_bytes(b"\xe4.txt");
        std::fs::write(dir.path().join(latin), "").unwrap();
        let found = expand(dir.path().join("?.txt").as_os_str())
            .unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(
            found,
            Some(vec![dir.path().join(latin)]),
            "names need not be UTF-8"
        );
        assert_eq!(matches("[x].fa"), None, "the name of a file");
        assert_eq!(matches("none"), None, "not a pattern");

        let refused = |pattern: &str| {
            format!(
                "{:?}",
                expand(dir.path().join(pattern).as_os_str()).unwrap_err()
            )
        };
        assert!(refused("*.bam").contains("/*.bam'"));
        assert!(refused("[").contains("unclosed"));
    }

    #[test]
    fn the_pattern_that_a_shell_expanded_is_found() {
        let dir = a_directory();
        let pattern_of = |names: &[&str]| {
            let paths: Vec<PathBuf> = names.iter().map(|name| dir.path().join(name)).collect();
            let paths: Vec<&OsStr> = paths.iter().map(|path| path.as_os_str()).collect();
            let pattern = of_files(&paths)?;
            Some(
                pattern
                    .strip_prefix(dir.path().to_str().unwrap())
                    .unwrap()
                    .to_owned(),
            )
        };
        assert_eq!(
            pattern_of(&["a.fa", "b.fa", "[x].fa"]).as_deref(),
            Some("/*.fa")
        );
        assert_eq!(
            pattern_of(&["a.fa", "b.fa"]),
            None,
            "the pattern would match a third file"
        );
        assert_eq!(pattern_of(&["a.fa", "notes"]), None);
    }
}
