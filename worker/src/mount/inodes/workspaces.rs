//! The inodes of workspaces.
//!
//! Each layer has two ranges of inode numbers. A file that is stored by the first layer that lists
//! it is the same in every job, so it uses its number as an entry of that tree. Directories, and
//! files that are stored by another layer, get per-job numbers.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::ranges::WHOLE_SIZE_MAX;
use content::tree::EntryState;
use content::workspace::{Found, LayerEntry, NodeContent, UploadedRange, Workspace, WorkspaceNode};
use wire::limit::NAME_SIZE_MAX;
use wire::path::as_path;
use wire::{EntryKind, JobId};

use super::{HOLLOW_BIT, Inode, InodeTable, JobInodes, Lookup, Target, split};
use crate::mount::input::{Attr, Content, InputTree};
use crate::mount::workspace::MountedWorkspace;
use crate::plan::workspace::TreeBytes;

#[derive(Debug)]
pub(super) struct WorkspaceInodes {
    mounted: Arc<MountedWorkspace>,
    workspace: Workspace<TreeBytes>,
    layers: Vec<LayerInodes>,
    /// Number of layers, at the end of the list, that were uploaded on request.
    upload_count: u32,
    /// The directories that are empty in the hollow copy, and their subdirectories for programs.
    hollow: Vec<LayerEntry>,
}

#[derive(Debug)]
struct LayerInodes {
    tree: Arc<InputTree>,
    /// The first inode numbers of the layer's two ranges.
    shared: u64,
    own: u64,
}

/// A workspace entry whose attributes, content or directory listing have not been uploaded yet.
pub struct MissingEntry {
    pub workspace: Arc<MountedWorkspace>,
    pub path: PathBuf,
    pub is_directory: bool,
    pub content: NodeContent,
    /// The length of a file, in bytes.
    pub length: u64,
    /// The ranges of a file that have been uploaded, each with its stored bytes.
    pub ranges: Vec<(UploadedRange, Content)>,
}

impl MissingEntry {
    /// An uploaded range that has all of these bytes, with its offset in the file.
    pub fn range_with(&self, bytes: &Range<u64>) -> Option<(u64, Content)> {
        let (range, content) = self.ranges.iter().find(|(range, _)| range.covers(bytes))?;
        Some((range.bytes.start, *content))
    }
}

impl InodeTable {
    /// Adds the workspace of a job, and returns the inode of its directory at `path`.
    pub(super) fn add_workspace(
        &mut self,
        job: &mut JobInodes,
        mounted: Arc<MountedWorkspace>,
        layers: &[Arc<InputTree>],
        path: &Path,
    ) -> u64 {
        let id = mounted.job;
        let mut inodes = WorkspaceInodes {
            mounted,
            workspace: Workspace::default(),
            layers: Vec::new(),
            upload_count: 0,
            hollow: Vec::new(),
        };
        self.add_layers(job, &mut inodes, layers);
        for (position, layer) in layers.iter().enumerate() {
            if job.environments.iter().any(|it| Arc::ptr_eq(it, layer)) {
                inodes.add_hollow(position);
            }
        }

        let top = inodes.workspace.find(path).node();
        let inode = inodes.number(&top.expect("the stager has found it"));
        self.workspaces.insert(id, inodes);
        inode
    }

    fn add_layers(
        &mut self,
        job: &mut JobInodes,
        to: &mut WorkspaceInodes,
        layers: &[Arc<InputTree>],
    ) {
        for tree in layers {
            let own = self.add(Inode::InWorkspace {
                job: to.mounted.job,
                layer: to.layers.len(),
                count: tree.tree.entries().len() as u64,
            });
            job.directories.push(own);

            to.workspace.push(tree.tree.clone());
            to.layers.push(LayerInodes {
                tree: tree.clone(),
                shared: self.add_tree_of(job, tree.clone()),
                own,
            });
        }
    }

    /// Number of uploads that a workspace has. `None` if it is no longer mounted.
    pub fn upload_count(&self, workspace: &MountedWorkspace) -> Option<u32> {
        let inodes = self.workspaces.get(&workspace.job)?;
        std::ptr::eq(&*inodes.mounted, workspace).then_some(inodes.upload_count)
    }

