//! Patterns of paths. `--input`, `--output` and the selection of results all use this one syntax.

use std::path::Path;

use globset::{GlobBuilder, GlobMatcher};

/// A path pattern with shell syntax: `*`, `?`, and `[a-z]` match within a name, `**` matches any
/// directories, `{a,b}` matches either text, and `\` escapes.
#[derive(Clone, Debug)]
pub struct PathPattern {
    text: String,
    /// `None` without wildcards, because a matcher takes long to compile.
    matcher: Option<GlobMatcher>,
}

/// A text that is not a valid pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{pattern}' is not a valid pattern: {why}. To match such a character itself, write \\ before it"
)]
pub struct PatternError {
    pattern: String,
    why: String,
}

const SPECIAL: [char; 5] = ['*', '?', '[', '{', '\\'];

impl PathPattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        let glob = GlobBuilder::new(text)
            .literal_separator(true)
            .backslash_escape(true)
            .empty_alternates(true)
            .build()
            .map_err(|error| PatternError {
                pattern: text.into(),
                why: error.kind().to_string(),
            })?;

        Ok(Self {
            text: text.into(),
            matcher: Self::has_wildcard(text).then(|| glob.compile_matcher()),
        })
    }

    /// Returns false if the text, used as a pattern, matches only itself.
    pub fn has_wildcard(text: &str) -> bool {
        text.contains(SPECIAL)
    }

    /// Returns the pattern that matches only this text.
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

    /// Expands the braces: returns patterns without them that together match the same paths.
    pub fn alternatives(&self) -> Vec<String> {
        let mut done = Vec::new();
        let mut open = vec![self.as_str().to_owned()];
        while let Some(text) = open.pop() {
            let marks = first_braces(&text);
            let (Some(start), Some(end)) = (marks.first(), marks.last()) else {
                done.push(text);
                continue;
            };
            for pair in marks.windows(2).rev() {
                open.push(
                    [
                        &text[..*start],
                        &text[pair[0] + 1..pair[1]],
                        &text[end + 1..],
                    ]
                    .concat(),
                );
            }
        }
        done
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn matches(&self, path: impl AsRef<Path>) -> bool {
        match &self.matcher {
            Some(matcher) => matcher.is_match(path),
            None => path.as_ref().as_os_str() == self.as_str(),
        }
    }
}

/// Returns the positions of the first `{` of a valid pattern, of its commas, and of its `}`. Empty
/// if it has no braces.
fn first_braces(text: &str) -> Vec<usize> {
    let mut marks = Vec::new();
    let mut depth = 0;
    let mut bytes = text.bytes().enumerate();
    while let Some((position, byte)) = bytes.next() {
        match (byte, depth) {
            (b'\\', _) => drop(bytes.next()),
            (b'[', _) => {
                // The first character of a class may be `]`.
                bytes.find(|(_, byte)| !b"!^".contains(byte));
                bytes.find(|(_, byte)| *byte == b']');
            }
            (b'{', 0) => {
                marks.push(position);
                depth = 1;
            }
            (b',', 1) => marks.push(position),
            (b'}', 1) => {
                marks.push(position);
                return marks;
            }
            (b'{', _) => depth += 1,
            (b'}', 2..) => depth -= 1,
            _ => {}
        }
    }
    Vec::new()
}

impl PartialEq for PathPattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for PathPattern {}
