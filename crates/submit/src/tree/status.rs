//! The metadata of a local entry, as far as trees and the upload policy need it.

use std::fs::Metadata;
use std::hash::{Hash, Hasher};
use std::os::unix::fs::MetadataExt;

use content::Stamp;
use rustix::fs::{FileType, Stat};
use wire::{EntryTime, WallTime};

/// An entry that changed this recently may change again without getting a new stamp. In
/// microseconds: the first value is for file systems with sub-second timestamps, and the second for
/// all others.
const RECENT_US: [u64; 2] = [20_000, 2_000_000];

/// A third of the size of `Metadata`, which matters among 100,000 files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileStatus {
    pub stamp: Stamp,
    /// The type and the permissions.
    pub mode: u32,
}

impl Hash for FileStatus {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Stamp {
            device,
            inode,
            length,
            modified,
            changed,
        } = self.stamp;
        (device, inode, length, self.mode).hash(state);
        (modified.s, modified.ns, changed.s, changed.ns).hash(state);
    }
}

impl FileStatus {
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            stamp: Stamp::of(metadata),
            mode: metadata.mode(),
        }
    }

    pub(crate) fn of_stat(stat: &Stat) -> Self {
        Self {
            stamp: Stamp::of_status(stat),
            mode: stat.st_mode,
        }
    }

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.kind().is_dir()
    }

    pub(crate) fn is_file(&self) -> bool {
        self.kind().is_file()
    }

    pub(crate) fn is_symlink(&self) -> bool {
        self.kind().is_symlink()
    }

    pub(crate) fn len(&self) -> u64 {
        self.stamp.length
    }
}

/// The time of an entry's last change.
pub(crate) fn changed_at(stamp: &Stamp) -> WallTime {
    let EntryTime { s, ns } = stamp.changed;
    let seconds_us = (s.max(0) as u64).saturating_mul(1_000_000);
    WallTime(seconds_us.saturating_add(u64::from(ns / 1_000)))
}

/// True if any change of the entry after `time` changes its stamp too.
pub(crate) fn is_settled(stamp: &Stamp, time: WallTime) -> bool {
    let recent_us = RECENT_US[usize::from(stamp.changed.ns == 0)];
    changed_at(stamp).0.saturating_add(recent_us) < time.0
}
