//! Writes a tree to disk as a plain directory, for cases in which it is not mounted.
//!
//! Directories and symlinks are created first, then the files, pack by pack so that each pack is
//! read once. The directories' times are set last, because creating files changes them.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use wire::EntryKind;

use crate::tree::{Entry, PACK_SIZE_MAX, Tree, TreeFile};
use crate::{DirectoryEntry, DirectoryHandle, StoredRange, hash_bytes, set_attributes};

/// Reads and writes the files of a tree for [`write_tree`].
pub trait WriteTree {
    type Error;

    /// Returns the verified content of a pack.
    fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, Self::Error>;

    /// Writes an entry to `to`, with its mode and times. Used if the entry's content is all of
    /// `file`, or if `file` is too large to be read as a pack. `path` is for error messages.
    fn write_large(
        &mut self,
        file: &TreeFile,
        entry: &Entry,
        to: &DirectoryEntry,
        path: &Path,
    ) -> Result<(), Self::Error>;

    /// Writes an entry with the content `bytes` to `to`, with its mode and times.
    fn write_piece(&mut self, bytes: &[u8], entry: &Entry, to: &DirectoryEntry) -> io::Result<()>;

    /// Converts an I/O error at `path`.
    fn failed(&self, path: &Path, error: io::Error) -> Self::Error;
}

/// Writes `tree` into the empty directory `root`, whose path for error messages is `shown`.
pub fn write_tree<B: AsRef<[u8]>, W: WriteTree>(
    tree: &Tree<B>,
    root: &DirectoryHandle,
    shown: &Path,
    to: &mut W,
) -> Result<(), W::Error> {
    let destination = Destination {
        tree,
        parents: parents(tree),
        root,
        shown,
    };
    destination.create_entries(to)?;
    destination.write_files(to)?;
    destination.finish_directories(to)
}

/// Returns the ranges that [`write_tree`] reads, in order: one for each call to `read_pack` or
/// `write_large`.
pub fn ranges_of_tree<B: AsRef<[u8]>>(tree: &Tree<B>) -> Vec<StoredRange> {
    let mut ranges = Vec::new();
    let mut pack_position = None;
    for (stored, at) in stored_entries(tree) {
        let entry = &tree.entries()[at];
        let file = &tree.files()[stored as usize];

        if !is_packed(entry, file) {
            ranges.push(StoredRange::of_entry(entry, file));
        } else if pack_position.replace(stored) != Some(stored) {
            ranges.push(StoredRange::of_file(file.hash, file.length.get()));
        }
    }
    ranges
}

/// Returns a sorted list with one pair for each non-empty file: the index of its stored file and
/// the index of its entry.
fn stored_entries<B: AsRef<[u8]>>(tree: &Tree<B>) -> Vec<(u32, usize)> {
    let mut files = Vec::new();
    for (at, entry) in tree.entries().iter().enumerate() {
        files.extend(entry.place().map(|(stored, _)| (stored, at)));
    }
    files.sort_unstable();
    files
}

/// A tree, and the directory into which it is written.
struct Destination<'a, B> {
    tree: &'a Tree<B>,
    /// The position of each entry's parent directory.
    parents: Vec<u32>,
    root: &'a DirectoryHandle,
    /// The path of `root` in error messages.
    shown: &'a Path,
}

