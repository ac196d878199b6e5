//! The command to pack the files of a run: which files are collected, and where they are.

use std::ffi::CString;

use wire::Hash;

use super::c_string::CText;
use super::credentials::Credentials;
use super::relocation::Relocation;

/// The command to pack the files of a run.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PackOrder {
    /// Number of the run, or of the save.
    #[bilrost(1)]
    pub number: u64,
    /// The user that the packer runs as; `None` = the user of the slot process.
    #[bilrost(2)]
    pub user: Option<Credentials>,
    /// The pack to create, as a path on the machine.
    #[bilrost(tag(3), encoding(CText))]
    pub pack: CString,
    #[bilrost(4)]
    pub scope: PackScope,
    #[bilrost(oneof(10, 11))]
    pub directory: WorkingDirectory,
    /// The patterns of `--output`.
    #[bilrost(tag(6), encoding(unpacked<CText>))]
    pub patterns: Vec<CString>,
    /// True if the working directory began with copies of the inputs. See `copy_mode.rs`.
    #[bilrost(7)]
    pub has_copies: bool,
    /// Maximum number of stored bytes of all files together.
    #[bilrost(8)]
    pub size_max: u64,
    /// Minimum free disk space, in bytes. Below it, the pack stops growing.
    #[bilrost(9)]
    pub free_bytes_min: u64,
    /// The inputs that `/zg` began with, as a path on the machine.
    #[bilrost(tag(12), encoding(CText))]
    pub inputs: Option<CString>,
    /// The other paths at which the program saw `/zg/work`.
    #[bilrost(tag(13), encoding(unpacked<CText>))]
    pub project_dirs: Vec<CString>,
    /// See `StartProgram::machine_overlay`.
    #[bilrost(tag(16), encoding(CText))]
    pub machine_overlay: Option<CString>,
    /// The input directories that the job's chunks share. The run fails if any of them has changed.
    #[bilrost(17)]
    pub shared_inputs: Vec<SharedInputs>,
    /// Set if the program saw the job's files at other paths.
    #[bilrost(18)]
    pub relocation: Option<Relocation>,
    /// Set if the job has a workspace.
    #[bilrost(19)]
    pub workspace: Option<WorkspaceAreas>,
    /// The directory to create for hard links to large files, as a path on the machine.
    #[bilrost(tag(23), encoding(CText))]
    pub links: CString,
    /// True if the slot process may pack small files itself, and send the pack in its report.
    #[bilrost(20)]
    pub may_send: bool,
    /// True for a member of a gang. Its agent has files in the slot.
    #[bilrost(21)]
    pub has_agent: bool,
    /// True if the workspace stands for the client's live files, so that nothing in it is a result.
    #[bilrost(22)]
    pub skips_workspace: bool,
}

impl PackOrder {
    /// True if the files in `/zg/work` are packed.
    pub(crate) fn takes_work(&self) -> bool {
        self.directory == WorkingDirectory::Slot || self.scope.is_checkpoint()
    }
}

/// Which files of a run are packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum PackScope {
    /// Only `$ZG_ERROR_FILE`.
    ErrorFile = 0,
    /// A checkpoint of a program that is still running, which is frozen meanwhile.
    Save = 1,
    /// The partial outputs of a failed run: all of its files. Declared outputs may be missing.
    PartialOutputs = 2,
    /// All files of a run that has succeeded.
    Results = 3,
    /// The checkpoint of a run that has ended without success.
    Checkpoint = 4,
}

impl PackScope {
    /// True if the files are packed so that `collect/restore.rs` can put them back.
    pub(crate) fn is_checkpoint(self) -> bool {
        matches!(self, Self::Save | Self::Checkpoint)
    }
}

/// Where the working directory of a run is.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum WorkingDirectory {
    /// `/zg/work`.
    Slot,
    /// A directory of the machine. Other programs may share it, so only declared outputs are
    /// collected from it.
    #[bilrost(tag(10), encoding(CText))]
    Machine(CString),
    /// A directory of the run's container. Only declared outputs are collected from it.
    #[bilrost(tag(11), encoding(CText))]
    Container(CString),
}

/// The locations of a workspace's files in a slot. Workspace paths are paths on the user's machine.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct WorkspaceAreas {
    /// The working directory; `None` if it is a directory of the machine.
    #[bilrost(1)]
    pub work: Option<OuterArea>,
    #[bilrost(2)]
    pub outer: Vec<OuterArea>,
    /// The paths whose contents are discarded, including everything below them.
    #[bilrost(tag(3), encoding(unpacked<CText>))]
    pub dropped: Vec<CString>,
    /// The paths at which parts of the workspace were mounted in the sandbox.
    #[bilrost(tag(4), encoding(unpacked<CText>))]
    pub roots: Vec<CString>,
    /// The paths that are never part of a result, including everything below them.
    #[bilrost(tag(7), encoding(unpacked<CText>))]
    pub hidden: Vec<CString>,
    /// The real paths of the user's home directories on the worker. See `collect/host_writes.rs`.
    #[bilrost(tag(8), encoding(unpacked<CText>))]
    pub homes: Vec<CString>,
}

/// A directory of the slot that holds the changes to a workspace directory.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OuterArea {
    /// The directory's path relative to `/zg`.
    #[bilrost(tag(1), encoding(CText))]
    pub place: CString,
    #[bilrost(tag(2), encoding(CText))]
    pub origin: CString,
}

/// A directory, with a hash of its state when it was written.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SharedInputs {
    #[bilrost(tag(1), encoding(CText))]
    pub(crate) directory: CString,
    /// A hash of the files' names, modes, lengths and modification times.
    #[bilrost(2)]
    pub(crate) hash: Hash,
}
