//! Large parts of pickled values. Python sends each blob once, and it is kept in a temporary file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

pub(crate) struct Blobs {
    directory: PathBuf,
    by_name: Mutex<BTreeMap<String, Arc<Blob>>>,
}

/// A blob's file is deleted once Python has released the blob and no queue refers to it.
pub(crate) struct Blob {
    pub name: String,
    pub path: PathBuf,
    _file: tempfile::TempPath,
}

impl Blobs {
    pub(crate) fn new() -> io::Result<Self> {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let directory = tempfile::Builder::new()
            .prefix("zg-executor-")
            .permissions(private)
            .tempdir()?;
        Ok(Self {
            directory: directory.keep(),
            by_name: Mutex::default(),
        })
    }

    pub(crate) fn append(&self, name: &str, piece: &[u8]) -> io::Result<()> {
        let blob = match self.find(name) {
            Some(blob) => blob,
            None => {
                let file = tempfile::NamedTempFile::new_in(&self.directory)?.into_temp_path();
                let blob = Arc::new(Blob {
                    name: name.to_owned(),
                    path: file.to_path_buf(),
                    _file: file,
                });
                self.by_name.lock().insert(name.to_owned(), blob.clone());
                blob
            }
        };

        let written = File::options()
            .append(true)
            .open(&blob.path)?
            .write_all(piece);
        written.map_err(|error| {
            let directory = self.directory.display();
            io::Error::other(format!(
                "cannot keep an argument in {directory}: {error}. Set TMPDIR"
            ))
        })
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<Blob>> {
        self.by_name.lock().get(name).cloned()
    }

    pub(crate) fn remove(&self, name: &str) {
        self.by_name.lock().remove(name);
    }

    pub(crate) fn remove_all(&self) {
        // There is no caller to report an error to.
        let _ = fs::remove_dir_all(&self.directory);
    }
}
