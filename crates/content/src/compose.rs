//! Composes trees from results that are already stored. A tree only refers to the bytes, so nothing
//! is copied.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use wire::result::OutputEntry;
use wire::tree::{EntryTime, TreeWriter};
use wire::{EntryKind, FileAddress, FileId, Hash};

/// A result and its position in the tree.
#[derive(Clone, Copy, Debug)]
pub struct PlacedResult<'a> {
    pub path: &'a [u8],
    pub entry: &'a OutputEntry,
    /// The address of a file's content; `None` if it has no stored content.
    pub place: Option<FileAddress>,
}

/// Provides the information about stored files that is needed to compose a tree.
pub trait ComposeTree {
    type Error;

    /// Returns the hash and length of a whole stored file. Returns `None` if it is damaged, so that
    /// only parts of it can be read.
    fn describe(&mut self, file: FileId) -> Result<Option<(Hash, u64)>, Self::Error>;

    /// Stores the result at this position again as a separate file. Needed if the result is in a
    /// damaged file, or if it has holes, which trees do not support.
    fn store_again(&mut self, position: usize) -> Result<(Hash, u64), Self::Error>;
}

/// The entries of a directory, by name.
type Children<'a> = BTreeMap<&'a [u8], Node<'a>>;

/// A directory that is being composed, or one of the results in it, by position.
enum Node<'a> {
    Directory(Option<&'a OutputEntry>, Children<'a>),
    Leaf(usize, PlacedResult<'a>),
}

/// Returns the bytes of the tree, and the stored files that it lists.
pub fn compose_tree<C: ComposeTree>(
    results: &[PlacedResult<'_>],
    files: &mut C,
) -> Result<(Vec<u8>, Vec<FileId>), C::Error> {
    let mut root = BTreeMap::new();
    for (at, result) in results.iter().enumerate() {
        insert(&mut root, result.path, at, *result);
    }

    let mut composer = Composer {
        files,
        to: TreeWriter::new(0),
        stored: BTreeMap::new(),
    };
    let mut level = vec![(0, &root)];
    while !level.is_empty() {
        let mut below = Vec::new();
        for (at, children) in level {
            composer.to.open_directory(at);
            for (name, node) in children {
                if let Some(directory) = composer.add(name, node)? {
                    below.push(directory);
                }
            }
            composer.to.close_directory(at);
        }
        level = below;
    }

    Ok((composer.to.finish(), composer.stored.into_keys().collect()))
}

struct Composer<'c, C> {
    files: &'c mut C,
    to: TreeWriter,
    /// The position of each stored file in the tree.
    stored: BTreeMap<FileId, u32>,
}

impl<C: ComposeTree> Composer<'_, C> {
    /// Adds an entry. For a directory, returns its position and its children, which the caller adds
    /// later.
    fn add<'a, 'b>(
        &mut self,
        name: &[u8],
        node: &'b Node<'a>,
    ) -> Result<Option<(usize, &'b Children<'a>)>, C::Error> {
        let time = |entry: &OutputEntry| {
            let ns = entry.modified_ns;
            EntryTime {
                s: (ns / 1_000_000_000) as i64,
                ns: (ns % 1_000_000_000) as u32,
            }
        };

        let (position, PlacedResult { entry, place, .. }) = match node {
            Node::Directory(entry, children) => {
                let (time, mode) =
                    entry.map_or((0.into(), 0o755), |entry| (time(entry), entry.mode));
                return Ok(Some((self.to.add_directory(name, time, mode), children)));
            }
            Node::Leaf(position, result) => (*position, *result),
        };
        if entry.kind == EntryKind::Symlink {
            self.to.add_symlink(name, time(entry), &entry.target);
            return Ok(None);
        }

        let at = self
            .to
            .add_file(name, time(entry), entry.mode, entry.length);
        let place = match place.and_then(|place| Some((place.file, place.piece?.0))) {
            Some((file, offset)) if entry.holes.is_empty() => match self.stored.entry(file) {
                Entry::Occupied(known) => Some((*known.get(), offset)),
                Entry::Vacant(new) => match self.files.describe(file)? {
                    Some((hash, length)) => {
                        Some((*new.insert(self.to.add_stored(hash, length)), offset))
                    }
                    None => Some((self.store_again(position)?, 0)),
                },
            },
            None if entry.holes.is_empty() => None,
            _ => Some((self.store_again(position)?, 0)),
        };
        self.to.set_content(at, entry.hash, place);
        Ok(None)
    }

    /// Returns the position of the new file.
    fn store_again(&mut self, position: usize) -> Result<u32, C::Error> {
        let (hash, length) = self.files.store_again(position)?;
        Ok(*self
            .stored
            .entry(FileId::of(hash))
            .or_insert_with(|| self.to.add_stored(hash, length)))
    }
}

fn insert<'a>(
    directory: &mut Children<'a>,
    path: &'a [u8],
    position: usize,
    result: PlacedResult<'a>,
) {
    let Some(at) = path.iter().position(|byte| *byte == b'/') else {
        if result.entry.kind != EntryKind::Directory {
            directory.insert(path, Node::Leaf(position, result));
            return;
        }
        match directory
            .entry(path)
            .or_insert_with(|| Node::Directory(None, BTreeMap::new()))
        {
            Node::Directory(own, _) => *own = Some(result.entry),
            Node::Leaf(..) => {}
        }
        return;
    };
    let name = &path[..at];
    let rest = &path[at + 1..];
    // A file cannot have entries below it. A worker's index that lists some is invalid.
    if let Node::Directory(_, children) = directory
        .entry(name)
        .or_insert_with(|| Node::Directory(None, BTreeMap::new()))
    {
        insert(children, rest, position, result);
    }
}
