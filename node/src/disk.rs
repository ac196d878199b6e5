//! Free disk space, how much of it each role leaves free, and how files are replaced.
//!
//! Roles on the same disk stop in a fixed order as it fills up: first `zg dev` does not start, then storage refuses
//! input files, then workers end the chunks that fill the disk, and last masters refuse new jobs. This leaves room for
//! the operations that end jobs and so free space, such as recording results and cancellations.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Default for the free bytes that a master needs to accept new jobs and files.
pub const MASTER_FREE_BYTES_MIN: u64 = 64 << 20;
/// Default for the free bytes that a worker needs to start chunks. With less, it ends chunks that fill the disk.
pub const WORKER_FREE_BYTES_MIN: u64 = 2 * MASTER_FREE_BYTES_MIN;
/// Free bytes that storage keeps when it accepts an input file.
pub const STORAGE_FREE_BYTES_MIN: u64 = WORKER_FREE_BYTES_MIN + (8 << 20);

/// Bytes that users other than root can still write in the file system of `path`. Returns `u64::MAX` if the free space
/// is unknown; a full disk then shows up as a failed write.
pub fn free_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |statvfs| statvfs.f_bavail.saturating_mul(statvfs.f_frsize))
}

/// Size of the file system of `path` in bytes; 0 if it cannot be read.
pub fn total_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(0, |statvfs| statvfs.f_blocks.saturating_mul(statvfs.f_frsize))
}

/// Creates or replaces a file with this mode, atomically and durably.
pub fn replace_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    // A file left by a crash may have other permissions.
    match fs::remove_file(&fresh) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&fresh)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    File::open(parent(path))?.sync_all()
}

/// The directory that contains `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
