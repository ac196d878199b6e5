//! Stores local directories as trees, and writes stored trees as local directories.
//!
//! A tree lists the entries of a directory. Small files are concatenated into packs. Everything is hashed before the
//! first byte is sent, so each file is read twice, and large files are never held in memory. The tree itself is stored
//! last, so a stored tree implies that all its files are stored.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use content::{
    DirectoryEntry, DirectoryHandle, Hasher, Source, SourcePart, WriteTree, entry_path, finish_entry, hash_bytes,
    write_entry, write_tree,
};
use wire::tree::{
    DEPTH_MAX, ENTRIES_MAX, Entry, EntryKind, EntryTime, PACK_SIZE_MAX, PACKED_SIZE_MAX, SIZE_MAX, Tree, TreeFile,
    TreeWriter,
};
use wire::{FileAddress, FileId, Hash};

use crate::batch::{Staged, Trust};
use crate::error::put_failed;
use crate::file::whole;
use crate::{ClientError, Connection, ReadError};

/// The file that lists the paths to exclude when its directory is stored.
const IGNORE_FILE: &str = ".zgignore";

/// A local directory, as it was when it was read.
#[derive(Debug)]
pub struct LocalTree {
    root: PathBuf,
    /// For each entry, the index of its parent directory.
    parents: Vec<u32>,
    tree: Tree<Vec<u8>>,
    hash: Hash,
    contents: Vec<JoinedContent>,
}

/// A selection of paths in a directory, keyed by their first component. `None` = everything below that name.
#[derive(Debug, Default)]
pub struct PathSet(pub BTreeMap<Vec<u8>, Option<PathSet>>);

impl PathSet {
    /// Adds a path, and everything below it. It must be relative, without `.` and `..`.
    pub fn add(&mut self, path: &Path) {
        let mut set = self;
        let mut names = path.iter().peekable();
        while let Some(name) = names.next() {
            let below = set.0.entry(name.as_bytes().to_vec()).or_insert_with(|| Some(PathSet::default()));
            if names.peek().is_none() {
                *below = None;
            }
            match below {
                Some(below) => set = below,
                None => return,
            }
        }
    }
}

/// How to read a directory.
#[derive(Clone, Debug, Default)]
pub struct TreeOptions {
    /// Patterns to exclude, in the format of `.gitignore`.
    pub exclude: Vec<String>,
    /// Whether to store the targets of symlinks instead of the links.
    pub follow: bool,
}

/// A file to store: the concatenated contents of some entries.
#[derive(Debug)]
struct JoinedContent {
    hash: Hash,
    length: u64,
    entries: Vec<u32>,
}

impl LocalTree {
    /// Walks the directory at `root` and reads its files.
    pub fn read(root: &Path) -> Result<Self, ClientError> {
        Self::read_with(root, &TreeOptions::default())
    }

    pub fn read_with(root: &Path, options: &TreeOptions) -> Result<Self, ClientError> {
        Self::of_walk(root, Walk::new(root, options)?)
    }

    /// Like `read`, for a part of the directory. Selected symlinks are followed.
    pub fn read_part(root: &Path, part: PathSet) -> Result<Self, ClientError> {
        let mut walk = Walk::new(root, &TreeOptions::default())?;
        walk.parts.insert(0, part);
        Self::of_walk(root, walk)
    }

    fn of_walk(root: &Path, mut walk: Walk<'_>) -> Result<Self, ClientError> {
        walk.list_all()?;
        let contents = walk.pack_all()?;
        let bytes = walk.to.finish();
        let hash = hash_bytes(&bytes);
        let tree = Tree::decode(bytes).map_err(|error| not_storable(root, error.to_string()))?;
        Ok(Self { root: root.to_owned(), parents: walk.parents, tree, hash, contents })
    }

    /// The tree as a file to store.
    pub fn staged(&self) -> Staged {
        Staged { is_tree: true, ..whole(self.hash, self.tree.bytes().len() as u64) }
    }

