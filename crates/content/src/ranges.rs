//! The uploaded ranges of large files that a workspace lists, but does not store yet.
//!
//! A program uses only a small part of a large library, so such a file is uploaded in the ranges
//! that programs read. Each range is an ordinary entry of a layer, and is verified like any other.
//! The range of `PATH` that begins at `OFFSET` is the entry `/.zg/PATH/OFFSET`. Programs never see
//! these entries, because `/.zg` is hidden.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use wire::{EntryKind, Hash};

use crate::hash_bytes;
use crate::tree::{EntryState, Tree};
use crate::workspace::LayerEntry;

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

/// The ranges of each file. A key is a hash of the path, since the paths of a malicious layer could
/// be far larger than the layer.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeIndex(BTreeMap<Hash, Vec<UploadedRange>>);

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

impl RangeIndex {
    /// Adds the ranges of the layer with this number.
    pub(crate) fn add<B: AsRef<[u8]>>(&mut self, layer: usize, tree: &Tree<B>) {
        let top = tree.find_path(DIRECTORY);
        let mut open = Vec::from_iter(top.map(|top| (top, Hash::default())));

        while let Some((directory, key)) = open.pop() {
            for position in tree.children(&tree.entries()[directory]) {
                let entry = &tree.entries()[position];
                let name = tree.name(entry);
                if entry.kind() == EntryKind::Directory {
                    open.push((position, key_below(key, name)));
                } else if (entry.kind(), entry.state()) == (EntryKind::File, EntryState::Present)
                    && let Ok(start) = str::from_utf8(name).unwrap_or_default().parse::<u64>()
                {
                    self.0.entry(key).or_default().push(UploadedRange {
                        bytes: start..start.saturating_add(entry.length()),
                        entry: LayerEntry { layer, position },
                    });
                }
            }
        }
    }

    pub(crate) fn of(&self, path: &Path) -> &[UploadedRange] {
        let names = path.iter().skip(1).map(OsStr::as_encoded_bytes);
        let key = names.fold(Hash::default(), key_below);
        self.0.get(&key).map_or(&[], Vec::as_slice)
    }
}

fn key_below(directory: Hash, name: &[u8]) -> Hash {
    hash_bytes(&[&directory.0, name].concat())
}
