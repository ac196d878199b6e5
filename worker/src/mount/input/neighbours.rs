//! Guesses which files of a tree a program will read next: the files that follow the one being read
//! and have the same extension.
//!
//! Guesses are paid for with credit, in bytes. A cache miss earns a fraction of the file's first
//! block, and a guessed block that is then read earns a multiple of its size. So a program that
//! reads one file fetches only that file, a program that reads many soon saturates the network, and
//! wrong guesses stop by themselves.

use std::collections::BTreeMap;
use std::ops::Range;

use content::tree::{Entry, EntryState, Tree};
use wire::EntryKind;
use wire::limit::{BLOCK_SIZE, MIB};

use super::LayerRole;

const BLOCK: u64 = BLOCK_SIZE as u64;
/// A guess that is read earns `HIT_FACTOR` times its size. A miss earns its size divided by
/// `MISS_DIVISOR`.
const HIT_FACTOR: u64 = 3;
const MISS_DIVISOR: u64 = 2;
/// How far ahead of the reader guesses may get, in bytes and in entries.
pub(crate) const WINDOW_MAX: u64 = 16 * MIB as u64;
const ENTRIES_MAX: usize = 4_096;
/// Only the beginning of a large file is prefetched. Reading it triggers readahead for the rest.
const GUESS_SIZE_MAX: u64 = 4 * BLOCK;

/// The position of a stored file in its tree, and the number of a block of it.
pub(crate) type TreeBlock = (u32, u32);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BlockUse {
    Guessed,
    Read,
}

#[derive(Debug)]
pub(crate) struct Neighbours {
    /// Sorted ranges of positions. Reading an entry leads to guesses only within its range.
    groups: Vec<Range<usize>>,
    blocks: BTreeMap<TreeBlock, BlockUse>,
    credit: u64,
}

/// The blocks that hold `length` bytes of an entry from `offset` on.
pub(crate) fn blocks_of(
    entry: &Entry,
    offset: u64,
    length: u64,
) -> impl Iterator<Item = TreeBlock> {
    let end = offset.saturating_add(length).min(entry.length());
    let place = entry.place().filter(|_| offset < end);

    place.into_iter().flat_map(move |(file, start)| {
        let blocks = (start + offset) / BLOCK..(start + end).div_ceil(BLOCK);
        blocks.map(move |block| (file, block as u32))
    })
}

impl Neighbours {
    pub(crate) fn new(tree: &Tree<impl AsRef<[u8]>>, role: LayerRole) -> Self {
        let mut groups = Vec::new();
        if role == LayerRole::Rows {
            // This layer lists a directory only if the directory belongs to a single row.
            let entries = tree.entries().iter();
            let own = entries.filter(|entry| entry.state() == EntryState::Present);
            groups.extend(
                own.map(|entry| tree.children(entry))
                    .filter(|it| !it.is_empty()),
            );
        } else {
            groups.push(0..tree.entries().len());
        }

        Self {
            groups,
            blocks: BTreeMap::new(),
            credit: 0,
        }
    }

    /// Records that a program reads `length` bytes of an entry, starting at `offset`. Returns true
    /// if the read earned credit.
    pub(crate) fn note_read(
        &mut self,
        tree: &Tree<impl AsRef<[u8]>>,
        entry: &Entry,
        (offset, length): (u64, u64),
        is_miss: bool,
    ) -> bool {
        // Reads further into a large file do not predict reads of other files.
        let length = length.min(GUESS_SIZE_MAX.saturating_sub(offset));

        let first = blocks_of(entry, 0, 1).next();

        let mut earned = 0;
        for block in blocks_of(entry, offset, length) {
            match self.blocks.insert(block, BlockUse::Read) {
                Some(BlockUse::Guessed) => earned += size_of(tree, block) * HIT_FACTOR,
                None if is_miss && Some(block) == first => {
                    earned += size_of(tree, block).div_ceil(MISS_DIVISOR)
                }
                Some(BlockUse::Read) | None => {}
            }
        }

        self.credit = (self.credit + earned).min(WINDOW_MAX);
        earned > 0
    }