    pub fn tree(&self) -> &Tree<Vec<u8>> {
        &self.tree
    }

    /// Bytes to store if nothing is stored yet, including the tree.
    pub fn stored_length(&self) -> u64 {
        self.contents.iter().map(|content| content.length).sum::<u64>() + self.staged().length
    }

    fn source(&self, content: &JoinedContent) -> Source {
        let part = |entry: &u32| {
            let name = |at: usize| self.tree.name(&self.tree.entries()[at]);
            let path = entry_path(&self.root, &self.parents, name, *entry as usize);
            SourcePart::File { path, offset: 0, length: self.tree.entries()[*entry as usize].length() }
        };
        Source::new(content.entries.iter().map(part).collect())
    }
}

/// Builds a tree while walking a directory.
struct Walk<'a> {
    root: &'a Path,
    to: TreeWriter,
    parents: Vec<u32>,
    depths: Vec<u16>,
    /// The selected paths of partly added directories, by directory index. Other directories are added completely.
    parts: BTreeMap<usize, PathSet>,
    /// Patterns of files that are not stored.
    ignored: Gitignore,
    follows_links: bool,
}

impl<'a> Walk<'a> {
    fn new(root: &'a Path, options: &TreeOptions) -> Result<Self, ClientError> {
        let metadata = root.metadata().map_err(|error| ClientError::local(root.display(), error))?;
        let to = TreeWriter::new(modified(&metadata));
        let ignored = ignored(root, &options.exclude)?;
        let (parents, depths, parts) = (vec![0], vec![0], BTreeMap::new());
        Ok(Self { root, to, parents, depths, parts, ignored, follows_links: options.follow })
    }

    fn path(&self, entry: usize) -> PathBuf {
        entry_path(self.root, &self.parents, |at| self.to.name(at), entry)
    }

    fn list_all(&mut self) -> Result<(), ClientError> {
        let mut at = 0;
        while at < self.to.len() {
            if self.to.entry(at).kind() == EntryKind::Directory {
                self.list(at)?;
            }
            at += 1;
        }
        Ok(())
    }

    /// Adds the entries of a directory.
    fn list(&mut self, directory: usize) -> Result<(), ClientError> {
        let path = self.path(directory);
        let failed = |error: io::Error| ClientError::local(path.display(), error);
        let depth = self.depths[directory];
        if usize::from(depth) >= DEPTH_MAX {
            return Err(not_storable(&path, format!("more than {DEPTH_MAX} nested directories")));
        }
        let mut children: Vec<(Vec<u8>, Metadata)> = Vec::new();
        let mut part = self.parts.remove(&directory);
        if let Some(part) = &part {
            for name in part.0.keys() {
                let child = path.join(OsStr::from_bytes(name));
                let metadata = child.metadata().map_err(|error| ClientError::local(child.display(), error))?;
                children.push((name.clone(), metadata));
            }
        } else {
            for child in fs::read_dir(&path).map_err(failed)? {
                let child = child.map_err(failed)?;
                let inner = child.path();
                let inner = inner.strip_prefix(self.root).expect("it is below the root");
                if self.ignored.matched(inner, false).is_ignore() {
                    continue;
                }
                // `DirEntry::metadata` does not follow links.
                let metadata = if self.follows_links { child.path().metadata() } else { child.metadata() };
                let metadata = metadata.map_err(|error| ClientError::local(child.path().display(), error))?;
                if !self.ignored.matched(inner, metadata.is_dir()).is_ignore() {
                    children.push((child.file_name().into_vec(), metadata));
                }
            }
        }
        if self.to.len() + children.len() > ENTRIES_MAX {
            return Err(not_storable(self.root, format!("more than {ENTRIES_MAX} entries")));
        }
        children.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.to.open_directory(directory);
        for (name, metadata) in &children {
            if let Some(below) = part.as_mut().and_then(|part| part.0.remove(name)).flatten() {
                self.parts.insert(self.to.len(), below);
            }
            self.add(&path, name, metadata)?;
            self.parents.push(directory as u32);
            self.depths.push(depth + 1);
        }
        self.to.close_directory(directory);
        Ok(())
    }

