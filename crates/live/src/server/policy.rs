//! The rules by which the owner of a file server restricts its mounts.

use std::fs::Metadata;
use std::path::Path;

use rustix::io::Errno;

/// What a mount wants to do with an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Learn whether it exists, its attributes, and the target of a symlink.
    Look,
    /// Read the names in a directory.
    List,
    /// Read the content of a file.
    Read,
    /// Change or remove it, or create an entry of this type.
    Write(rustix::fs::FileType),
}

/// Where a mount finds the content of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    Server,
    /// The file still equals the one in the job's snapshot, which the worker has cached.
    Snapshot,
    /// The entry and everything below it is not shared, like a software environment. Each mount
    /// uses its own copy of the snapshot.
    Private,
}

/// All paths are relative to the server's root, and have only normal components. Otherwise they are
/// untrusted: they need not exist, and may lead through symlinks. By default, everything is allowed.
pub trait Policy: Send + Sync {
    /// Fails with `EINPROGRESS` while the user is being asked.
    fn check(&self, _path: &Path, _access: Access) -> Result<(), Errno> {
        Ok(())
    }

    /// Checks the permissions that a directory is about to get.
    fn check_directory_mode(&self, _mode: u32) -> Result<(), Errno> {
        Ok(())
    }

    /// Checks that a symlink at `path` may have this target.
    fn check_symlink(&self, _path: &Path, _target: &Path) -> Result<(), Errno> {
        Ok(())
    }

    /// Checks a rename or a new hard link. No mount changes any name meanwhile.
    fn check_move(&self, _from: &Path, _to: &Path) -> Result<(), Errno> {
        Ok(())
    }

    /// True if no write could be allowed. Unlike `check`, this never involves the user.
    fn is_read_only(&self, _path: &Path) -> bool {
        false
    }

    fn origin(&self, _path: &Path, _metadata: &Metadata) -> Origin {
        Origin::Server
    }

    /// See `Request::ReportSlow`.
    fn on_slow(&self) {}
}

/// The policy for files that belong to the mount's own run.
pub struct Unrestricted;

impl Policy for Unrestricted {}
