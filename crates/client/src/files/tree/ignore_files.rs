//! The patterns of files in the format of `.gitignore`.

use std::path::Path;
use std::sync::Arc;

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

use crate::ClientError;

pub const GIT_IGNORE: &str = ".gitignore";
pub const ZG_IGNORE: &str = ".zgignore";

/// The patterns that apply in a directory, from lowest to highest precedence.
#[derive(Clone, Debug, Default)]
pub struct IgnoreFiles(Vec<Arc<Gitignore>>);

impl IgnoreFiles {
    /// The patterns that git applies to a whole repository, in addition to the patterns in its
    /// `.gitignore`.
    pub fn of_repository(top: &Path) -> Self {
        let mut patterns = GitignoreBuilder::new(top);
        let own = top.join(".git/info/exclude");
        for file in gitconfig_excludes_path().into_iter().chain([own]) {
            // Both files are optional.
            let _ = patterns.add(file);
        }
        Self(patterns.build().into_iter().map(Arc::new).collect())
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
        Ok(Self(vec![Arc::new(patterns)]))
    }

    /// Returns these patterns plus the patterns in `file`, if it exists.
    pub fn with(&self, file: &Path) -> Result<Self, ClientError> {
        let mut all = self.clone();
        if !file.is_file() {
            return Ok(all);
        }

        let (patterns, error) = Gitignore::new(file);
        // git itself skips what it cannot read.
        if let Some(error) = error.filter(|_| !file.ends_with(GIT_IGNORE)) {
            return Err(ClientError::local(file.display(), error));
        }
        all.0.push(Arc::new(patterns));
        Ok(all)
    }

    /// Returns whether the last matching pattern excludes the path, or `None` if no pattern
    /// matches.
    pub fn decide(&self, path: &Path, is_directory: bool) -> Option<bool> {
        let mut found = self.0.iter().rev().map(|it| it.matched(path, is_directory));
        found.find(|it| !it.is_none()).map(|it| it.is_ignore())
    }
}