    fn add(&mut self, directory: &Path, name: &[u8], metadata: &Metadata) -> Result<(), ClientError> {
        let path = || directory.join(OsStr::from_bytes(name));
        let (kind, modified, mode) = (metadata.file_type(), modified(metadata), metadata.permissions().mode());
        if kind.is_dir() {
            self.to.add_directory(name, modified, mode);
        } else if kind.is_file() {
            self.to.add_file(name, modified, mode, metadata.len());
        } else if kind.is_symlink() {
            let target = fs::read_link(path()).map_err(|error| ClientError::local(path().display(), error))?;
            self.to.add_symlink(name, modified, target.as_os_str().as_bytes());
        } else {
            let what = match () {
                () if kind.is_socket() => "a socket",
                () if kind.is_fifo() => "a pipe",
                () => "a device",
            };
            let why = format!("{what}; only files, directories and symlinks can be stored");
            return Err(not_storable(&path(), why));
        }
        Ok(())
    }

    /// Reads all files, assigns them to packs, and returns the files to store. Equal files are stored once.
    fn pack_all(&mut self) -> Result<Vec<JoinedContent>, ClientError> {
        let mut packing = Packing::default();
        for entry in 0..self.to.len() {
            if self.to.entry(entry).kind() == EntryKind::File {
                let path = self.path(entry);
                packing.add(&mut self.to, entry, &path)?;
            }
        }
        packing.close(&mut self.to);
        Ok(packing.contents)
    }
}

/// Assigns files to packs.
#[derive(Default)]
struct Packing {
    contents: Vec<JoinedContent>,
    /// For each content hash, the index of the stored file that holds the content, and the offset in that file.
    places: BTreeMap<Hash, (u32, u64)>,
    /// The pack being filled, with its index among the tree's files.
    open: Option<(u32, Hasher, JoinedContent)>,
}

impl Packing {
    fn add(&mut self, to: &mut TreeWriter, entry: usize, path: &Path) -> Result<(), ClientError> {
        let length = to.entry(entry).length();
        if length == 0 {
            to.set_content(entry, hash_bytes(b""), None);
            return Ok(());
        }
        if length > PACKED_SIZE_MAX {
            let mut source = Source::of_file(path).map_err(put_failed)?;
            if source.length() != length {
                return Err(changed(path));
            }
            let hash = source.hash().map_err(put_failed)?;
            let place = *self.places.entry(hash).or_insert_with(|| {
                self.contents.push(JoinedContent { hash, length, entries: vec![entry as u32] });
                (to.add_stored(hash, length), 0)
            });
            to.set_content(entry, hash, Some(place));
            return Ok(());
        }
        let mut bytes = Vec::with_capacity(length as usize + 1);
        let read = File::open(path).and_then(|file| file.take(length + 1).read_to_end(&mut bytes));
        read.map_err(|error| ClientError::local(path.display(), error))?;
        if bytes.len() as u64 != length {
            return Err(changed(path));
        }
        let hash = hash_bytes(&bytes);
        if let Some(place) = self.places.get(&hash) {
            to.set_content(entry, hash, Some(*place));
            return Ok(());
        }
        if self.open.as_ref().is_some_and(|(.., pack)| pack.length + length > PACK_SIZE_MAX) {
            self.close(to);
        }
        let (stored, hasher, pack) = self.open.get_or_insert_with(|| {
            let pack = JoinedContent { hash: Hash::NIL, length: 0, entries: Vec::new() };
            (to.add_stored(Hash::NIL, 0), Hasher::default(), pack)
        });
        hasher.update(&bytes);
        let place = (*stored, pack.length);
        pack.entries.push(entry as u32);
        pack.length += length;
        self.places.insert(hash, place);
        to.set_content(entry, hash, Some(place));
        Ok(())
    }

