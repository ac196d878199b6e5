//! The patterns of files in the format of `.gitignore`.

use std::fmt::Display;
use std::fs;
use std::hash::{Hash, Hasher};
use std::io::ErrorKind::{InvalidFilename, NotADirectory, NotFound, PermissionDenied};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::ClientError;
use content::hash_bytes;
use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

pub const GIT_IGNORE: &str = ".gitignore";
pub const ZG_IGNORE: &str = ".zgignore";

/// The patterns that apply in a directory, from lowest to highest precedence.
#[derive(Clone, Debug, Default, Hash)]
pub struct IgnoreFiles(Vec<Arc<Patterns>>);

#[derive(Debug)]
struct Patterns {
    compiled: Gitignore,
    /// The hash of their directory and their text.
    source: wire::Hash,
}

impl Patterns {
    fn new(compiled: Gitignore, text: &str) -> Arc<Self> {
        let directory = compiled.path().as_os_str().as_encoded_bytes();
        let source = hash_bytes(&[directory, text.as_bytes()].join(&0));
        Arc::new(Self { compiled, source })
    }

    /// Reads those of the files that exist. Like git, this skips what it cannot use.
    fn of_git(directory: &Path, files: impl Iterator<Item = PathBuf>) -> Arc<Self> {
        let texts = Vec::from_iter(files.filter(|file| file.is_file()).flat_map(fs::read));
        let text = String::from_utf8_lossy(&texts.join(&b'\n')).into_owned();

        let mut patterns = GitignoreBuilder::new(directory);
        for line in text.lines() {
            let _ = patterns.add_line(None, line.trim_start_matches('\u{feff}'));
        }
        Self::new(
            patterns.build().unwrap_or_else(|_| Gitignore::empty()),
            &text,
        )
    }
}

impl Hash for Patterns {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.source.0.hash(state);
    }
}

impl IgnoreFiles {
    /// The patterns that git applies to a whole repository, in addition to the patterns in its
    /// `.gitignore`.
    pub fn of_repository(top: &Path) -> Self {
        let own = top.join(".git/info/exclude");
        let files = gitconfig_excludes_path().into_iter().chain([own]);
        Self(vec![Patterns::of_git(top, files)])
    }

    pub(super) fn of_patterns(top: &Path, lines: &[String]) -> Result<Self, ClientError> {
        let failed =
            |pattern: &str, error| ClientError::local(format_args!("pattern '{pattern}'"), error);

        let mut patterns = GitignoreBuilder::new(top);
        for line in lines {
            patterns
                .add_line(None, line)
                .map_err(|error| failed(line, error))?;
        }
        let patterns = patterns.build().map_err(|error| failed("", error))?;
        Ok(Self(vec![Patterns::new(patterns, &lines.join("\n"))]))
    }

    /// Returns these patterns plus those of a directory's `.gitignore`.
    pub fn with_git_ignore(&self, directory: &Path) -> Self {
        let mut all = self.clone();
        let file = directory.join(GIT_IGNORE);
        if file.is_file() {
            all.0.push(Patterns::of_git(directory, [file].into_iter()));
        }
        all
    }

    /// Returns these patterns plus those of a directory's `.zgignore`. Every mistake in it is an
    /// error, because a pattern that is skipped would reveal files.
    pub fn with_zg_ignore(&self, directory: &Path) -> Result<Self, ClientError> {
        let mut all = self.clone();
        let file = directory.join(ZG_IGNORE);
        let failed = |why: &dyn Display| ClientError::local(file.display(), why);

        match file.symlink_metadata().map_err(|error| error.kind()) {
            // No file of a directory that may not be searched can be read.
            Err(NotFound | NotADirectory | PermissionDenied | InvalidFilename) => return Ok(all),
            Ok(_) if !file.is_file() => return Err(failed(&"it is not a regular file")),
            Ok(_) | Err(_) => {}
        }
        let text = node::text::read(&file).map_err(|error| failed(&error))?;

        let mut patterns = GitignoreBuilder::new(directory);
        for (number, line) in (1..).zip(text.lines()) {
            let in_line = |why: &dyn Display| failed(&format_args!("line {number}: {why}"));
            check_pattern(line, directory).map_err(|why| in_line(&why))?;
            patterns.add_line(None, line).map_err(|why| in_line(&why))?;
        }
        let patterns = patterns.build().map_err(|why| failed(&why))?;
        all.0.push(Patterns::new(patterns, &text));
        Ok(all)
    }

    /// Returns true if no file has been added.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the last matching pattern excludes the path, or `None` if no pattern
    /// matches.
    pub fn decide(&self, path: &Path, is_directory: bool) -> Option<bool> {
        let mut found = self
            .0
            .iter()
            .rev()
            .map(|it| it.compiled.matched(path, is_directory));
        found.find(|it| !it.is_none()).map(|it| it.is_ignore())
    }
}

