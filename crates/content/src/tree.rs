//! Writes a tree to disk as a plain directory, for cases in which it is not mounted.
//!
//! Directories and links are created first, then the files, pack by pack so that each pack is read once. The
//! directories' times are set last, because creating files changes them.

use std::fs::{File, FileTimes, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wire::tree::{Entry, EntryKind, EntryTime, PACK_SIZE_MAX, Tree, TreeFile};

use crate::{DirectoryEntry, DirectoryHandle, hash_bytes};

/// Reads and writes the files of a tree for [`write_tree`].
pub trait WriteTree {
    type Error;

    /// Returns the verified content of a pack.
    fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, Self::Error>;

    /// Writes an entry to `to`, with its mode and times. Used if the entry's content is all of `file`, or if `file`
    /// is too large to be read as a pack. `path` is for error messages.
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
    let entries = tree.entries();
    let parents = parents(tree);
    let path_from = |start: &Path, at: usize| {
        entry_path(start, &parents, |entry| tree.name(&entries[entry]), at)
    };
    let path = |at: usize| path_from(shown, at);
    let place = |at: usize| root.entry(path_from(Path::new(""), at).as_os_str().as_bytes());
    let mut files: Vec<(u32, usize)> = Vec::new();
    for (at, entry) in entries.iter().enumerate().skip(1) {
        let written = match (entry.kind(), entry.place()) {
            (EntryKind::Directory, _) => place(at)
                .and_then(|place| place.create_directory())
                .map(drop),
            (EntryKind::Symlink, _) => {
                place(at).and_then(|it| it.create_link(tree.target(entry), entry.modified()))
            }
            (EntryKind::File, None) => {
                place(at).and_then(|place| to.write_piece(&[], entry, &place))
            }
            (EntryKind::File, Some((stored, _))) => {
                files.push((stored, at));
                Ok(())
            }
        };
        written.map_err(|error| to.failed(&path(at), error))?;
    }
    files.sort_unstable();
    let mut pack: (u32, Vec<u8>) = (u32::MAX, Vec::new());
    for (stored, at) in files {
        let (entry, file) = (&entries[at], &tree.files()[stored as usize]);
        let place = place(at).map_err(|error| to.failed(&path(at), error))?;
        if entry.length() == file.length.get() || file.length.get() > PACK_SIZE_MAX {
            to.write_large(file, entry, &place, &path(at))?;
            continue;
        }
        if pack.0 != stored {
            pack = (stored, to.read_pack(file)?);
        }
        let begin = entry.place().map_or(0, |(_, begin)| begin) as usize;
        let bytes = pack
            .1
            .get(begin..begin + entry.length() as usize)
            .filter(|bytes| hash_bytes(bytes) == entry.hash());
        let wrong = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the content does not match the hash in the tree",
            )
        };
        let written = bytes
            .ok_or_else(wrong)
            .and_then(|bytes| to.write_piece(bytes, entry, &place));
        written.map_err(|error| to.failed(&path(at), error))?;
    }
    for (at, entry) in entries
        .iter()
        .enumerate()
        .rev()
        .filter(|(_, entry)| entry.kind() == EntryKind::Directory)
    {
        let times = FileTimes::new().set_modified(time(entry.modified()));
        // Its owner must be able to read it and to delete what it contains.
        let mode = Permissions::from_mode(entry.mode() | 0o700);
        let directory = if at == 0 {
            root.as_file()
        } else {
            place(at).and_then(|place| place.open())
        };
        directory
            .and_then(|file| {
                file.set_permissions(mode)
                    .and_then(|()| file.set_times(times))
            })
            .map_err(|error| to.failed(&path(at), error))?;
    }
    Ok(())
}

/// Writes a new file with the entry's mode and time.
pub fn write_entry(bytes: &[u8], entry: &Entry, to: &DirectoryEntry) -> io::Result<()> {
    let mut file = to.create_file(0o600)?;
    file.write_all(bytes)?;
    finish_entry(&file, entry)
}

/// Sets the mode and time of a file that has the entry's content.
pub fn finish_entry(file: &File, entry: &Entry) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(entry.mode()))?;
    file.set_times(FileTimes::new().set_modified(time(entry.modified())))
}

/// The parent directory of each entry; the root is its own parent.
fn parents<B: AsRef<[u8]>>(tree: &Tree<B>) -> Vec<u32> {
    let mut parents = vec![0; tree.entries().len()];
    for (at, entry) in tree.entries().iter().enumerate() {
        parents[tree.children(entry)].fill(at as u32);
    }
    parents
}

/// Builds the path of an entry below `root`. `parents` holds the position of each entry's parent directory, and `name`
/// returns an entry's name.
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
    names
        .iter()
        .rev()
        .for_each(|name| path.push(std::ffi::OsStr::from_bytes(name)));
    path
}

/// The time as a `SystemTime`, or 1970 if that cannot represent it.
pub fn time(at: EntryTime) -> SystemTime {
    let distance = Duration::from_secs(at.s.unsigned_abs());
    let seconds = if at.s >= 0 {
        UNIX_EPOCH.checked_add(distance)
    } else {
        UNIX_EPOCH.checked_sub(distance)
    };
    seconds
        .and_then(|seconds| seconds.checked_add(Duration::from_nanos(at.ns.into())))
        .unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use wire::Hash;
    use wire::tree::TreeWriter;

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
        type Error = String;

        fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, String> {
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
        ) -> Result<(), String> {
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

        fn failed(&self, path: &Path, error: io::Error) -> String {
            format!("{}: {error}", path.display())
        }
    }

    /// Two packs whose files alternate, a whole file, an empty one, a link and directories.
    fn a_tree(second: &[u8]) -> (Tree<Vec<u8>>, Contents) {
        let contents = vec![b"onethree".to_vec(), b"twofour".to_vec(), b"whole".to_vec()];
        let hashes: Vec<Hash> = contents.iter().map(|bytes| hash_bytes(bytes)).collect();
        let at = |s| EntryTime { s, ns: 5 };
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
    fn a_tree_is_written_with_names_modes_links_and_times() {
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
            write_new(&tree, &root, &mut contents).is_err_and(|why| why.contains("File exists"))
        );
    }

    #[test]
    fn wrong_content_is_an_error_with_the_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let (tree, mut contents) = a_tree(b"TWO");
        let why =
            write_new(&tree, &dir.path().join("tree"), &mut contents).expect_err("wrong content");
        assert!(why.contains("/2: the content does not match"), "{why}");
    }
}
