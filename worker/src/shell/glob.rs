//! Finds the files in a working directory that match the patterns of `--output`.
//!
//! `*` and `?` match within a name, `**` crosses directories, and `{a,b}` matches either.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use globset::{GlobBuilder, GlobMatcher};

/// Directories are searched to this depth.
const DEPTH_MAX: usize = 256;

/// Returns the relative paths under `directory` that match `pattern`, sorted. If a directory matches, its contents are
/// not listed. A pattern that leaves `directory` matches nothing. Symbolic links directly in `directory` are skipped if
/// `inputs` returns true for their name, because they point to inputs.
pub(super) fn find(
    directory: &Path,
    pattern: &[u8],
    inputs: &dyn Fn(&[u8]) -> bool,
) -> Result<io::Result<Vec<Vec<u8>>>, String> {
    let text = str::from_utf8(pattern).map_err(|_| "it is not UTF-8".to_owned())?;
    if text.starts_with('/') || text.split('/').any(|name| name == "..") {
        return Ok(Ok(Vec::new()));
    }
    let text = text.trim_start_matches("./").trim_end_matches('/');
    let glob = GlobBuilder::new(text).literal_separator(true).backslash_escape(true).build();
    let matcher = glob.map_err(|error| error.kind().to_string())?.compile_matcher();
    // A pattern without `**` cannot match below its own depth.
    let depth = if text.contains("**") { DEPTH_MAX } else { text.matches('/').count() + 1 };
    let mut search = Search { matcher, inputs, found: Vec::new() };
    // Start in the directory that the pattern names without wildcards: the working directory may be a large home
    // directory.
    let is_literal = |name: &&str| !name.contains(['*', '?', '[', '{', '\\']);
    let names: Vec<&str> = text.split('/').collect();
    let start = names[..names.len() - 1].iter().copied().take_while(is_literal).collect::<Vec<_>>().join("/");
    let is_link = |path: &Path| fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_symlink());
    if Path::new(&start).ancestors().any(|path| !path.as_os_str().is_empty() && is_link(&directory.join(path))) {
        return Ok(Ok(Vec::new()));
    }
    let skipped = if start.is_empty() { 0 } else { start.matches('/').count() + 1 };
    let searched = search.visit(&directory.join(&start), start.as_bytes(), depth - skipped);
    search.found.sort();
    Ok(searched.map(|()| search.found))
}

struct Search<'a> {
    matcher: GlobMatcher,
    inputs: &'a dyn Fn(&[u8]) -> bool,
    found: Vec<Vec<u8>>,
}

impl Search<'_> {
    /// Searches a directory whose relative path is `prefix`, down to `depth` levels.
    fn visit(&mut self, directory: &Path, prefix: &[u8], depth: usize) -> io::Result<()> {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            // Nothing matches there.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::NotFound) => {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        for entry in entries {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Ok(metadata) if !is_deleted_input(&metadata) => metadata,
                Ok(_) => continue,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let name = entry.file_name().into_vec();
            if prefix.is_empty() && metadata.is_symlink() && (self.inputs)(&name) {
                continue;
            }
            let path = if prefix.is_empty() { name } else { [prefix, b"/", &name].concat() };
            if self.matcher.is_match(OsStr::from_bytes(&path)) {
                self.found.push(path);
            } else if metadata.is_dir() && depth > 1 {
                self.visit(&entry.path(), &path, depth - 1)?;
            }
        }
        Ok(())
    }
}

/// True for a whiteout: the special file with which an overlay records that an input was deleted.
pub(super) fn is_deleted_input(metadata: &fs::Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_find_files_in_order_and_stay_inside() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["b.txt", "a.txt", "sub/c.txt", "sub/d.log", "sub/deep/e.txt", "with space", "x.bam", "x.bai"] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("it has one")).expect("created");
            fs::write(path, "x").expect("written");
        }
        std::os::unix::fs::symlink("/etc", dir.path().join("link")).expect("created");
        let found = |pattern: &str| {
            let found =
                find(dir.path(), pattern.as_bytes(), &|name| name == b"link").expect("a pattern").expect("readable");
            found.into_iter().map(|name| String::from_utf8(name).expect("text")).collect::<Vec<_>>()
        };
        assert_eq!(found("*.txt"), ["a.txt", "b.txt"]);
        assert_eq!(found("**/*.txt"), ["a.txt", "b.txt", "sub/c.txt", "sub/deep/e.txt"]);
        assert_eq!(found("*.{bam,bai}"), ["x.bai", "x.bam"]);
        assert_eq!(found("./*/?.*"), ["sub/c.txt", "sub/d.log"]);
        assert_eq!(found("sub/[a-c].txt"), ["sub/c.txt"]);
        assert_eq!(found("with space"), ["with space"]);
        assert_eq!(found("sub/"), ["sub"]);
        for nothing in ["*.png", "a.txt/*", "../*", "/etc/*", "link", "link/passwd", "[!a-x]*"] {
            assert_eq!(found(nothing), [""; 0], "{nothing}");
        }
        find(dir.path(), b"{a", &|_| false).expect_err("an open brace");
    }
}
