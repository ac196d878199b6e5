//! The files of a run: its inputs, and the table of its mounts.
//!
//! The worker's plan decides all of this once. Nothing in a slot knows whether the job has a
//! workspace, or runs in copy mode.

use std::path::{Path, PathBuf};

use super::os_text::OsText;
use super::paths::{INPUT_DIRECTORY, PROGRAM_DIRECTORY};
use super::relocation::Relocation;

/// Paths are paths on the machine, unless a field says that the program sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RunFiles {
    #[bilrost(1)]
    pub inputs: RunInputs,
    /// What a sandbox or a container mounts, in this order.
    #[bilrost(4)]
    pub mounts: Vec<Mount>,
    /// Show the machine's `/tmp` instead of a private one.
    #[bilrost(5)]
    pub host_tmp: bool,
    /// Addresses and their host names, which override the machine's entries in the sandbox's
    /// `/etc/hosts`.
    #[bilrost(6)]
    pub hosts: Vec<(String, String)>,
    /// The home directory in the `/etc/passwd` entry of a user who exists only in the cluster.
    #[bilrost(tag(7), encoding(OsText))]
    pub home: Option<PathBuf>,
    /// If set, the machine is read-only. A sandbox stays as its first such run has made it.
    #[bilrost(8)]
    pub writable: Option<Writable>,
}

/// The directories of the machine in which a program may write, besides temporary ones and devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Writable {
    #[bilrost(tag(1), encoding(unpacked<OsText>))]
    pub directories: Vec<PathBuf>,
}

impl RunFiles {
    /// True if both runs see the same files through the same mounts.
    pub(crate) fn has_mounts_of(&self, other: &Self) -> bool {
        self.inputs == other.inputs
            && self.mounts == other.mounts
            && self.host_tmp == other.host_tmp
            && self.hosts == other.hosts
    }
}

/// The files that `/zg` begins with.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RunInputs {
    /// `None` without inputs, and after a restart of the worker.
    #[bilrost(tag(1), encoding(OsText))]
    pub directory: Option<PathBuf>,
    #[bilrost(oneof(2, 3))]
    pub backend: BackendOrder,
}

/// How a run gets a version of its inputs that it may change. See `backend.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Oneof)]
pub enum BackendOrder {
    /// The run has no inputs.
    #[default]
    None,
    #[bilrost(2)]
    Overlay(OverlayOrder),
    #[bilrost(3)]
    Copies(CopyOrder),
}

/// The command to mount an overlay above the inputs of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct OverlayOrder {
    /// The mount point: `/zg` in a sandbox, or else a directory of the machine.
    #[bilrost(tag(1), encoding(OsText))]
    pub at: PathBuf,
    /// Directories that together have the same content as the inputs, but are faster to read. If
    /// there are any, they are the lower layers of the overlay, the topmost first.
    #[bilrost(tag(2), encoding(unpacked<OsText>))]
    pub layers: Vec<PathBuf>,
    /// Set if each run of the job has other inputs. The overlay's copies of directories are then
    /// deleted after a run, except for this directory below `/zg` and its ancestors.
    #[bilrost(tag(3), encoding(OsText))]
    pub common_directory: Option<PathBuf>,
}

/// The command to copy the inputs of a run into its slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct CopyOrder {
    /// The paths at which this run's inputs differ from the previous run's. See `copy_path`.
    #[bilrost(tag(1), encoding(unpacked<OsText>))]
    pub renewed: Vec<PathBuf>,
    /// Set if the program sees the job's files at other paths than its user does.
    #[bilrost(2)]
    pub relocation: Option<Relocation>,
}

/// A directory or file that programs see at an absolute path.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Mount {
    #[bilrost(tag(1), encoding(OsText))]
    pub at: PathBuf,
    /// The path of the directory or file in `source`.
    #[bilrost(tag(2), encoding(OsText))]
    pub path: PathBuf,
    #[bilrost(oneof(3, 4, 5, 6, 7))]
    pub source: Source,
    #[bilrost(8)]
    pub writes: Writes,
    /// The files and directories to cover if they exist, relative to `at`.
    #[bilrost(tag(9), encoding(unpacked<OsText>))]
    pub masked: Vec<PathBuf>,
}

impl Mount {
    pub fn new(at: impl Into<PathBuf>, source: Source, path: impl Into<PathBuf>) -> Self {
        Self {
            at: at.into(),
            path: path.into(),
            source,
            writes: Writes::Allowed,
            masked: Vec::new(),
        }
    }

    pub fn read_only(self) -> Self {
        Self {
            writes: Writes::Refused,
            ..self
        }
    }

    /// True for the mounts whose mount points every slot has.
    pub fn is_fixed(&self) -> bool {
        self.at == Path::new(INPUT_DIRECTORY) || self.at == Path::new(PROGRAM_DIRECTORY)
    }
}

/// Where the directory or file of a mount comes from, and how far its path is trusted.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Source {
    /// The run's own `/zg`, so writes stay in the slot. Symlinks are not followed.
    Slot,
    /// This directory of inputs. Symlinks below it are not followed.
    #[bilrost(tag(3), encoding(OsText))]
    Inputs(PathBuf),
    /// The machine, at a path that the worker has chosen.
    #[bilrost(tag(4), message)]
    Worker,
    /// The machine, at a directory that the job has named. It is opened as the run's user.
    #[bilrost(tag(5), message)]
    Host,
    /// Like `Host`, but skipped if the run's user may not open it.
    #[bilrost(tag(6), message)]
    OptionalHost,
    /// Like `Host`, for an input of a cached run, which may be a file too. It is skipped if it
    /// cannot be opened without following a symlink, because the run sees the same path through its
    /// overlay.
    #[bilrost(tag(7), message)]
    HostInput,
}

impl Source {
    /// True if the job has named a path of the machine.
    pub fn is_of_host(&self) -> bool {
        matches!(self, Self::Host | Self::OptionalHost | Self::HostInput)
    }
}

/// What happens when a program writes to a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum Writes {
    /// The source changes. For the slot, `Outputs` decides which changes are results.
    Allowed = 0,
    Refused = 1,
}