impl<B: AsRef<[u8]>> Destination<'_, B> {
    /// Creates directories, symlinks and empty files.
    fn create_entries<W: WriteTree>(&self, to: &mut W) -> Result<(), W::Error> {
        for (at, entry) in self.tree.entries().iter().enumerate().skip(1) {
            if entry.place().is_some() {
                continue;
            }

            let written = self.place(at).and_then(|place| match entry.kind() {
                EntryKind::Directory => place.create_directory().map(drop),
                EntryKind::Symlink => {
                    place.create_symlink(self.tree.target(entry), entry.modified())
                }
                EntryKind::File => to.write_piece(&[], entry, &place),
            });
            written.map_err(|error| self.failed(to, at, error))?;
        }
        Ok(())
    }

    /// Writes the other files, pack by pack.
    fn write_files<W: WriteTree>(&self, to: &mut W) -> Result<(), W::Error> {
        let mut pack = Vec::new();
        let mut pack_position = None;
        for (stored, at) in stored_entries(self.tree) {
            let entry = &self.tree.entries()[at];
            let file = &self.tree.files()[stored as usize];
            let place = self.place(at).map_err(|error| self.failed(to, at, error))?;
            if !is_packed(entry, file) {
                to.write_large(file, entry, &place, &self.path_from(self.shown, at))?;
                continue;
            }

            if pack_position.replace(stored) != Some(stored) {
                pack = to.read_pack(file)?;
            }
            verified_piece(&pack, entry)
                .and_then(|bytes| to.write_piece(bytes, entry, &place))
                .map_err(|error| self.failed(to, at, error))?;
        }
        Ok(())
    }

    /// Sets the modes and times of all directories, the deepest first.
    fn finish_directories<W: WriteTree>(&self, to: &W) -> Result<(), W::Error> {
        for (at, entry) in self.tree.entries().iter().enumerate().rev() {
            if entry.kind() == EntryKind::Directory {
                self.finish_directory(at, entry)
                    .map_err(|error| self.failed(to, at, error))?;
            }
        }
        Ok(())
    }

    fn finish_directory(&self, at: usize, entry: &Entry) -> io::Result<()> {
        let directory = if at == 0 {
            self.root.as_file()?
        } else {
            self.place(at)?.open()?
        };

        // The owner must be able to read the directory and delete its contents.
        set_attributes(&directory, entry.mode() | 0o700, entry.modified())
    }

    fn place(&self, at: usize) -> io::Result<DirectoryEntry> {
        let path = self.path_from(Path::new(""), at);
        self.root.entry(path)
    }

    fn path_from(&self, start: &Path, at: usize) -> PathBuf {
        let entries = self.tree.entries();
        entry_path(start, &self.parents, |at| self.tree.name(&entries[at]), at)
    }

    fn failed<W: WriteTree>(&self, to: &W, at: usize, error: io::Error) -> W::Error {
        to.failed(&self.path_from(self.shown, at), error)
    }
}

/// Returns true if an entry is a part of a stored file that is small enough to be read at once.
fn is_packed(entry: &Entry, file: &TreeFile) -> bool {
    entry.length() != file.length.get() && file.length.get() <= PACK_SIZE_MAX
}

/// Returns the content of an entry in its pack. Fails if it does not have the entry's hash.
fn verified_piece<'a>(pack: &'a [u8], entry: &Entry) -> io::Result<&'a [u8]> {
    let begin = entry.place().map_or(0, |(_, begin)| begin) as usize;
    match pack.get(begin..begin + entry.length() as usize) {
        Some(bytes) if hash_bytes(bytes) == entry.hash() => Ok(bytes),
        Some(_) | None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the content does not match the hash in the tree",
        )),
    }
}

/// Writes a new file with the entry's mode and time.
pub fn write_entry(bytes: &[u8], entry: &Entry, to: &DirectoryEntry) -> io::Result<()> {
    to.write_file(entry.mode(), entry.modified(), |file| file.write_all(bytes))
}

/// Returns the parent directory of each entry; the root is its own parent.
fn parents<B: AsRef<[u8]>>(tree: &Tree<B>) -> Vec<u32> {
    let mut parents = vec![0; tree.entries().len()];
    for (at, entry) in tree.entries().iter().enumerate() {
        parents[tree.children(entry)].fill(at as u32);
    }
    parents
}