/// A pattern that git's syntax allows, but that does not hide the path that it names.
#[derive(Debug, PartialEq, thiserror::Error)]
enum PatternError {
    #[error("a pattern that begins with white space hides nothing. Remove the indentation")]
    Indented,
    #[error(
        "a pattern is relative to this file, so one that begins with {0} hides nothing. \
         Write /NAME for a path in this directory"
    )]
    NotRelative(String),
    #[error("a comment needs a line of its own. For a # in a name, write \\#")]
    Comment,
    #[error("directories are separated by /, not by a backslash")]
    Backslash,
    #[error("no path has an empty name, . or .. in it, so this pattern hides nothing")]
    NotNormal,
    #[error("quotes would be part of the name. Remove them, or write a backslash before the first")]
    Quoted,
}

/// Checks a line of the `.zgignore` in `directory`.
fn check_pattern(pattern: &str, directory: &Path) -> Result<(), PatternError> {
    if pattern.trim().is_empty() || pattern.trim_start().starts_with('#') {
        return Ok(());
    }
    if pattern.starts_with(char::is_whitespace) {
        return Err(PatternError::Indented);
    }

    let mut beginnings = ["./", "../", "~/", "$HOME/", "${HOME}/", "$PWD/", "${PWD}/"].into_iter();
    if let Some(beginning) = beginnings.find(|beginning| pattern.starts_with(beginning)) {
        return Err(PatternError::NotRelative(beginning.into()));
    }
    // The names are compared first, because any other path could be a mount that does not respond.
    let real = directory.canonicalize().unwrap_or_default();
    for above in Path::new(pattern.trim_end()).ancestors() {
        let has_name =
            above.is_absolute() && above.file_name().is_some_and(|name| real.ends_with(name));
        if has_name && above.canonicalize().is_ok_and(|path| path == real) {
            return Err(PatternError::NotRelative(above.display().to_string()));
        }
    }

    let path = pattern.trim_end();
    if path.contains("//") || path.split('/').any(|name| name == "." || name == "..") {
        return Err(PatternError::NotNormal);
    }
    let mut quotes = ['"', '\''].into_iter();
    if quotes.any(|quote| path.starts_with(quote) && path.ends_with(quote)) {
        return Err(PatternError::Quoted);
    }

    // `Track #1` is a name.
    let mut words = pattern.split_whitespace().skip(1);
    let is_comment = |rest: &str| !rest.starts_with(|first: char| first.is_ascii_digit());
    if words.any(|word| word.strip_prefix('#').is_some_and(is_comment)) {
        return Err(PatternError::Comment);
    }

    let unescaped = pattern.replace(r"\\", "");
    let mut escaped = unescaped.split('\\').skip(1);
    if escaped.any(|rest| rest.starts_with(char::is_alphanumeric)) {
        return Err(PatternError::Backslash);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Whether this `.zgignore` hides `patients/`, or its error.
    fn hides(content: impl Fn(&Path) -> Vec<u8>) -> Result<bool, String> {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path();
        fs::write(top.join(ZG_IGNORE), content(top)).unwrap();

        let patterns = IgnoreFiles::default().with_zg_ignore(top);
        let patterns = patterns.map_err(|error| error.to_string())?;
        Ok(patterns.decide(&top.join("patients"), true) == Some(true))
    }

    #[test]
    fn a_file_from_windows_hides_the_same_paths() {
        let utf16 = "\u{feff}patients/"
            .encode_utf16()
            .flat_map(u16::to_le_bytes);
        for content in [
            Vec::from_iter(utf16),
            "\u{feff}/patients/\r\n".into(),
            "  # data\r \rTrack #1\ra \\#b\rpatients \r".into(),
        ] {
            assert_eq!(hides(|_| content.clone()), Ok(true), "{content:?}");
        }
    }

    #[test]
    fn a_line_that_would_hide_nothing_is_an_error() {
        for (line, cause) in [
            (&b"./patients/"[..], "begins with ./"),
            (b"~/study/patients", "begins with ~/"),
            (b"$HOME/study/patients", "begins with $HOME/"),
            (b"patients//a.csv", "an empty name"),
            (b"patients/.", "an empty name"),
            (b"\"my patients/\"", "quotes"),
            (b"\tpatients", "white space"),
            (b"patients/ # private", "a comment"),
            (b"data\\patients", "backslash"),
            (b"M\xfcller", "not UTF-8"),
            (b"{a,b", "unclosed"),
        ] {
            let error = hides(|_| [b"*.log\n", line].concat()).unwrap_err();
            assert!(error.contains("line 2") && error.contains(cause), "{error}");
        }

        let absolute = |top: &Path| format!("{}/patients", top.display()).into();
        assert!(
            hides(absolute)
                .unwrap_err()
                .contains("is relative to this file")
        );
    }

    #[test]
    fn a_file_that_cannot_be_read_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("missing", directory.path().join(ZG_IGNORE)).unwrap();

        let error = IgnoreFiles::default().with_zg_ignore(directory.path());
        assert!(
            error
                .unwrap_err()
                .to_string()
                .contains("not a regular file")
        );
    }
}
