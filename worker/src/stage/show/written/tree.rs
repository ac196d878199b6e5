//! Copies input trees from the cache to a directory. Used when inputs are not mounted.
//!
//! Files get the modification times stored in the tree, because programs compare them: Python
//! recompiles a module if its source does not have the recorded time.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use content::tree::{Entry, PACK_SIZE_MAX, TreeFile};
use content::{DirectoryEntry, WriteTree, write_entry};
use parking_lot::Mutex;

use crate::mount::fetcher::InputError;

/// Reads the files of a tree from the cache.
pub(super) struct CacheReader<'a, O> {
    /// Locked while an executable file is open for writing.
    pub(super) gate: &'a Mutex<()>,
    /// Brings a file into the cache and opens it.
    pub(super) open: O,
}

impl<O: FnMut(&TreeFile) -> Result<File, InputError>> WriteTree for CacheReader<'_, O> {
    type Error = InputError;

    fn read_pack(&mut self, pack: &TreeFile) -> Result<Vec<u8>, InputError> {
        let mut bytes = Vec::new();
        (self.open)(pack)?
            .take(PACK_SIZE_MAX + 1)
            .read_to_end(&mut bytes)?;
        if bytes.len() as u64 > PACK_SIZE_MAX {
            return Err(format!(
                "{}: the file is larger than {PACK_SIZE_MAX} bytes",
                pack.file()
            )
            .into());
        }
        Ok(bytes)
    }

    fn write_large(
        &mut self,
        file: &TreeFile,
        entry: &Entry,
        to: &DirectoryEntry,
        path: &Path,
    ) -> Result<(), InputError> {
        let mut from = (self.open)(file)?;
        let _gate = entry.is_executable().then(|| self.gate.lock());
        let offset = entry.place().map_or(0, |(_, offset)| offset);
        let written = to.write_file(entry.mode(), entry.modified(), |to| {
            from.seek(SeekFrom::Start(offset))?;
            io::copy(&mut from.take(entry.length()), to).map(drop)
        });
        written.map_err(|error| self.failed(path, error))
    }

    fn write_piece(&mut self, bytes: &[u8], entry: &Entry, to: &DirectoryEntry) -> io::Result<()> {
        // A process forked meanwhile would inherit the open file, and a file that is open for
        // writing cannot be executed.
        let _gate = entry.is_executable().then(|| self.gate.lock());
        write_entry(bytes, entry, to)
    }

    fn failed(&self, path: &Path, error: io::Error) -> InputError {
        InputError::from(error).about(path.display())
    }
}
