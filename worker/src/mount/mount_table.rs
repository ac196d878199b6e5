//! Finds and unmounts file systems of this node, including those left by a killed worker.
//!
//! Accessing a mount whose worker is dead fails or hangs. Therefore the kernel's list of mounts is
//! used, and no path on a mount is accessed. A forced unmount fails all waiting requests; a lazy
//! one succeeds while files are open.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use node::file_systems::{Mount, read_mounts};
use rustix::mount::UnmountFlags;
use wire::NodeId;

/// Maximum number of stacked mounts to remove. More than this would indicate a bug.
const STACKED_MAX: usize = 100;

/// A worker has one mount of each kind, with the same source. They are mounted and unmounted
/// together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountKind {
    /// The inputs of jobs.
    Inputs,
    /// Environments. The kernel sends no open requests for this mount, a behaviour that can only be
    /// enabled for a whole mount.
    Quiet,
}

impl MountKind {
    pub const ALL: [Self; 2] = [Self::Inputs, Self::Quiet];

    /// The path of this mount, given the path of the input mount.
    pub fn path(self, inputs: &Path) -> PathBuf {
        match self {
            Self::Inputs => inputs.to_owned(),
            Self::Quiet => inputs.with_file_name("quiet"),
        }
    }
}

/// A mount of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerMount {
    pub path: PathBuf,
    pub source: String,
    /// Minor number of its device, which identifies its connection to the kernel.
    pub connection: u32,
}

/// Returns the source name under which the kernel lists the mount of this node and boot.
pub fn source(node: NodeId, boot: impl std::fmt::Display) -> String {
    format!("{}{boot}", prefix(node))
}

fn prefix(node: NodeId) -> String {
    format!("ziggurat:{node}:")
}

/// Removes mounts left by earlier processes of the node, and returns their paths.
pub fn unmount_earlier(node: NodeId) -> io::Result<Vec<PathBuf>> {
    let mut removed = Vec::new();
    for _ in 0..STACKED_MAX {
        let Some(mount) = listed()?
            .into_iter()
            .find(|mount| mount.source.starts_with(&prefix(node)))
        else {
            return Ok(removed);
        };
        unmount(&mount.path)?;
        if !removed.contains(&mount.path) {
            removed.push(mount.path);
        }
    }
    Err(io::Error::other(
        "mounts of an earlier process keep reappearing",
    ))
}

/// Returns the mounts with this source, the latest first.
pub fn find(source: &str) -> io::Result<Vec<WorkerMount>> {
    let mut mounts = listed()?;
    mounts.retain(|mount| mount.source == source);
    Ok(mounts)
}

/// Unmounts the topmost mount at `path`, even if it is in use.
pub fn unmount(path: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(
        path,
        UnmountFlags::FORCE | UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
    )?)
}

/// Unmounts all mounts of this source.
pub fn unmount_all(path: &Path, source: &str) {
    for _ in 0..STACKED_MAX {
        match find(source).map(|mounts| mounts.into_iter().next()) {
            Ok(None) => return,
            Ok(Some(mount)) => {
                if let Err(error) = unmount(&mount.path) {
                    tracing::error!(path = %mount.path.display(), %error, "cannot unmount");
                    return;
                }
            }
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "cannot list mounts: the file system may stay mounted");
                return;
            }
        }
    }
}

/// Removes the mount's directories, which the next start creates again.
pub fn remove_directories(path: &Path) {
    let quiet = MountKind::Quiet.path(path);
    for directory in [path, &quiet].into_iter().chain(path.parent()) {
        let _ = fs::remove_dir(directory);
    }
}

fn listed() -> io::Result<Vec<WorkerMount>> {
    Ok(of_workers(read_mounts()?))
}

/// Selects the mounts of workers, the latest first.
fn of_workers(mut mounts: Vec<Mount>) -> Vec<WorkerMount> {
    mounts.retain(|mount| mount.source.starts_with("ziggurat:"));
    let worker_mount = |mount: Mount| WorkerMount {
        path: mount.point,
        source: mount.source,
        connection: mount.device.1,
    };
    mounts.into_iter().rev().map(worker_mount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_workers_are_found_latest_first() {
        let mounts = b"22 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
            36 22 0:98 / /run/a\\040b\\134 ro shared:1 master:2 - fuse.zg ziggurat:n:1 rw,user_id=0\n\
            37 22 0:99 / /mnt rw - fuse.sshfs host: rw\n\
            38 22 0:100 / /run/c ro - fuse.zg ziggurat:n:2 rw\nnonsense\n";
        let found: Vec<_> = of_workers(node::file_systems::parse_mounts(mounts))
            .into_iter()
            .map(|mount| (mount.path, mount.source, mount.connection))
            .collect();
        let expected = [
            ("/run/c", "ziggurat:n:2", 100),
            ("/run/a b\\", "ziggurat:n:1", 98),
        ];
        assert_eq!(
            found,
            expected.map(|(path, source, minor)| (PathBuf::from(path), source.to_owned(), minor))
        );
    }
}
