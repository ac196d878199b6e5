//! The user's cache directory. Its files may be lost or unwritable at any time, which only makes
//! later commands slower.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use content::hash_bytes;

/// A file that has not changed for this long is deleted.
const AGE_MAX: Duration = Duration::from_secs(90 * 86_400);

/// A file of the cache, which ends with the hash of its content. The `Default` file is never saved.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheFile(pub(crate) Option<PathBuf>);

impl CacheFile {
    /// The file of a subject, such as `sent`, for the thing that `key` identifies.
    pub(crate) fn new(subject: &str, key: &[u8]) -> Self {
        let name = format!("{subject}-{}", wire::hex(&hash_bytes(key).0[..16]));
        Self(cache_directory().map(|cache| cache.join(name)))
    }

    /// Returns `None` if the file is missing or damaged.
    pub(crate) fn read(&self) -> Option<Vec<u8>> {
        let mut bytes = fs::read(self.0.as_ref()?).ok()?;
        let (content, hash) = bytes.split_last_chunk()?;
        if hash_bytes(content).0 != *hash {
            return None;
        }

        bytes.truncate(content.len());
        Some(bytes)
    }

    pub(crate) fn write(&self, mut bytes: Vec<u8>) {
        if let Some(path) = &self.0 {
            bytes.extend(hash_bytes(&bytes).0);
            let _ = replace_cached(path, &bytes);
        }
    }

    /// Opens a file that has no content, and serves only as a lock.
    pub(crate) fn open_lock(&self) -> Option<File> {
        File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(self.0.as_ref()?)
            .ok()
    }

    pub(crate) fn remove(&self) {
        if let Some(path) = &self.0 {
            let _ = fs::remove_file(path);
        }
    }
}

/// Writes a file in the `cache_directory`, and deletes the files there that are too old.
pub(crate) fn replace_cached(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = file.parent().expect("it is in the cache directory");
    let mut new = tempfile::NamedTempFile::new_in(directory)?;
    new.write_all(bytes)?;
    let now = new.persist(file)?.metadata()?.modified()?;

    // Another `zg` process may rename or delete any of the files in the meantime.
    for other in fs::read_dir(directory)?.flatten() {
        let modified = other.metadata().and_then(|found| found.modified());
        if modified.is_ok_and(|modified| modified + AGE_MAX < now) {
            let _ = fs::remove_file(other.path());
        }
    }
    Ok(())
}

/// The directory of the cache, which only this user can write. For a user without a home
/// directory, it is in `/tmp`.
pub(crate) fn cache_directory() -> Option<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let of_home = || {
        variable("HOME")
            .filter(|home| home.is_dir())
            .map(|home| home.join(".cache"))
    };
    let own = variable("XDG_CACHE_HOME")
        .or_else(of_home)
        .map(|cache| cache.join("ziggurat/index"));
    let user = rustix::process::getuid().as_raw();
    let is_usable = |directory: &PathBuf| {
        let found = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .and(directory.symlink_metadata());
        found.is_ok_and(|found| found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0)
    };
    own.into_iter()
        .chain([format!("/tmp/ziggurat-index-{user}").into()])
        .find(is_usable)
}