/// Builds the path of an entry below `root`. `parents` holds the position of each entry's parent
/// directory, and `name` returns an entry's name.
pub fn entry_path<'a>(
    root: &Path,
    parents: &[u32],
    name: impl Fn(usize) -> &'a [u8],
    mut entry: usize,
) -> PathBuf {
    let mut names = Vec::new();
    while entry != 0 {
        names.push(name(entry));
        entry = parents[entry] as usize;
    }
    let mut path = root.to_owned();
    for name in names.iter().rev() {
        path.push(std::ffi::OsStr::from_bytes(name));
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::TreeWriter;
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use wire::Hash;

    fn write_new<W: WriteTree>(
        tree: &Tree<Vec<u8>>,
        root: &Path,
        to: &mut W,
    ) -> Result<(), W::Error> {
        let created = std::fs::create_dir(root).and_then(|()| DirectoryHandle::open(root));
        write_tree(
            tree,
            &created.map_err(|error| to.failed(root, error))?,
            root,
            to,
        )
    }

    /// Stored files by position.
    struct Contents(Vec<Vec<u8>>, Vec<Hash>);

    impl Contents {
        fn bytes(&self, file: &TreeFile) -> &[u8] {
            &self.0[self
                .1
                .iter()
                .position(|hash| *hash == file.hash)
                .expect("permitted")]
        }
    }

    impl WriteTree for Contents {
        type Error = io::Error;

        fn read_pack(&mut self, pack: &TreeFile) -> io::Result<Vec<u8>> {
            self.1.push(pack.hash);
            self.0.push(Vec::new());
            Ok(self.bytes(pack).to_vec())
        }

        fn write_large(
            &mut self,
            file: &TreeFile,
            entry: &Entry,
            to: &DirectoryEntry,
            path: &Path,
        ) -> io::Result<()> {
            write_entry(self.bytes(file), entry, to).map_err(|error| self.failed(path, error))
        }

        fn write_piece(
            &mut self,
            bytes: &[u8],
            entry: &Entry,
            to: &DirectoryEntry,
        ) -> io::Result<()> {
            write_entry(bytes, entry, to)
        }

        fn failed(&self, path: &Path, error: io::Error) -> io::Error {
            io::Error::other(format!("{}: {error}", path.display()))
        }
    }

    /// Builds a tree with two packs whose files alternate, a whole file, an empty one, a symlink
    /// and directories.
    fn a_tree(second: &[u8]) -> (Tree<Vec<u8>>, Contents) {
        let contents = vec![b"onethree".to_vec(), b"twofour".to_vec(), b"whole".to_vec()];
        let hashes: Vec<Hash> = contents.iter().map(|bytes| hash_bytes(bytes)).collect();
        let at = |s| wire::EntryTime { s, ns: 5 };
        let mut to = TreeWriter::new(at(1_000_000_000));
        for (bytes, hash) in contents.iter().zip(&hashes) {
            to.add_stored(*hash, bytes.len() as u64);
        }

        to.open_directory(0);
        let sub = to.add_directory(b"a \n\xff", at(7), 0o750);
        to.add_symlink(b"link", at(8), b"a \n\xff/2");
        let empty = to.add_file(b"nothing", at(9), 0o600, 0);
        let whole = to.add_file(b"tool", at(10), 0o755, 5);
        to.close_directory(0);

        to.open_directory(sub);
        let pieces: Vec<usize> = [(b"1", 3), (b"2", 3), (b"3", 5), (b"4", 4)]
            .map(|(name, length)| to.add_file(name, at(-5), 0o444, length))
            .into();
        to.close_directory(sub);

        to.set_content(empty, hash_bytes(b""), None);
        to.set_content(whole, hashes[2], Some((2, 0)));
        for (at, (bytes, place)) in [
            (&b"one"[..], (0, 0)),
            (second, (1, 0)),
            (b"three", (0, 3)),
            (b"four", (1, 3)),
        ]
        .into_iter()
        .enumerate()
        {
            to.set_content(pieces[at], hash_bytes(bytes), Some(place));
        }
        (
            Tree::decode(to.finish()).expect("valid"),
            Contents(contents, hashes),
        )
    }

    #[test]
    fn a_tree_is_written_with_names_modes_symlinks_and_times() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("tree");
        let (tree, mut contents) = a_tree(b"two");
        write_new(&tree, &root, &mut contents).expect("written");
        assert_eq!(contents.0.len(), 5, "each pack is read once");

        let sub = root.join(std::ffi::OsStr::from_bytes(b"a \n\xff"));
        let read = |name: &str| fs::read(sub.join(name)).expect("found");
        assert_eq!(
            ["1", "2", "3", "4"].map(read),
            [&b"one"[..], b"two", b"three", b"four"]
        );
        assert_eq!(fs::read(root.join("link")).expect("found"), b"two");
        assert_eq!(fs::read(root.join("nothing")).expect("found"), b"");

        let mtime = |path: &Path| path.symlink_metadata().expect("found").mtime();
        let times = [
            &root,
            &sub,
            &root.join("link"),
            &root.join("tool"),
            &sub.join("1"),
        ]
        .map(|path| mtime(path));
        assert_eq!(times, [1_000_000_000, 7, 8, 10, -5]);

        let mode = |path: &Path| path.metadata().expect("found").mode() & 0o777;
        assert_eq!(
            [&root.join("tool"), &sub.join("1"), &sub].map(|path| mode(path)),
            [0o755, 0o444, 0o750]
        );
        assert_eq!(root.join("tool").metadata().expect("found").mtime_nsec(), 5);

        assert!(
            write_new(&tree, &root, &mut contents)
                .is_err_and(|why| why.to_string().contains("File exists"))
        );
    }

    #[test]
    fn wrong_content_is_an_error_with_the_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let (tree, mut contents) = a_tree(b"TWO");
        let why =
            write_new(&tree, &dir.path().join("tree"), &mut contents).expect_err("wrong content");
        assert!(
            why.to_string().contains("/2: the content does not match"),
            "{why}"
        );
    }
}
