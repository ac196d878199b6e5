//! The inputs of a job, as they are handed to the mount.

use std::path::PathBuf;
use std::sync::Arc;

use wire::EntryTime;
use wire::path::RelativePath;

use super::input::{Content, InputTree};
use super::listing::Listing;
use super::workspace::MountedWorkspace;

/// An input of a job. It replaces any earlier input at the same path.
#[derive(Clone, Debug)]
pub struct PublishedInput {
    /// Relative path, whose components `wire` has checked.
    pub path: RelativePath,
    pub kind: InputKind,
}

#[derive(Clone, Debug)]
pub enum InputKind {
    File {
        content: Content,
        /// Permission bits.
        mode: u32,
        modified: EntryTime,
    },
    /// A directory, which is empty unless an earlier input has made it.
    Directory,
    Tree(Arc<InputTree>),
    /// The results of an array.
    Listing(Arc<Listing>),
    /// The directory at `path` in a job's workspace, with the job's own layers.
    Workspace {
        workspace: Arc<MountedWorkspace>,
        layers: Vec<Arc<InputTree>>,
        path: PathBuf,
    },
}

impl InputKind {
    pub fn trees(&self) -> &[Arc<InputTree>] {
        match self {
            Self::Tree(tree) => std::slice::from_ref(tree),
            Self::Workspace { layers, .. } => layers,
            Self::File { .. } | Self::Directory | Self::Listing(_) => &[],
        }
    }
}
