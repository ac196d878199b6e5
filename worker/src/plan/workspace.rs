//! The stored files of a job's workspace, as far as plans look at them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::workspace::{LayerEntry, NodeContent, Workspace, WorkspaceNode};
use wire::workspace::JobWorkspace;

/// The bytes of a stored tree, in memory or memory-mapped.
#[derive(Clone)]
pub struct TreeBytes(pub Arc<dyn AsRef<[u8]> + Send + Sync>);

impl AsRef<[u8]> for TreeBytes {
    fn as_ref(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}

impl fmt::Debug for TreeBytes {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{} bytes", self.as_ref().len())
    }
}

/// The layers of a workspace that came with its job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredWorkspace<'a> {
    pub(crate) spec: &'a JobWorkspace,
    pub(crate) layers: &'a Workspace<TreeBytes>,
    /// The position of the layer at `LayerKind::Rows`.
    pub(crate) rows_layer: Option<usize>,
}

impl StoredWorkspace<'_> {
    /// Follows the symlinks and the aliases of roots in a path.
    pub(crate) fn resolve(self, path: &Path) -> PathBuf {
        let roots = self.spec.roots.iter().filter(|root| root.path != root.real);
        let aliases: BTreeMap<&Path, &Path> =
            roots.map(|root| (&*root.path, &*root.real)).collect();
        self.layers.resolve(path, &aliases)
    }

    /// Resolves a path, and finds the entry that has its content.
    pub(crate) fn find(self, path: &Path) -> Option<(WorkspaceNode, LayerEntry)> {
        let node = self.layers.find(&self.resolve(path)).node()?;
        match self.layers.content(&node) {
            NodeContent::Known(at) => Some((node, at)),
            NodeContent::Pending | NodeContent::Denied | NodeContent::Changed => None,
        }
    }

    /// True if the layers have anything below this directory.
    pub(super) fn has_entries_in(self, directory: &Path) -> bool {
        let node = self.layers.find(directory).node();
        node.is_some_and(|node| self.layers.children(&node, 0).next().is_some())
    }
}