    /// Appends new uploads to a workspace, unless it is no longer mounted.
    pub fn add_uploads(&mut self, workspace: &MountedWorkspace, layers: &[Arc<InputTree>]) {
        if self.upload_count(workspace).is_none() {
            return;
        }

        let mut inodes = self
            .workspaces
            .remove(&workspace.job)
            .expect("it is mounted");
        let mut job = self
            .jobs
            .remove(&workspace.job)
            .expect("its job is published");
        self.add_layers(&mut job, &mut inodes, layers);
        inodes.upload_count += layers.len() as u32;

        self.jobs.insert(workspace.job, job);
        self.workspaces.insert(workspace.job, inodes);
    }

    /// The workspace of a job, including the uploads so far.
    pub fn workspace_of(&self, job: JobId) -> Option<Workspace<TreeBytes>> {
        Some(self.workspaces.get(&job)?.workspace.clone())
    }

    /// True for a workspace directory, or an ancestor directory of other inputs.
    pub fn is_workspace_directory(&self, inode: u64) -> bool {
        match self.find(split(inode).1) {
            Some(Target::Directory { .. }) => true,
            Some(Target::InWorkspace(inodes, at)) => {
                inodes.workspace.entry(at).kind() == EntryKind::Directory
            }
            _ => false,
        }
    }

    /// True for a directory whose entries are in the quiet mount.
    pub fn is_hollow(&self, inode: u64) -> bool {
        let (bits, inode) = split(inode);
        matches!(self.find(inode), Some(Target::InWorkspace(workspace, at)) if workspace.is_hollow(bits, at))
    }

    /// Looks up a name in a hollow directory as if that directory had its entries.
    pub fn lookup_behind_hollow(&self, directory: u64, name: &[u8]) -> Lookup {
        let (bits, inode) = split(directory);
        let Some(Target::InWorkspace(workspace, at)) = self.find(inode) else {
            return Lookup::Missing;
        };

        match workspace.lookup(at, name) {
            Ok(inode) => self.found(bits | inode),
            Err(other) => other,
        }
    }

    /// Returns the unlisted workspace directory whose names appear in this directory.
    pub(super) fn lower_of(&self, inode: u64) -> Option<u64> {
        match self.find(inode)? {
            Target::Directory { lower, .. } => lower,
            _ => self.missing(inode, None).map(|_| inode),
        }
    }

    /// Returns the workspace entry of an inode if it cannot be opened or listed yet. With a `name`,
    /// returns that entry of the directory if it cannot be looked up yet.
    pub fn missing(&self, inode: u64, name: Option<&[u8]>) -> Option<MissingEntry> {
        let (inodes, at) = match self.find(split(inode).1)? {
            Target::InWorkspace(inodes, at) => (inodes, at),
            Target::Directory { lower, .. } => return self.missing(lower?, name),
            _ => return None,
        };

        let workspace = &inodes.workspace;
        let (path, node) = inodes.node(at).filter(|(path, _)| inodes.may_ask(path))?;
        let (path, content) = match name {
            None => (path, workspace.content(&node)),
            Some(name) if workspace.child(&node, name) != Found::Unlisted => return None,
            Some(_) if workspace.has_changed(&node) => (path, NodeContent::Changed),
            Some(name) => (path.join(as_path(name)), NodeContent::Pending),
        };
        if let NodeContent::Known(_) = content {
            return None;
        }

        let entry = workspace.entry(at);
        let is_directory = entry.kind() == EntryKind::Directory;
        let may_have_ranges = !is_directory && entry.length() > WHOLE_SIZE_MAX;
        Some(MissingEntry {
            workspace: inodes.mounted.clone(),
            is_directory,
            content,
            length: entry.length(),
            ranges: if may_have_ranges {
                inodes.ranges_of(&path)
            } else {
                Vec::new()
            },
            path,
        })
    }
}

impl WorkspaceInodes {
    fn node(&self, at: LayerEntry) -> Option<(PathBuf, WorkspaceNode)> {
        let path = self.workspace.path(at);
        let node = self.workspace.find(&path).node()?;
        Some((path, node))
    }

