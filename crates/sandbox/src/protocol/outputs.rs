//! Which of the files that a run has written are its results, and where they are in its slot.

use std::path::{Path, PathBuf};

use wire::Hash;

use super::os_text::OsText;

/// The default collects the new files in `/zg/work` and `/zg/out`.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Outputs {
    #[bilrost(oneof(1, 2))]
    pub directory: WorkingDirectory,
    /// The patterns of `--output`.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub patterns: Vec<Vec<u8>>,
    /// The other paths at which the program sees `/zg/work`.
    #[bilrost(tag(4), encoding(unpacked<OsText>))]
    pub project_dirs: Vec<PathBuf>,
    /// Set if the slot has files that belong at absolute paths.
    #[bilrost(5)]
    pub workspace: Option<WorkspaceAreas>,
    /// The input directories that the job's chunks share. The run fails if any of them has changed.
    #[bilrost(6)]
    pub shared_inputs: Vec<SharedInputs>,
    /// True for a member of a gang. Its agent has files in the slot.
    #[bilrost(7)]
    pub has_agent: bool,
    /// True if the workspace stands for the client's live files, so that nothing in it is a result.
    #[bilrost(8)]
    pub skips_workspace: bool,
    /// True in a container, whose `/tmp` is `/zg/tmp`.
    #[bilrost(9)]
    pub has_own_tmp: bool,
}

impl Outputs {
    /// The path of the working directory on the user's machine.
    pub(crate) fn origin(&self) -> Option<&Path> {
        self.workspace.as_ref()?.directory()
    }
}

/// Where the working directory of a run is.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Oneof)]
pub enum WorkingDirectory {
    /// `/zg/work`.
    #[default]
    Slot,
    /// A directory of the machine. Other programs may share it, so only declared outputs are
    /// collected from it.
    #[bilrost(tag(1), encoding(OsText))]
    Machine(PathBuf),
    /// A directory of the run's container. Only declared outputs are collected from it.
    #[bilrost(tag(2), encoding(OsText))]
    Container(PathBuf),
}

/// The locations of a workspace's files in a slot. Workspace paths are paths on the user's machine.
///
/// A slot's record of its run has these fields, and the next version of the worker may read it.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct WorkspaceAreas {
    /// The working directory; `None` if it is a directory of the machine.
    #[bilrost(1)]
    pub work: Option<OuterArea>,
    #[bilrost(2)]
    pub outer: Vec<OuterArea>,
    /// The paths whose contents are discarded, including everything below them.
    #[bilrost(tag(3), encoding(unpacked<OsText>))]
    pub dropped: Vec<PathBuf>,
    /// The paths at which parts of the workspace were mounted in the sandbox.
    #[bilrost(tag(4), encoding(unpacked<OsText>))]
    pub roots: Vec<PathBuf>,
    /// The paths that are never part of a result, including everything below them.
    #[bilrost(tag(7), encoding(unpacked<OsText>))]
    pub hidden: Vec<PathBuf>,
    /// The real paths of the user's home directories on the worker. See `collect/host_writes.rs`.
    #[bilrost(tag(8), encoding(unpacked<OsText>))]
    pub homes: Vec<PathBuf>,
}

impl WorkspaceAreas {
    pub(crate) fn directory(&self) -> Option<&Path> {
        Some(&self.work.as_ref()?.origin)
    }
}

/// A directory of the slot that holds the changes to a workspace directory.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OuterArea {
    /// The directory's path relative to `/zg`.
    #[bilrost(tag(1), encoding(OsText))]
    pub place: PathBuf,
    #[bilrost(tag(2), encoding(OsText))]
    pub origin: PathBuf,
}

/// A directory, with a hash of its state when it was written.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SharedInputs {
    #[bilrost(tag(1), encoding(OsText))]
    pub(crate) directory: PathBuf,
    /// A hash of the files' names, modes, lengths and modification times.
    #[bilrost(2)]
    pub(crate) hash: Hash,
}
