//! Selects results by their chunks and paths.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::str::{FromStr, Utf8Chunk};

use content::PathPattern;
use wire::ChunkSet;

use crate::{ChunkSelector, ParseError};

/// A selection of results: `12`, `12.3`, `12.3/log.txt` or `12/*/part.txt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultSelector {
    pub chunks: ChunkSelector,
    /// Selects files by their path, relative to the chunk's directory or the job's directory.
    /// `None` selects all files.
    pub pattern: Option<PathPattern>,
    /// The whole argument if it has a path, since `exp/1` could also be the name of a job.
    pub name: Option<String>,
    /// If set, only the chunks with these indexes are selected.
    pub rows: Option<ChunkSet>,
    /// A further pattern: the end of `pattern` after the values that have selected `rows`.
    pub inner_pattern: Option<PathPattern>,
}

impl FromStr for ResultSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (chunks, pattern) = match text.split_once('/') {
            Some((chunks, pattern)) => (
                chunks,
                Some(pattern.trim_end_matches('/')).filter(|it| !it.is_empty()),
            ),
            None => (text, None),
        };
        let wrong = |_| ParseError {
            value: text.into(),
            what: "a valid pattern",
            examples: "12.3/log.txt or '12/*.bam'",
        };
        Ok(Self {
            name: pattern.map(|_| text.to_owned()),
            rows: None,
            inner_pattern: None,
            chunks: chunks.parse()?,
            pattern: pattern.map(PathPattern::new).transpose().map_err(wrong)?,
        })
    }
}

impl ResultSelector {
    /// Parses a command-line argument, which may not be UTF-8.
    pub fn from_word(word: &OsStr) -> Result<Self, ParseError> {
        exact_text(word).parse()
    }

    /// The number of the chunk, if exactly one is selected.
    pub(super) fn single(&self) -> Option<u64> {
        self.chunks
            .chunks
            .as_ref()
            .filter(|numbers| numbers.count() == 1)
            .map(|numbers| numbers.number(0))
    }

    /// True if all results of a job are selected.
    pub fn is_whole(&self) -> bool {
        let ChunkSelector { chunks, state, .. } = &self.chunks;
        chunks.is_none() && state.is_none() && self.pattern.is_none() && self.rows.is_none()
    }

    pub fn is_single(&self) -> bool {
        self.single().is_some()
    }

    /// Returns whether the pattern matches `path` itself or one of its parent directories, and
    /// `None` if neither. `directory` is the chunk's directory.
    pub(super) fn select(&self, path: &[u8], directory: &[u8]) -> Option<Match> {
        let Some(pattern) = &self.pattern else {
            return Some(Match::Below);
        };
        let matches = |text: &str| {
            let mut patterns = [pattern].into_iter().chain(&self.inner_pattern);
            patterns.any(|pattern| text == pattern.as_str() || pattern.matches(text))
        };
        // A name that is not UTF-8 matches both with its exact bytes and in the form in which `zg`
        // prints it.
        let is_match = |path: &Path| {
            matches(&exact_text(path.as_os_str())) || matches(&path.to_string_lossy())
        };

        let path = Path::new(OsStr::from_bytes(path));
        let full = Path::new(OsStr::from_bytes(directory)).join(path);
        if is_match(path) || is_match(&full) {
            return Some(Match::Itself);
        }
        path.ancestors()
            .chain(full.ancestors())
            .any(is_match)
            .then_some(Match::Below)
    }
}

/// How a path was selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Match {
    Itself,
    Below,
}

/// Converts a name to text without losing information: bytes that are not UTF-8 become private-use
/// characters.
fn exact_text(name: &OsStr) -> String {
    let part = |part: Utf8Chunk<'_>| {
        let invalid = part
            .invalid()
            .iter()
            .filter_map(|byte| char::from_u32(0x10_FF00 + u32::from(*byte)));
        part.valid().chars().chain(invalid).collect::<String>()
    };
    name.as_bytes().utf8_chunks().map(part).collect()
}
