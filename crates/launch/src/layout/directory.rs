//! Creating, checking and locking a cluster directory.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use client::report::Failure;
use node::disk::free_bytes;
use wire::{ErrorCode, NodeId};

use super::plan::BULK_SOCKET;

/// Longest path of a Unix socket: 108 bytes with the final zero.
const SOCKET_PATH_SIZE_MAX: usize = 107;

/// Free bytes required to start a cluster: the workers' minimum for starting a chunk, plus 32 MiB.
const FREE_BYTES_MIN: u64 = node::disk::WORKER_FREE_BYTES_MIN + (32 << 20);

/// Creates a permanent cluster directory, or opens an existing one. Returns its absolute path.
pub fn open_kept(dir: &Path) -> Result<PathBuf, Failure> {
    if dir.exists() && !dir.is_dir() {
        let message = format!("{} is not a directory", dir.display());
        return Err(
            Failure::usage(message).hint("Choose a directory, or a path that does not exist yet")
        );
    }
    let is_empty = fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none());
    // The lock file is created first, so it also marks a directory whose setup was interrupted.
    let is_cluster = dir.join("cluster.toml").exists() || dir.join("lock").exists();
    if !is_empty && !is_cluster {
        let message = format!(
            "directory {} is not empty and contains no cluster",
            dir.display()
        );
        return Err(Failure::usage(message).hint("Choose a new directory"));
    }

    check_formats(dir)?;
    create_dir(dir, 0o700)?;
    dir.canonicalize().map_err(|error| Failure::io(dir, &error))
}

/// Fails if a subdirectory of `dir` is a data directory in an unknown format.
pub fn check_formats(dir: &Path) -> Result<(), Failure> {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        node::identity::format::check(&entry.path()).map_err(node::JoinError::from)?;
    }
    Ok(())
}

/// Creates a temporary directory and returns its absolute path.
pub fn create_temporary() -> Result<PathBuf, Failure> {
    let parent = std::env::temp_dir();
    loop {
        let dir = parent.join(format!("zg-{}", &NodeId::random().to_string()[..8]));
        match fs::DirBuilder::new().mode(0o700).create(&dir) {
            Ok(()) => {
                return dir
                    .canonicalize()
                    .map_err(|error| Failure::io(&dir, &error));
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(Failure::io(&dir, &error)),
        }
    }
}

/// Creates a directory, or sets the mode of an existing one.
fn create_dir(dir: &Path, mode: u32) -> Result<(), Failure> {
    let created = fs::DirBuilder::new().recursive(true).mode(mode).create(dir);
    created
        .and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(mode)))
        .map_err(|error| Failure::io(dir, &error))
}

/// Fails if the disk is too full: the cluster would start, but no chunk would run.
pub fn check_free_space(dir: &Path) -> Result<(), Failure> {
    check_free_bytes(dir, free_bytes(dir))
}

fn check_free_bytes(dir: &Path, free: u64) -> Result<(), Failure> {
    if free >= FREE_BYTES_MIN {
        return Ok(());
    }
    let [free, needed] = [free, FREE_BYTES_MIN].map(|bytes| bytes >> 20);
    let message = format!(
        "the disk of {} has {free} MiB free, but a cluster needs {needed} MiB",
        dir.display()
    );
    Err(Failure::new(ErrorCode::DiskFull, message)
        .hint("Free some space, or choose a directory on another disk with --dir or TMPDIR"))
}

/// Fails if the paths of sockets in the directory would be too long.
pub fn check_path_length(dir: &Path) -> Result<(), Failure> {
    let socket = dir.join("storage1").join(BULK_SOCKET);
    let length = socket.as_os_str().len();
    if length <= SOCKET_PATH_SIZE_MAX {
        return Ok(());
    }
    let message = format!(
        "the directory's path is too long: the socket path {} has {length} bytes, the limit is {SOCKET_PATH_SIZE_MAX}",
        socket.display()
    );
    Err(Failure::usage(message).hint("Choose a shorter path with --dir or TMPDIR"))
}

/// Locks a cluster directory until the file is closed.
pub fn lock(dir: &Path) -> Result<File, Failure> {
    let path = dir.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path);
    let file = file.map_err(|error| Failure::io(&path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            let message = format!("another zg dev or server is running in {}", dir.display());
            Err(Failure::new(ErrorCode::InUse, message)
                .hint(format!("To use it, set ZG_CLUSTER={}", dir.display())))
        }
        Err(TryLockError::Error(error)) => {
            let message = format!("cannot lock {}: {error}", path.display());
            Err(Failure::new(ErrorCode::LocalFile, message)
                .hint("Choose a directory on a file system with locks, with --dir"))
        }
    }
}

/// Replaces a file atomically.
pub(crate) fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let write = || -> io::Result<()> {
        let mut fresh = path.as_os_str().to_owned();
        fresh.push(".new");
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(&fresh)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&fresh, path)
    };
    write().map_err(|error| Failure::io(path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_directories_are_refused_with_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "").unwrap();
        let refused = |dir: &Path| format!("{:?}", open_kept(dir).unwrap_err());
        assert!(refused(dir.path()).contains("is not empty"));
        assert!(refused(&dir.path().join("thesis.tex")).contains("thesis.tex is not a directory"));
        assert!(
            format!("{:?}", check_path_length(&dir.path().join("x".repeat(90))))
                .contains("too long")
        );
    }

    #[test]
    fn a_full_disk_is_refused_with_the_free_and_the_needed_space() {
        let message = format!(
            "{:?}",
            check_free_bytes(Path::new("/small"), 60 << 20).unwrap_err()
        );
        for word in ["/small", "60 MiB", "160 MiB", "--dir"] {
            assert!(message.contains(word), "'{word}' is missing: {message}");
        }
        assert!(check_free_bytes(Path::new("/large"), 160 << 20).is_ok());
    }
}
