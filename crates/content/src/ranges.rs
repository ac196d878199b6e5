//! The uploaded ranges of large files that a workspace lists, but does not store yet.
//!
//! A program uses only a small part of a large library, so such a file is uploaded in the ranges
//! that programs read. Each range is an ordinary entry of a layer, and is verified like any other.
//! The range of `PATH` that begins at `OFFSET` is the entry `/.zg/PATH/OFFSET`. Programs never see
//! these entries, because `/.zg` is hidden.

use std::path::{Path, PathBuf};

/// The hidden directory that contains all ranges.
pub const DIRECTORY: &str = "/.zg";
/// A file of at most this many bytes is always uploaded whole.
pub const WHOLE_SIZE_MAX: u64 = 2 << 20;

/// The directory with the ranges of the file at a real path, or of all files below it.
pub fn directory_of(path: &Path) -> PathBuf {
    Path::new(DIRECTORY).join(path.strip_prefix("/").unwrap_or(path))
}

/// The real path of the file that an entry is a range of, or `None` if it is no range.
pub fn file_of(entry: &Path) -> Option<PathBuf> {
    Some(Path::new("/").join(entry.strip_prefix(DIRECTORY).ok()?.parent()?))
}
