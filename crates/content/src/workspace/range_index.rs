//! Finds the uploaded ranges of a file (`crate::ranges`), in a time that does not depend on the number of
//! layers.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::ops::Range;
use std::path::Path;

use wire::{EntryKind, Hash};

use super::LayerEntry;
use crate::hash_bytes;
use crate::ranges::DIRECTORY;
use crate::tree::{EntryState, Tree};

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
pub(super) struct RangeIndex(BTreeMap<Hash, Vec<UploadedRange>>);

impl UploadedRange {
    pub fn covers(&self, bytes: &Range<u64>) -> bool {
        self.bytes.start <= bytes.start && bytes.end <= self.bytes.end
    }
}

impl RangeIndex {
    /// Adds the ranges of the layer with this number.
    pub(super) fn add<B: AsRef<[u8]>>(&mut self, layer: usize, tree: &Tree<B>) {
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

    pub(super) fn of(&self, path: &Path) -> &[UploadedRange] {
        let names = path.iter().skip(1).map(OsStr::as_encoded_bytes);
        let key = names.fold(Hash::default(), key_below);
        self.0.get(&key).map_or(&[], Vec::as_slice)
    }
}

fn key_below(directory: Hash, name: &[u8]) -> Hash {
    hash_bytes(&[&directory.0, name].concat())
}