    fn close(&mut self, to: &mut TreeWriter) {
        if let Some((stored, hasher, mut pack)) = self.open.take() {
            pack.hash = hasher.finish();
            to.set_stored(stored, pack.hash, pack.length);
            self.contents.push(pack);
        }
    }
}

impl Connection {
    /// Stores the files of a directory that are not stored yet. Returns false if the tree was stored already.
    pub fn put_tree(&mut self, tree: &LocalTree, trust: Trust) -> Result<bool, ClientError> {
        let staged = tree.staged();
        self.begin_transfer(tree.stored_length());
        let parts: Vec<Staged> = tree.contents.iter().map(|content| whole(content.hash, content.length)).collect();
        let stored = self.store_each(&parts, &[], trust, |at| Ok(tree.source(&tree.contents[at])));
        let stored = stored.and_then(|_| {
            // Store the tree last, so that a stored tree implies that all its files are stored.
            let listed: Vec<FileId> = parts.iter().map(|part| part.file).collect();
            self.store_each(&[staged], &listed, trust, |_| Ok(Source::of_bytes(tree.tree.bytes().clone())))
        });
        self.end_transfer();
        stored.map(|is_new| is_new[0]).map_err(|error| match error {
            ClientError::Refused { code: wire::ErrorCode::HashMismatch, .. } => changed(&tree.root),
            other => other,
        })
    }

    /// Reads a stored tree.
    pub fn tree(&mut self, file: FileId, length: u64) -> Result<Tree<Vec<u8>>, ClientError> {
        if length > SIZE_MAX {
            return Err(ClientError::Protocol(format!("a tree has {length} bytes, the limit is {SIZE_MAX}")));
        }
        let bytes = self.read_bytes(FileAddress { file, piece: None })?;
        Tree::decode(bytes).map_err(|error| ClientError::Protocol(format!("{file}: {error}")))
    }

    /// Writes a stored tree as the new directory `root`. After an error, an incomplete directory may be left.
    pub fn get_tree(&mut self, tree: &Tree<Vec<u8>>, root: &Path) -> Result<(), ReadError> {
        let total = tree.files().iter().map(|file| file.length.get()).sum();
        let created = std::fs::create_dir(root).and_then(|()| DirectoryHandle::open(root));
        let directory = created.map_err(|error| ClientError::local(root.display(), error))?;
        self.begin_transfer(total);
        let written = write_tree(tree, &directory, root, &mut EntryFetcher { connection: self });
        self.end_transfer();
        written
    }
}

/// Fetches the contents of entries from storage.
struct EntryFetcher<'a> {
    connection: &'a mut Connection,
}

impl EntryFetcher<'_> {
    fn fetch(&mut self, file: &TreeFile, into: &mut dyn Write) -> Result<(), ReadError> {
        self.connection.read_whole(file.hash, file.length.get(), into)?;
        self.connection.add_transferred(file.length.get());
        Ok(())
    }
}

impl WriteTree for EntryFetcher<'_> {
    type Error = ReadError;

    fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        self.fetch(pack, &mut bytes)?;
        Ok(bytes)
    }

    fn write_large(
        &mut self,
        file: &TreeFile,
        entry: &Entry,
        to: &DirectoryEntry,
        path: &Path,
    ) -> Result<(), ReadError> {
        let mut to = to.create_file(0o600).map_err(|error| self.failed(path, error))?;
        if entry.length() == file.length.get() {
            self.fetch(file, &mut to)?;
        } else {
            let piece = Some((entry.place().map_or(0, |(_, offset)| offset), entry.length()));
            self.connection.read_to(FileAddress { file: file.file(), piece }, &mut to)?;
            self.connection.add_transferred(entry.length());
        }
        finish_entry(&to, entry).map_err(|error| self.failed(path, error))
    }

    fn write_piece(&mut self, bytes: &[u8], entry: &Entry, to: &DirectoryEntry) -> io::Result<()> {
        write_entry(bytes, entry, to)
    }

    fn failed(&self, path: &Path, error: io::Error) -> ReadError {
        ClientError::local(path.display(), error).into()
    }
}

