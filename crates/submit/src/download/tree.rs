//! Writes stored trees as local directories.

use std::io::{self, Write};
use std::path::Path;

use client::{ClientError, Connection, ReadError, ReadList};
use content::tree::{Entry, Tree, TreeFile};
use content::{
    DirectoryEntry, DirectoryHandle, StoredRange, WriteTree, set_attributes, write_entry,
    write_tree,
};

/// Writes a stored tree as the new directory `root`. After an error, an incomplete directory
/// may be left.
pub fn get_tree(
    connection: &mut Connection,
    tree: &Tree<Vec<u8>>,
    root: &Path,
) -> Result<(), ReadError> {
    let total = tree.files().iter().map(|file| file.length.get()).sum();
    let created = std::fs::create_dir(root).and_then(|()| DirectoryHandle::open(root));
    let directory = created.map_err(|error| ClientError::local(root.display(), error))?;

    connection.begin_transfer(total);
    let mut fetcher = EntryFetcher {
        list: connection.read_list(content::ranges_of_tree(tree)),
        connection,
    };
    let written = write_tree(tree, &directory, root, &mut fetcher);
    connection.end_transfer();
    written
}

/// Fetches the contents of entries from storage.
struct EntryFetcher<'a> {
    connection: &'a mut Connection,
    list: ReadList,
}

impl EntryFetcher<'_> {
    fn fetch(&mut self, range: StoredRange, into: &mut dyn Write) -> Result<(), ReadError> {
        self.connection.read_range(&mut self.list, range, into)?;
        self.connection.add_transferred(range.length);
        Ok(())
    }
}

impl WriteTree for EntryFetcher<'_> {
    type Error = ReadError;

    fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        let range = StoredRange::of_file(pack.hash, pack.length.get());
        self.fetch(range, &mut bytes)?;
        Ok(bytes)
    }

    fn write_large(
        &mut self,
        file: &TreeFile,
        entry: &Entry,
        to: &DirectoryEntry,
        path: &Path,
    ) -> Result<(), ReadError> {
        let mut to = to
            .create_file(0o600)
            .map_err(|error| self.failed(path, error))?;

        self.fetch(StoredRange::of_entry(entry, file), &mut to)?;
        set_attributes(&to, entry.mode(), entry.modified())
            .map_err(|error| self.failed(path, error))
    }

    fn write_piece(&mut self, bytes: &[u8], entry: &Entry, to: &DirectoryEntry) -> io::Result<()> {
        write_entry(bytes, entry, to)
    }

    fn failed(&self, path: &Path, error: io::Error) -> ReadError {
        ClientError::local(path.display(), error).into()
    }
}
