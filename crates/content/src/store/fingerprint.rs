//! Detects changes of a file by its metadata.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// The metadata of a file, which differs after any change of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fingerprint {
    pub(super) inode: u64,
    pub(super) length: u64,
    /// The modification time, in seconds and nanoseconds.
    modified: (i64, i64),
    /// The change time, in seconds and nanoseconds. No program can set this time, and changes to
    /// hard links and permissions update it too.
    changed: (i64, i64),
}

impl Fingerprint {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            length: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Returns whether the content is unchanged; the link count and permissions may differ. A write
    /// goes unnoticed if the writer resets the modification time.
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        Self {
            changed: other.changed,
            ..*self
        } == *other
    }
}

/// The state of a cached file at the moment when a program opened it. The program's reads are not
/// checked, so this is used afterwards to detect changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Observation {
    pub(super) modifications: u64,
    /// `None` if the file was not sealed yet.
    pub(super) sealed: Option<Fingerprint>,
    pub(super) is_borrowed: bool,
}

impl Observation {
    pub fn was_sealed(&self) -> bool {
        self.sealed.is_some()
    }
}
