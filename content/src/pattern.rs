//! Patterns of paths. `--input`, `--output` and the selection of results all use this one syntax.

use std::path::Path;

use globset::{GlobBuilder, GlobMatcher};

/// As in a shell: `*`, `?`, `[a-z]` and `{a,b}` match within a name, `**` matches any directories, and `\` escapes.
#[derive(Clone, Debug)]
pub struct PathPattern(GlobMatcher);

/// A text that is not a valid pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{pattern}' is not a valid pattern: {why}. To match such a character itself, write \\ before it")]
pub struct PatternError {
    pattern: String,
    why: String,
}

const SPECIAL: [char; 5] = ['*', '?', '[', '{', '\\'];

impl PathPattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        match GlobBuilder::new(text).literal_separator(true).backslash_escape(true).empty_alternates(true).build() {
            Ok(glob) => Ok(Self(glob.compile_matcher())),
            Err(error) => Err(PatternError { pattern: text.into(), why: error.kind().to_string() }),
        }
    }

    /// False if the text matches only itself.
    pub fn has_wildcard(text: &str) -> bool {
        text.contains(SPECIAL)
    }

    /// The pattern that matches only this text.
    pub fn escape(text: &str) -> String {
        let mut pattern = String::new();
        for character in text.chars() {
            if SPECIAL.contains(&character) || character == '}' {
                pattern.push('\\');
            }
            pattern.push(character);
        }
        pattern
    }

    pub fn as_str(&self) -> &str {
        self.0.glob().glob()
    }

    pub fn matches(&self, path: impl AsRef<Path>) -> bool {
        self.0.is_match(path)
    }
}

impl PartialEq for PathPattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for PathPattern {}