/// The patterns of `.zgignore` in a directory and those of `exclude`, in the format of `.gitignore`.
fn ignored(root: &Path, exclude: &[String]) -> Result<Gitignore, ClientError> {
    let file = root.join(IGNORE_FILE);
    let mut patterns = GitignoreBuilder::new("");
    let failed = |what: String| move |error: ignore::Error| ClientError::Local { what, why: error.to_string() };
    if file.is_file() {
        patterns.add(&file).map_or(Ok(()), |error| Err(failed(file.display().to_string())(error)))?;
    }
    for pattern in exclude {
        patterns.add_line(None, pattern).map_err(failed(format!("pattern '{pattern}'")))?;
    }
    patterns.build().map_err(failed(file.display().to_string()))
}

fn modified(metadata: &Metadata) -> EntryTime {
    EntryTime { s: metadata.mtime(), ns: metadata.mtime_nsec() as u32 }
}

fn not_storable(path: &Path, why: String) -> ClientError {
    ClientError::NotStorable { path: path.to_owned(), why }
}

fn changed(path: &Path) -> ClientError {
    not_storable(path, "the content changed while it was read; try again".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use wire::bytes_text;

    fn a_directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("b/deep")).unwrap();
        fs::write(at("a\nb \u{e4}"), "same").unwrap();
        fs::write(at("b/deep/x"), "same").unwrap();
        fs::write(at("b/run"), "#!/bin/sh\n").unwrap();
        fs::set_permissions(at("b/run"), fs::Permissions::from_mode(0o750)).unwrap();
        fs::write(at("b/large"), vec![1; PACKED_SIZE_MAX as usize + 1]).unwrap();
        fs::write(at("b/edge"), vec![2; PACKED_SIZE_MAX as usize]).unwrap();
        fs::write(at("nothing"), "").unwrap();
        symlink("../a\nb \u{e4}", at("b/link")).unwrap();
        dir
    }

    #[test]
    fn small_files_are_packed_and_equal_files_are_stored_once() {
        let dir = a_directory();
        let local = LocalTree::read(dir.path()).unwrap();
        let tree = local.tree();
        let names: Vec<_> = tree.entries().iter().map(|entry| bytes_text(tree.name(entry))).collect();
        let text = |name: &str| bytes_text(name.as_bytes());
        let expected = ["", "a\nb \u{e4}", "b", "nothing", "deep", "edge", "large", "link", "run", "x"].map(text);
        assert_eq!(names, expected, "breadth first, sorted");
        assert_eq!(tree.files().len(), 2, "one pack and one large file: {:?}", tree.files());
        let place = |at: usize| tree.entries()[at].place();
        assert_eq!(place(1), place(9), "equal files share one place");
        assert_eq!(place(3), None);
        assert!(tree.entries()[8].is_executable() && !tree.entries()[1].is_executable());
        assert_eq!(tree.entries()[1].modified().s, dir.path().join("a\nb \u{e4}").metadata().unwrap().mtime());
        for content in &local.contents {
            assert_eq!(local.source(content).hash().unwrap(), content.hash);
        }
        assert_eq!(
            LocalTree::read(dir.path()).unwrap().staged(),
            local.staged(),
            "the same directory is the same tree"
        );
    }

    #[test]
    fn links_that_leave_the_directory_are_kept_and_ignored_files_left_out() {
        let dir = a_directory();
        symlink("/usr/bin/python3", dir.path().join("b/python")).unwrap();
        fs::write(dir.path().join(IGNORE_FILE), "deep/\n*rg*\n!b/edge\n").unwrap();
        let local = LocalTree::read(dir.path()).unwrap();
        let tree = local.tree();
        let names: Vec<_> = tree.entries().iter().map(|entry| bytes_text(tree.name(entry))).collect();
        assert!(names.iter().any(|name| name == "python") && names.iter().any(|name| name == "edge"), "{names:?}");
        assert!(!names.iter().any(|name| name == "deep" || name == "large"), "{names:?}");
        let python = tree.entries().iter().find(|entry| tree.name(entry) == b"python").unwrap();
        assert_eq!(tree.target(python), b"/usr/bin/python3");
    }

    #[test]
    fn only_the_selected_paths_of_a_directory_are_stored() {
        let dir = a_directory();
        symlink("/etc", dir.path().join("b/outside")).unwrap();
        let names = |paths: &[&str]| {
            let mut part = PathSet::default();
            paths.iter().for_each(|path| part.add(Path::new(path)));
            let local = LocalTree::read_part(dir.path(), part).unwrap();
            let tree = local.tree();
            let kind = |entry: &Entry| (bytes_text(tree.name(entry)), entry.kind());
            tree.entries().iter().skip(1).map(kind).collect::<Vec<_>>()
        };
        let (file, directory) = (EntryKind::File, EntryKind::Directory);
        let expected = [("b", directory), ("nothing", file), ("deep", directory), ("link", file), ("x", file)];
        let expected = expected.map(|(name, kind)| (name.to_owned(), kind));
        assert_eq!(names(&["nothing", "b/link", "b/deep/x", "b/link"]), expected);
        assert_eq!(names(&["b/deep/x", "nothing", "b/deep", "b/link"]), expected, "a directory includes its files");
        let mut missing = PathSet::default();
        missing.add(Path::new("b/none"));
        let error = LocalTree::read_part(dir.path(), missing).unwrap_err().to_string();
        assert!(error.contains("b/none: No such file"), "{error}");
    }

    #[test]
    fn packs_have_a_maximum_size() {
        let dir = tempfile::tempdir().unwrap();
        let count = PACK_SIZE_MAX / PACKED_SIZE_MAX + 3;
        for number in 0..count {
            let mut bytes = vec![0; PACKED_SIZE_MAX as usize];
            bytes[..8].copy_from_slice(&number.to_le_bytes());
            fs::write(dir.path().join(format!("{number:04}")), bytes).unwrap();
        }
        let local = LocalTree::read(dir.path()).unwrap();
        let lengths: Vec<u64> = local.tree().files().iter().map(|file| file.length.get()).collect();
        assert_eq!(lengths, [PACK_SIZE_MAX, 3 * PACKED_SIZE_MAX]);
        assert_eq!(local.tree().length(), count * PACKED_SIZE_MAX);
    }

    #[test]
    fn an_error_names_the_path_that_cannot_be_stored() {
        let refused = |make: &dyn Fn(&Path)| {
            let dir = a_directory();
            make(dir.path());
            LocalTree::read(dir.path()).unwrap_err().to_string()
        };
        let socket = refused(&|dir| drop(std::os::unix::net::UnixListener::bind(dir.join("s")).unwrap()));
        assert!(socket.contains("/s: a socket"), "{socket}");
    }

    #[test]
    fn some_files_are_left_out_and_links_followed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("sub")).unwrap();
        for (name, content) in [("a.o", "1"), ("a.c", "2"), ("sub/b.o", "3"), ("log", "4"), (IGNORE_FILE, "log\n")] {
            fs::write(at(name), content).unwrap();
        }
        std::os::unix::fs::symlink("sub", at("link")).unwrap();
        std::os::unix::fs::symlink("nowhere", at("wrong")).unwrap();
        let names = |options: &TreeOptions| {
            let tree = LocalTree::read_with(dir.path(), options).unwrap();
            let names =
                tree.tree.entries().iter().map(|entry| String::from_utf8_lossy(tree.tree.name(entry)).into_owned());
            names.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names(&TreeOptions::default()), " .zgignore a.c a.o link sub wrong b.o");
        let exclude = vec!["*.o".to_owned(), "/sub".to_owned(), "wrong".to_owned()];
        assert_eq!(names(&TreeOptions { exclude, follow: false }), " .zgignore a.c link");
        assert_eq!(
            names(&TreeOptions { exclude: vec!["wrong".to_owned()], follow: true }),
            " .zgignore a.c a.o link sub b.o b.o"
        );
    }
}
