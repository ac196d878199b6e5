//! Copies input trees from the cache to a directory. Used when inputs are not mounted.
//!
//! Files get the modification times stored in the tree, because programs compare them: Python recompiles a module if
//! its source does not have the recorded time.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Mutex;

use content::{WriteTree, finish_entry, write_entry, write_tree};
use wire::tree::{Entry, PACK_SIZE_MAX, Tree, TreeFile};
use wire::{FileId, Hash};

use super::cache::Cache;
use crate::lock;

/// Writes a tree to the new directory `to`. `fetch` brings a file into the cache. `gate` is locked while an
/// executable file is open for writing.
pub(super) fn write_out(
    cache: &Cache,
    tree: Vec<u8>,
    to: &Path,
    gate: &Mutex<()>,
    fetch: impl FnMut(FileId, Option<Hash>) -> Result<(), String>,
) -> Result<(), String> {
    let mut from = CacheReader { cache, gate, fetch };
    let tree = Tree::decode(tree).map_err(|error| error.to_string())?;
    write_tree(&tree, to, &mut from)
}

struct CacheReader<'a, B> {
    cache: &'a Cache,
    gate: &'a Mutex<()>,
    fetch: B,
}

impl<B: FnMut(FileId, Option<Hash>) -> Result<(), String>> CacheReader<'_, B> {
    fn open(&mut self, file: FileId, hash: Option<Hash>) -> Result<File, String> {
        (self.fetch)(file, hash).map_err(|why| format!("{file}: {why}"))?;
        self.cache.open(file, hash).map_err(|error| format!("{file}: {error}"))
    }

    /// Reads a file of at most `size_max` bytes.
    fn read(&mut self, file: FileId, hash: Option<Hash>, size_max: u64) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let read = self.open(file, hash)?.take(size_max + 1).read_to_end(&mut bytes);
        read.map_err(|error| format!("{file}: {error}"))?;
        if bytes.len() as u64 > size_max {
            return Err(format!("{file}: the file is larger than {size_max} bytes"));
        }
        Ok(bytes)
    }
}

impl<B: FnMut(FileId, Option<Hash>) -> Result<(), String>> WriteTree for CacheReader<'_, B> {
    type Error = String;

    fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, String> {
        self.read(pack.file(), Some(pack.hash), PACK_SIZE_MAX)
    }

    fn write_large(&mut self, file: &TreeFile, entry: &Entry, path: &Path) -> Result<(), String> {
        let mut from = self.open(file.file(), Some(file.hash))?;
        let _gate = entry.is_executable().then(|| lock(self.gate));
        let offset = entry.place().map_or(0, |(_, offset)| offset);
        let to = File::options().write(true).create_new(true).mode(0o600).open(path);
        to.and_then(|mut to| {
            from.seek(SeekFrom::Start(offset))?;
            io::copy(&mut from.take(entry.length()), &mut to)?;
            finish_entry(&to, entry)
        })
        .map_err(|error| self.failed(path, error))
    }

    fn write_piece(&mut self, bytes: &[u8], entry: &Entry, path: &Path) -> Result<(), String> {
        // A process forked meanwhile would inherit the open file, and a file that is open for writing cannot be
        // executed.
        let _gate = entry.is_executable().then(|| lock(self.gate));
        write_entry(bytes, entry, path).map_err(|error| self.failed(path, error))
    }

    fn failed(&self, path: &Path, error: io::Error) -> String {
        format!("{}: {error}", path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use content::{Expected, Store, hash_bytes};
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use wire::NodeId;
    use wire::tree::{EntryTime, TreeWriter};

    fn store(cache: &Cache, bytes: &[u8]) -> (FileId, Option<Hash>) {
        cache.store.begin(1, Some(bytes.len() as u64)).expect("disk space");
        for (at, block) in bytes.chunks(1 << 20).enumerate() {
            cache.store.write(1, (at << 20) as u64, block).expect("disk space");
        }
        let stored = cache.store.commit(1, Expected::Anything, bytes.len() as u64).expect("valid content");
        cache.seal(stored.file).expect("it is cached");
        (stored.file, Some(stored.hash))
    }

    #[test]
    fn a_tree_is_written_from_the_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::new(Store::open(&dir.path().join("cache"), NodeId([1; 16])).expect("a store"), 1 << 30)
            .expect("a cache");
        let pack = b"#!/bin/sh\nonetwo";
        let large = vec![7; PACK_SIZE_MAX as usize + 1];
        let hash = hash_bytes(&large);
        let at = |s| EntryTime { s, ns: 0 };
        let mut to = TreeWriter::new(at(1));
        to.add_stored(hash_bytes(pack), pack.len() as u64);
        to.add_stored(hash, large.len() as u64);
        store(&cache, pack);
        to.open_directory(0);
        let files = [(&b"large"[..], large.len()), (b"one", 3), (b"run", 10)].map(|(name, length)| {
            to.add_file(name, at(1234), if name == b"run" { 0o755 } else { 0o644 }, length as u64)
        });
        to.close_directory(0);
        to.set_content(files[0], hash, Some((1, 0)));
        to.set_content(files[1], hash_bytes(b"one"), Some((0, 10)));
        to.set_content(files[2], hash_bytes(b"#!/bin/sh\n"), Some((0, 0)));
        let tree = to.finish();

        let (root, gate) = (dir.path().join("in"), Mutex::new(()));
        let mut asked = Vec::new();
        let mut fetch = |file: FileId, _| {
            asked.push(file);
            if file == FileId::of(hash) {
                assert_eq!(store(&cache, &large).1, Some(hash));
            }
            Ok(())
        };
        write_out(&cache, tree, &root, &gate, &mut fetch).expect("it is written");
        assert_eq!(asked.len(), 2, "its pack and the large file, each once");
        assert_eq!(fs::read(root.join("one")).expect("it exists"), b"one");
        let look = |name: &str| root.join(name).metadata().expect("it exists");
        assert_eq!((look("run").mode() & 0o777, look("run").mtime()), (0o755, 1234));
        assert_eq!((look("large").nlink(), look("large").len()), (1, PACK_SIZE_MAX + 1), "a copy");
    }

    #[test]
    fn a_file_that_is_not_a_tree_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::new(Store::open(&dir.path().join("cache"), NodeId([1; 16])).expect("a store"), 1 << 30)
            .expect("a cache");
        let plain = b"plain text, and nothing that looks like a tree".to_vec();
        let why = write_out(&cache, plain, &dir.path().join("in"), &Mutex::new(()), |_, _| Ok(()));
        assert_eq!(why, Err("not a tree: the magic number is wrong".into()));
    }
}