    /// Returns the blocks to fetch for a reader of the entry at this position. They are at most
    /// `window` bytes ahead of the reader.
    pub(crate) fn guess(
        &mut self,
        tree: &Tree<impl AsRef<[u8]>>,
        position: usize,
        window: u64,
    ) -> Vec<TreeBlock> {
        let group = self.groups.partition_point(|group| group.end <= position);
        let Some(group) = self.groups.get(group).filter(|it| it.contains(&position)) else {
            return Vec::new();
        };

        let entries = tree.entries();
        let extension = extension_of(tree.name(&entries[position]));
        let following = entries[position + 1..group.end].iter().take(ENTRIES_MAX);
        let similar = following.filter(|entry| {
            entry.kind() == EntryKind::File && extension_of(tree.name(entry)) == extension
        });

        let mut guessed = Vec::new();
        let mut lead = 0;
        let mut previous = None;
        for block in similar.flat_map(|entry| blocks_of(entry, 0, GUESS_SIZE_MAX)) {
            if previous.replace(block) == Some(block) {
                continue;
            }
            let size = size_of(tree, block);
            let is_new = !self.blocks.contains_key(&block);
            lead += size;
            if lead > window || is_new && size > self.credit {
                break;
            }

            if is_new {
                self.credit -= size;
                self.blocks.insert(block, BlockUse::Guessed);
                guessed.push(block);
            }
        }
        guessed
    }
}

fn size_of(tree: &Tree<impl AsRef<[u8]>>, (file, block): TreeBlock) -> u64 {
    let length = tree.files()[file as usize].length.get();
    length.saturating_sub(u64::from(block) * BLOCK).min(BLOCK)
}

/// The extension of a file name, or empty if it has none. Digits are a version or a number, as in
/// `libz.so.1` and `part.003`.
fn extension_of(name: &[u8]) -> &[u8] {
    let parts = name.split(|byte| *byte == b'.').skip(1);
    let words = parts.filter(|part| !part.iter().all(u8::is_ascii_digit));
    words.last().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use content::tree::TreeWriter;

    use super::*;

    const FILES: usize = 1_000;
    const LENGTH: u64 = 100_000;

    /// Reads the files at these positions of one directory. Returns the number of misses, and of
    /// the files that were fetched.
    fn read(positions: impl Iterator<Item = usize>) -> (usize, usize) {
        let mut writer = TreeWriter::new(0);
        writer.open_directory(0);
        for number in 0..FILES {
            let hash = content::hash_bytes(&number.to_le_bytes());
            let stored = writer.add_stored(hash, LENGTH);
            let entry = writer.add_file(format!("{number:04}.jpg").as_bytes(), 0, 0o644, LENGTH);
            writer.set_content(entry, hash, Some((stored, 0)));
        }
        writer.close_directory(0);
        let tree = Tree::decode(writer.finish()).expect("it is valid");

        let mut neighbours = Neighbours::new(&tree, LayerRole::Other);
        let mut fetched = BTreeSet::new();
        let mut misses = 0;
        for position in positions {
            let is_miss = fetched.insert((position as u32, 0));
            misses += usize::from(is_miss);
            if neighbours.note_read(&tree, &tree.entries()[position + 1], (0, LENGTH), is_miss) {
                fetched.extend(neighbours.guess(&tree, position + 1, WINDOW_MAX));
            }
        }
        (misses, fetched.len())
    }

    #[test]
    fn a_reader_of_all_files_soon_misses_none() {
        assert_eq!(read(0..FILES), (2, FILES));
    }

    #[test]
    fn wrong_guesses_cost_at_most_half_of_what_is_read() {
        assert_eq!(read(0..1), (1, 1));
        assert_eq!(read((0..FILES).step_by(10)), (100, 150));
    }

    #[test]
    fn guesses_end_soon_after_the_reader_has_stopped_using_them() {
        let (_, fetched) = read(0..300);
        assert!(fetched as u64 <= 300 + WINDOW_MAX / LENGTH, "{fetched}");
    }
}
