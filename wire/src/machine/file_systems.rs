//! Descriptions of the mounts of machines, and of the directories that they have in common.
//!
//! See `doc/internals/decisions/0037-shared-file-systems.md`.

use std::path::PathBuf;

use crate::limit::{KIB, MOUNTS_MAX, PATH_SIZE_MAX};
use crate::path::{as_path, is_within, is_workspace_path};

/// Maximum number of mounts in the description of a machine.
pub const MACHINE_MOUNTS_MAX: usize = 128;
/// Maximum size of the description of a machine, in bytes.
pub const MACHINE_SIZE_MAX: usize = 16 * KIB;

/// A rule that the description of a machine or of its directories breaks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MachineError {
    #[error(
        "the description of a machine can have at most {MACHINE_MOUNTS_MAX} mounts and \
         {MACHINE_SIZE_MAX} bytes"
    )]
    TooLarge,
    #[error("a job can rely on at most {MOUNTS_MAX} shared directories")]
    TooManyShared,
    #[error("at most {MOUNTS_MAX} directories can be compared")]
    TooManyCompared,
    #[error("{0:?} is not a normalized absolute path")]
    Path(PathBuf),
}

/// The identity and the mounts of a machine, as one process sees them. The default shares nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct Machine {
    /// The kernel's boot id, which the containers of one machine have in common.
    #[bilrost(1)]
    pub boot: Option<String>,
    #[bilrost(2)]
    pub host_name: String,
    /// A part of `/etc/machine-id`.
    #[bilrost(3)]
    pub machine_id: Option<String>,
    /// The IP addresses at which it could serve NFS.
    #[bilrost(4)]
    pub addresses: Vec<String>,
    /// The id of the Unix user that runs programs; `None` for a worker that switches to the user
    /// of each job.
    #[bilrost(5)]
    pub user: Option<u32>,
    #[bilrost(6)]
    pub mounts: Vec<MachineMount>,
}

/// The fields of a `Machine` that identify it across boots.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct ComputerName {
    #[bilrost(1)]
    pub host_name: String,
    #[bilrost(2)]
    pub machine_id: Option<String>,
}

/// A mount of a machine. A mount with neither `device` nor `source` matches no other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct MachineMount {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub point: Vec<u8>,
    /// The mounted directory, as a path in its file system or on its server.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub root: Vec<u8>,
    /// Major and minor number, which identify the file system during one boot.
    #[bilrost(3)]
    pub device: Option<(u32, u32)>,
    /// Type and server of a network file system, such as `nfs files.example.org`.
    #[bilrost(4)]
    pub source: Option<String>,
    /// The IP address of an NFS server.
    #[bilrost(5)]
    pub nfs_server: Option<String>,
}

/// The detected shared directories that a job relies on. Only workers that have them may run it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct FileSystems {
    /// The user's computer, with the mounts of `directories`.
    #[bilrost(1)]
    pub machine: Machine,
    #[bilrost(tag(2), encoding(plainbytes))]
    pub directories: Vec<Vec<u8>>,
    /// The paths inside `directories` that may differ.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub unshared: Vec<Vec<u8>>,
    /// See `SharedDirectories::is_user_mapped`.
    #[bilrost(4)]
    pub is_user_mapped: bool,
}

/// What a computer has in common with all known workers of an account.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct SharedDirectories {
    /// The directories that are the same everywhere, whichever user runs programs.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub shared: Vec<Vec<u8>>,
    /// The paths inside `shared` that differ on a worker.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub unshared: Vec<Vec<u8>>,
    /// The network mount points that all workers have, but that are not shared.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub of_workers: Vec<Vec<u8>>,
    /// True if the account's jobs run as the computer's user on workers that switch users.
    #[bilrost(4)]
    pub is_user_mapped: bool,
    /// True if they run as that user on all workers.
    #[bilrost(5)]
    pub is_same_user: bool,
    /// True if there are workers, and all run on the computer itself.
    #[bilrost(6)]
    pub is_only_this_computer: bool,
    /// True if there are workers, and none can mount a workspace.
    #[bilrost(7)]
    pub cannot_mount: bool,
    /// If `cannot_mount`, the fix that one of them suggests.
    #[bilrost(8)]
    pub mount_fix: Option<String>,
    /// The network mount points that any worker has.
    #[bilrost(tag(9), encoding(plainbytes))]
    pub network_mounts: Vec<Vec<u8>>,
}

impl Machine {
    pub fn name(&self) -> ComputerName {
        ComputerName {
            host_name: self.host_name.clone(),
            machine_id: self.machine_id.clone(),
        }
    }

    /// Returns the rule that the description breaks, if any.
    pub fn check(&self) -> Result<(), MachineError> {
        let size = bilrost::Message::encoded_len(self);
        if self.mounts.len() > MACHINE_MOUNTS_MAX || size > MACHINE_SIZE_MAX {
            return Err(MachineError::TooLarge);
        }
        check_paths(self.mounts.iter().map(|mount| &mount.point))
    }
}

impl FileSystems {
    /// Returns the rule that the evidence breaks, if any.
    pub fn check(&self) -> Result<(), MachineError> {
        if self.directories.len() + self.unshared.len() > MOUNTS_MAX {
            return Err(MachineError::TooManyShared);
        }
        check_paths(self.directories.iter().chain(&self.unshared))?;
        self.machine.check()
    }
}

impl SharedDirectories {
    /// Returns true if a path lies in `shared`, and in no deeper directory of `unshared`.
    pub fn is_shared(&self, path: &[u8]) -> bool {
        let deepest = |directories: &[Vec<u8>]| {
            let above = directories.iter().filter(|it| is_within(path, it));
            above.map(Vec::len).max()
        };
        deepest(&self.unshared) < deepest(&self.shared)
    }
}

/// Refuses paths that are not normalized and absolute.
pub(crate) fn check_paths<'a>(
    mut paths: impl Iterator<Item = &'a Vec<u8>>,
) -> Result<(), MachineError> {
    match paths.find(|path| path.len() > PATH_SIZE_MAX || !is_workspace_path(path)) {
        Some(path) => Err(MachineError::Path(as_path(path).into())),
        None => Ok(()),
    }
}
