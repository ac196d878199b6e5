//! Recognizes that a local file has changed, without reading it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use wire::EntryTime;

/// The metadata of a file, which differs after any change of the file. A change within one tick of
/// the file system's clock may go unnoticed, so users of a stamp wait until it has settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Stamp {
    #[bilrost(1)]
    pub device: u64,
    #[bilrost(2)]
    pub inode: u64,
    #[bilrost(3)]
    pub length: u64,
    #[bilrost(4)]
    pub modified: EntryTime,
    /// No program can set this time, and changes to hard links and permissions update it too.
    #[bilrost(5)]
    pub changed: EntryTime,
}

impl Stamp {
    pub fn of(file: &Metadata) -> Self {
        Self {
            device: file.dev(),
            inode: file.ino(),
            length: file.len(),
            modified: time(file.mtime(), file.mtime_nsec()),
            changed: time(file.ctime(), file.ctime_nsec()),
        }
    }

    pub fn of_status(file: &rustix::fs::Stat) -> Self {
        Self {
            device: file.st_dev,
            inode: file.st_ino,
            length: file.st_size.unsigned_abs(),
            modified: time(file.st_mtime, file.st_mtime_nsec.cast_signed()),
            changed: time(file.st_ctime, file.st_ctime_nsec.cast_signed()),
        }
    }

    /// True if the content is unchanged; the link count and permissions may differ. A write goes
    /// unnoticed if the writer resets the modification time.
    pub fn has_content_of(&self, other: &Self) -> bool {
        Self {
            changed: other.changed,
            ..*self
        } == *other
    }

    /// True if the file has this length and time, which is all that a listing or a copy keeps.
    pub fn matches(&self, length: u64, modified: EntryTime) -> bool {
        self.length == length && self.modified == modified
    }
}

fn time(s: i64, ns: i64) -> EntryTime {
    EntryTime { s, ns: ns as u32 }
}
