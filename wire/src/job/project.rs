//! Where the files of a job appear, so that a command finds them at the paths that they have on the
//! user's machine.

use std::path::Path;

use super::role::InputRole;
use crate::path::UserPath;
use crate::workspace::JobWorkspace;

/// The working directory of a job without a project directory.
pub const WORK_DIRECTORY: &str = "/zg/work";

/// The paths of the user's machine that a job brings along. Empty for a job that runs in
/// `WORK_DIRECTORY` with the worker's software.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Project {
    /// The absolute path at which `WORK_DIRECTORY` appears in a sandbox.
    #[bilrost(1)]
    pub project_dir: Option<UserPath>,
    #[bilrost(2)]
    pub mounts: Vec<JobMount>,
    /// The files that each chunk gets from the workspace, or else from `InputRole::ChunkFiles`.
    #[bilrost(3)]
    pub chunk_inputs: Vec<ChunkInput>,
    /// The file to run, instead of looking up the first argument. A relative path is among the
    /// inputs.
    #[bilrost(tag(4), encoding(plainbytes))]
    pub program: Option<Vec<u8>>,
    /// The processor architecture that the software was built for, such as `x86_64`; `None` if any
    /// will do.
    #[bilrost(5)]
    pub architecture: Option<String>,
    /// The interpreters of the system that the software needs.
    #[bilrost(6)]
    pub interpreters: Vec<SystemPython>,
    /// The job's workspace; `None` if programs see only the inputs.
    #[bilrost(8)]
    pub workspace: Option<JobWorkspace>,
    /// True for copy mode: a chunk runs in a private copy of the stored files, at another path, and
    /// nothing is mounted for it. Any worker can run such a job.
    #[bilrost(9)]
    pub is_copy: bool,
}

/// A directory that programs see at an absolute path.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JobMount {
    #[bilrost(1)]
    pub path: UserPath,
    #[bilrost(2)]
    pub kind: MountKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Enumeration)]
pub enum MountKind {
    /// An alias of the working directory: the user reached the project directory through a symlink
    /// with this path.
    ProjectDir = 0,
    /// Read-only software that all chunks share. Its `bin` comes first in `PATH`.
    Prefix = 1,
    /// Read-only files of single chunks.
    ChunkFiles = 2,
}

/// A path with columns in it, which names another file or directory for each chunk.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ChunkInput {
    /// The path on the user's machine, or a URL.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// The input path at which the chunk finds the file; `None` if it keeps its own path.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub to: Option<Vec<u8>>,
}

/// The Python of the system from which a venv was made.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct SystemPython {
    #[bilrost(1)]
    pub path: UserPath,
    /// Major and minor version, such as `3.11`.
    #[bilrost(2)]
    pub version: String,
}

impl ChunkInput {
    pub fn is_stdin(&self) -> bool {
        self.to.as_deref().map(InputRole::of) == Some(InputRole::Stdin)
    }
}

impl Project {
    /// Returns true if only a worker that can mount files at the user's paths may run the job. A
    /// container runtime mounts the project directory of a job without a workspace itself.
    pub fn needs_mount(&self, has_image: bool) -> bool {
        let has_own_paths = self.project_dir.is_some() || !self.mounts.is_empty();
        !self.is_copy && (self.workspace.is_some() || has_own_paths && !has_image)
    }

    /// Returns the working directory, relative to `WORK_DIRECTORY`.
    pub fn subdirectory(&self) -> &Path {
        let workspace = self.workspace.as_ref();
        workspace.map_or(Path::new(""), |workspace| &workspace.subdirectory)
    }

    /// Returns the directories of the workspace that come from the worker's own file system.
    pub fn shared_paths(&self) -> &[UserPath] {
        self.workspace
            .as_ref()
            .map_or(&[], |workspace| &workspace.shared)
    }

    /// Returns the absolute paths at which the working directory appears, besides `WORK_DIRECTORY`.
    pub fn project_dir_paths(&self) -> impl Iterator<Item = &Path> {
        let aliases = self
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::ProjectDir)
            .map(|mount| &*mount.path);
        self.project_dir.as_deref().into_iter().chain(aliases)
    }

    /// Returns the path of a mount relative to the working directory, if it lies in there.
    pub fn inner_path<'a>(&self, mount: &'a JobMount) -> Option<&'a Path> {
        self.in_project_dir(&mount.path)
            .filter(|inner| !inner.is_empty())
    }

    /// Makes an absolute path relative to the working directory, if it is in or equal to that
    /// directory.
    pub fn in_project_dir<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        let mut project_dirs = self.project_dir_paths().chain([Path::new(WORK_DIRECTORY)]);
        project_dirs.find_map(|project_dir| path.strip_prefix(project_dir).ok())
    }
}
