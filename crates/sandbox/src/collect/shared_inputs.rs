//! Detects changes to the inputs that the chunks of a job share.
//!
//! Without a mount and without a sandbox, `$ZG_INPUT_DIR` is an ordinary directory of the program's
//! user, and the working directories of other chunks are made from it. Nothing can keep a program
//! from writing there, so every run that may have seen a change fails.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use content::Hasher;

use crate::protocol::outputs::SharedInputs;

impl SharedInputs {
    /// Records the present state of a directory.
    pub fn record(directory: &Path) -> io::Result<Self> {
        let mut hasher = Hasher::default();
        add_directory(&mut hasher, directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            hash: hasher.finish(),
        })
    }

    pub(crate) fn are_unchanged(&self) -> bool {
        Self::record(&self.directory).is_ok_and(|now| now == *self)
    }
}

fn add_directory(hasher: &mut Hasher, directory: &Path) -> io::Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    // Python writes its caches wherever it imports a module, and checks them itself.
    entries.retain(|entry| entry.file_name() != "__pycache__");
    entries.sort_by_cached_key(fs::DirEntry::file_name);

    for entry in entries {
        let found = entry.metadata()?;
        hasher.update(entry.path().as_os_str().as_bytes());
        hasher.update(&[0]);
        hasher.update(&found.mode().to_le_bytes());

        if found.is_dir() {
            add_directory(hasher, &entry.path())?;
        } else {
            hasher.update(&found.len().to_le_bytes());
            hasher.update(&found.mtime().to_le_bytes());
            hasher.update(&found.mtime_nsec().to_le_bytes());
        }
    }
    Ok(())
}
