//! Composes trees from results that are already stored. A tree only refers to the bytes, so nothing
//! is copied.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use wire::result::OutputEntry;
use wire::{EntryKind, EntryTime, FileAddress, FileId, Hash};

use crate::tree::TreeWriter;

/// A result and its position in the tree.
#[derive(Clone, Copy, Debug)]
pub struct PlacedResult<'a> {
    pub path: &'a [u8],
    pub entry: &'a OutputEntry,
    /// The address of a file's content; `None` if it has no stored content.
    pub place: Option<FileAddress>,
}

/// The entries of a directory, by name.
type Children<'a> = BTreeMap<&'a [u8], Node<'a>>;

/// A directory that is being composed, or one of the results in it.
enum Node<'a> {
    Directory(Option<&'a OutputEntry>, Children<'a>),
    Leaf(PlacedResult<'a>),
}

/// Returns the bytes of the tree. `describe` returns the hash and length of a whole stored file.
///
/// Trees do not support holes, so a sparse result refers to a file with its whole content, which
/// the caller has to provide.
pub fn compose_tree<E>(
    results: &[PlacedResult<'_>],
    describe: impl FnMut(FileId) -> Result<(Hash, u64), E>,
) -> Result<Vec<u8>, E> {
    let mut root = BTreeMap::new();
    for result in results {
        insert(&mut root, result.path, *result);
    }

    let mut composer = Composer {
        describe,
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

    Ok(composer.to.finish())
}

struct Composer<D> {
    describe: D,
    to: TreeWriter,
    /// The position of each stored file in the tree.
    stored: BTreeMap<FileId, u32>,
}

impl<E, D: FnMut(FileId) -> Result<(Hash, u64), E>> Composer<D> {
    /// Adds an entry. For a directory, returns its position and its children, which the caller adds
    /// later.
    fn add<'a, 'b>(
        &mut self,
        name: &[u8],
        node: &'b Node<'a>,
    ) -> Result<Option<(usize, &'b Children<'a>)>, E> {
        let time = |entry: &OutputEntry| {
            let ns = entry.modified_ns;
            EntryTime {
                s: (ns / 1_000_000_000) as i64,
                ns: (ns % 1_000_000_000) as u32,
            }
        };

        let PlacedResult { entry, place, .. } = match node {
            Node::Directory(entry, children) => {
                let (time, mode) =
                    entry.map_or((0.into(), 0o755), |entry| (time(entry), entry.mode));
                return Ok(Some((self.to.add_directory(name, time, mode), children)));
            }
            Node::Leaf(result) => *result,
        };
        if entry.kind == EntryKind::Symlink {
            self.to.add_symlink(name, time(entry), &entry.target);
            return Ok(None);
        }

        let at = self
            .to
            .add_file(name, time(entry), entry.mode, entry.length);
        let place = match place.and_then(|place| Some((place.file, place.piece?.0))) {
            _ if !entry.holes.is_empty() => {
                let known = self.stored.entry(FileId::of(entry.hash));
                let whole = known.or_insert_with(|| self.to.add_stored(entry.hash, entry.length));
                Some((*whole, 0))
            }
            Some((file, offset)) => match self.stored.entry(file) {
                Entry::Occupied(known) => Some((*known.get(), offset)),
                Entry::Vacant(new) => {
                    let (hash, length) = (self.describe)(file)?;
                    Some((*new.insert(self.to.add_stored(hash, length)), offset))
                }
            },
            None => None,
        };
        self.to.set_content(at, entry.hash, place);
        Ok(None)
    }
}

fn insert<'a>(directory: &mut Children<'a>, path: &'a [u8], result: PlacedResult<'a>) {
    let Some(at) = path.iter().position(|byte| *byte == b'/') else {
        if result.entry.kind != EntryKind::Directory {
            directory.insert(path, Node::Leaf(result));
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
        insert(children, rest, result);
    }
}