    fn ranges_of(&self, path: &Path) -> Vec<(UploadedRange, Content)> {
        let mut ranges = Vec::new();
        for range in self.workspace.ranges_of(path) {
            let layer = &self.layers[range.entry.layer].tree;
            let content = layer.content(self.workspace.entry(range.entry));
            ranges.push((range.clone(), content));
        }
        ranges
    }

    /// Makes the directories of an environment's layer hollow. Only traced runs can reach the
    /// subdirectories that are added here.
    fn add_hollow(&mut self, layer: usize) {
        for directory in self.workspace.whole_directories(layer) {
            self.hollow.push(directory);

            let tree = self.workspace.tree(directory);
            for position in tree.children(self.workspace.entry(directory)) {
                let entry = &tree.entries()[position];
                if entry.kind() == EntryKind::Directory && tree.name(entry).ends_with(b"bin") {
                    self.hollow.push(LayerEntry { layer, position });
                }
            }
        }
    }

    /// True for a directory that is empty in the hollow copy. `bits` are the upper bits of the
    /// directory's number.
    pub(super) fn is_hollow(&self, bits: u64, directory: LayerEntry) -> bool {
        bits & HOLLOW_BIT != 0 && self.hollow.contains(&directory)
    }

    /// False for directories that are only ancestors of the workspace's roots.
    fn may_ask(&self, path: &Path) -> bool {
        self.mounted.spec.root_of(path).is_some()
    }

    fn number(&self, node: &WorkspaceNode) -> u64 {
        let entry = self.workspace.entry(node.first);
        let layer = &self.layers[node.first.layer];

        let is_final = entry.state() == EntryState::Present && entry.kind() != EntryKind::Directory;
        let base = if is_final { layer.shared } else { layer.own };
        base + node.first.position as u64
    }

    /// Returns the inode of a name in a directory, or else the lookup result for the kernel.
    pub(super) fn lookup(&self, directory: LayerEntry, name: &[u8]) -> Result<u64, Lookup> {
        let (path, directory) = self.node(directory).ok_or(Lookup::Missing)?;
        match self.workspace.child(&directory, name) {
            Found::Node(node) => Ok(self.number(&node)),
            Found::Unlisted if self.may_ask(&path) && name.len() <= NAME_SIZE_MAX => {
                Err(Lookup::Unknown)
            }
            Found::Absent if self.may_ask(&path) => {
                self.mounted.note_absent(path.join(as_path(name)));
                Err(Lookup::Absent)
            }
            Found::Unlisted | Found::Absent => Err(Lookup::Absent),
            Found::Hidden => {
                self.mounted.note_hidden(path.join(as_path(name)));
                Err(Lookup::Absent)
            }
        }
    }

    pub(super) fn attr(&self, at: LayerEntry, inode: u64) -> Attr {
        self.layers[at.layer]
            .tree
            .attr(self.workspace.entry(at), inode)
    }

    pub(super) fn symlink_target(&self, at: LayerEntry) -> Option<&[u8]> {
        let target = self.workspace.tree(at).target(self.workspace.entry(at));
        (!target.is_empty()).then_some(target)
    }

    /// See `InodeTable::origin`.
    pub(super) fn origin(&self, at: LayerEntry) -> Option<(Arc<InputTree>, usize)> {
        let NodeContent::Known(at) = self.workspace.content(&self.node(at)?.1) else {
            return None;
        };
        Some((self.layers[at.layer].tree.clone(), at.position))
    }

    pub(super) fn content(&self, at: LayerEntry) -> Option<Content> {
        let (layer, position) = self.origin(at)?;
        let entry = &layer.tree.entries()[position];
        (entry.kind() == EntryKind::File).then(|| layer.content(entry))
    }

    /// See `InodeTable::entries`. `add` gets the position, name and inode of each entry.
    pub(super) fn entries(
        &self,
        directory: LayerEntry,
        from: usize,
        mut add: impl FnMut(usize, &[u8], u64) -> bool,
    ) -> bool {
        let is_directory = self.workspace.entry(directory).kind() == EntryKind::Directory;
        let Some((_, directory)) = self.node(directory).filter(|_| is_directory) else {
            return false;
        };

        for (position, name, node) in self.workspace.children(&directory, from) {
            if add(position, name, self.number(&node)) {
                break;
            }
        }
        true
    }
}
