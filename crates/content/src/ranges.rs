//! The uploaded ranges of large files that a workspace lists, but does not store yet.
//!
//! A program uses only a small part of a large library, so such a file is uploaded in the ranges
//! that programs read. Each range is an ordinary entry of a layer, and is verified like any other.
//! The range of `PATH` that begins at `OFFSET` is the entry `/.zg/PATH/OFFSET`. Programs never see
//! these entries, because `/.zg` is hidden.

use std::ops::Range;
use std::path::{Path, PathBuf};

use wire::EntryKind;

use crate::tree::EntryState;
use crate::workspace::{LayerEntry, Workspace};

/// The hidden directory that contains all ranges.
pub const DIRECTORY: &str = "/.zg";
/// A file of at most this many bytes is always uploaded whole.
pub const WHOLE_SIZE_MAX: u64 = 2 << 20;

/// A stored range of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UploadedRange {
    /// The positions of its bytes in the file.
    pub bytes: Range<u64>,
    pub entry: LayerEntry,
}

impl UploadedRange {
    pub fn covers(&self, bytes: &Range<u64>) -> bool {
        self.bytes.start <= bytes.start && bytes.end <= self.bytes.end
    }
}

/// The directory with the ranges of the file at a real path, or of all files below it.
pub fn directory_of(path: &Path) -> PathBuf {
    Path::new(DIRECTORY).join(path.strip_prefix("/").unwrap_or(path))
}

/// The real path of the file that an entry is a range of, or `None` if it is no range.
pub fn file_of(entry: &Path) -> Option<PathBuf> {
    Some(Path::new("/").join(entry.strip_prefix(DIRECTORY).ok()?.parent()?))
}

impl<B: AsRef<[u8]>> Workspace<B> {
    /// The stored ranges of the file at a real path, in the order of their layers.
    pub fn ranges_of(&self, path: &Path) -> Vec<UploadedRange> {
        let directory = directory_of(path);

        let mut ranges = Vec::new();
        for (layer, tree) in self.layers().enumerate() {
            let Some(found) = tree.find_path(&directory) else {
                continue;
            };
            for position in tree.children(&tree.entries()[found]) {
                let entry = &tree.entries()[position];
                let name = str::from_utf8(tree.name(entry)).unwrap_or_default();
                if let Ok(start) = name.parse::<u64>()
                    && (entry.kind(), entry.state()) == (EntryKind::File, EntryState::Present)
                {
                    ranges.push(UploadedRange {
                        bytes: start..start.saturating_add(entry.length()),
                        entry: LayerEntry { layer, position },
                    });
                }
            }
        }
        ranges
    }
}
