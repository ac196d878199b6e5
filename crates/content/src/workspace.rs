//! Reads the layers of a workspace as one directory tree (`wire::workspace`).
//!
//! If several layers describe a path, the earliest wins: its attributes and its content come from
//! the first layer that has them, and its children from all layers up to the first complete
//! listing. So a later layer only resolves what was still pending, and processes that know
//! different numbers of layers never see different files.

mod range_index;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use node::path_walk::PathWalk;
use wire::EntryKind;
use wire::path::as_path;

use crate::tree::{Entry, EntryState, Tree, TreeFile, TreeWriter};
use range_index::RangeIndex;
pub use range_index::UploadedRange;

/// The entries by which a venv and a conda environment are recognized.
pub const ENVIRONMENT_MARKS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];

/// The layers of a workspace that are known so far.
#[derive(Clone, Debug)]
pub struct Workspace<B = Vec<u8>> {
    layers: Vec<Layer<B>>,
    ranges: RangeIndex,
}

#[derive(Clone, Debug)]
struct Layer<B> {
    tree: Tree<B>,
    /// The position of each entry's directory.
    parents: Arc<[u32]>,
}

/// An entry of one layer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LayerEntry {
    pub layer: usize,
    pub position: usize,
}

/// A file, directory or symlink of a workspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkspaceNode {
    /// The entry that provides the node's attributes.
    pub first: LayerEntry,
    /// The node's entries in all layers, in order.
    all: Vec<LayerEntry>,
}

/// The result of looking up a path in a workspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    Node(WorkspaceNode),
    Absent,
    Hidden,
    /// A parent directory is not listed, and the name in it has not been looked up.
    Unlisted,
}

impl Found {
    pub fn node(self) -> Option<WorkspaceNode> {
        match self {
            Self::Node(node) => Some(node),
            Self::Absent | Self::Hidden | Self::Unlisted => None,
        }
    }
}

/// Whether the bytes of a file, or the names in a directory, are known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeContent {
    /// This entry has the file's content, or completes the directory's listing.
    Known(LayerEntry),
    Pending,
    Denied,
    Changed,
}

/// What `Workspace::to_tree` does with an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CopyChoice {
    /// Copy the entry. A file whose content is not known is omitted.
    Copy,
    /// Replace the entry with a symlink to this target.
    Symlink(PathBuf),
    Skip,
}

impl<B> Default for Workspace<B> {
    fn default() -> Self {
        Self {
            layers: Vec::new(),
            ranges: RangeIndex::default(),
        }
    }
}

impl<B: AsRef<[u8]>> Workspace<B> {
    /// Appends a layer.
    pub fn push(&mut self, tree: Tree<B>) {
        let mut parents = vec![0; tree.entries().len()];
        for (position, entry) in tree.entries().iter().enumerate() {
            parents[tree.children(entry)].fill(position as u32);
        }
        let parents = parents.into();

        self.ranges.add(self.layers.len(), &tree);
        self.layers.push(Layer { tree, parents });
    }

    pub fn layers(&self) -> impl ExactSizeIterator<Item = &Tree<B>> {
        self.layers.iter().map(|layer| &layer.tree)
    }

    pub fn tree(&self, at: LayerEntry) -> &Tree<B> {
        &self.layers[at.layer].tree
    }

    pub fn entry(&self, at: LayerEntry) -> &Entry {
        &self.tree(at).entries()[at.position]
    }

    /// The stored ranges of the file at a real path, in the order of their layers.
    pub fn ranges_of(&self, path: &Path) -> &[UploadedRange] {
        self.ranges.of(path)
    }

    /// Returns the absolute path of an entry.
    pub fn path(&self, at: LayerEntry) -> PathBuf {
        let Layer { tree, parents } = &self.layers[at.layer];

        let mut names = Vec::new();
        let mut position = at.position;
        while position != 0 {
            names.push(as_path(tree.name(&tree.entries()[position])));
            position = parents[position] as usize;
        }

        names.push(Path::new("/"));
        names.into_iter().rev().collect()
    }

    /// Looks up a real path, without following symlinks.
    pub fn find(&self, path: &Path) -> Found {
        let roots = (0..self.layers.len()).map(|layer| LayerEntry { layer, position: 0 });
        let mut found = self.node_of(roots.collect());

        for name in path.iter().skip(1) {
            let Found::Node(directory) = found else { break };
            found = self.child(&directory, name.as_bytes());
        }
        found
    }

    pub fn child(&self, directory: &WorkspaceNode, name: &[u8]) -> Found {
        if self.entry(directory.first).kind() != EntryKind::Directory {
            return Found::Absent;
        }

        let mut all = Vec::new();
        for &at in &directory.all {
            let entry = self.entry(at);
            let position = self.tree(at).find(entry, name);
            all.extend(position.map(|position| LayerEntry { position, ..at }));

            match entry.state() {
                // Names can still be looked up in a directory whose listing is denied.
                EntryState::Pending | EntryState::Passed | EntryState::Denied => {}
                _ if !all.is_empty() => {}
                EntryState::Present | EntryState::Absent => return Found::Absent,
                EntryState::Hidden | EntryState::Changed => {
                    return Found::Unlisted;
                }
            }
        }
        self.node_of(all)
    }

    fn node_of(&self, mut all: Vec<LayerEntry>) -> Found {
        let describes = |at: &&LayerEntry| self.entry(**at).state() != EntryState::Passed;
        let Some(&first) = all.iter().find(describes).or(all.first()) else {
            return Found::Unlisted;
        };
        match self.entry(first).state() {
            EntryState::Hidden => return Found::Hidden,
            EntryState::Absent => return Found::Absent,
            _ => {}
        }

        let kind = self.entry(first).kind();
        all.retain(|at| self.entry(*at).kind() == kind);
        Found::Node(WorkspaceNode { first, all })
    }

    pub fn content(&self, node: &WorkspaceNode) -> NodeContent {
        let listed = self.entry(node.first);
        for &at in &node.all {
            let entry = self.entry(at);
            let is_as_listed = listed.kind() != EntryKind::File
                || (entry.length(), entry.modified()) == (listed.length(), listed.modified());

            match entry.state() {
                EntryState::Pending | EntryState::Passed => {}
                EntryState::Present if is_as_listed => return NodeContent::Known(at),
                EntryState::Present | EntryState::Changed | EntryState::Absent => {
                    return NodeContent::Changed;
                }
                EntryState::Hidden | EntryState::Denied => return NodeContent::Denied,
            }
        }
        NodeContent::Pending
    }

    /// Returns true if no further names can be looked up in a directory, because it has changed.
    pub fn has_changed(&self, directory: &WorkspaceNode) -> bool {
        let mut entries = directory.all.iter().map(|at| self.entry(*at));
        entries.any(|entry| entry.state() == EntryState::Changed)
    }

    /// Returns the visible entries of a directory that are known so far, from position `from` on,
    /// with their positions. The positions are stable once the directory is listed.
    pub fn children<'a>(
        &'a self,
        directory: &'a WorkspaceNode,
        from: usize,
    ) -> impl Iterator<Item = (usize, &'a [u8], WorkspaceNode)> {
        let is_open = |at: &&LayerEntry| {
            let state = self.entry(**at).state();
            matches!(
                state,
                EntryState::Pending | EntryState::Passed | EntryState::Denied
            )
        };
        let count = directory.all.iter().take_while(is_open).count() + 1;

        let of_layers = directory.all.iter().take(count).flat_map(|&at| {
            let positions = self.tree(at).children(self.entry(at));
            positions.map(move |position| LayerEntry { position, ..at })
        });
        of_layers.enumerate().skip(from).filter_map(|(number, at)| {
            let name = self.tree(at).name(self.entry(at));
            let node = self.child(directory, name).node()?;
            (node.first == at).then_some((number, name, node))
        })
    }

    /// Returns the topmost directories that one layer describes completely: the layer stores
    /// everything below them, and no other layer can add to them.
    pub fn whole_directories(&self, layer: usize) -> Vec<LayerEntry> {
        let Layer { tree, parents } = &self.layers[layer];
        let entries = tree.entries();

        let mut are_stored = vec![true; entries.len()];
        for (position, entry) in entries.iter().enumerate().rev() {
            if entry.state() != EntryState::Present || !are_stored[position] {
                are_stored[position] = false;
                are_stored[parents[position] as usize] = false;
            }
        }

        let mut whole = Vec::new();
        let mut open = Vec::from_iter(self.find(Path::new("/")).node().map(|root| (root, 0)));
        while let Some((directory, position)) = open.pop() {
            let at = LayerEntry { layer, position };
            if are_stored[position] && directory.all[0] == at {
                whole.push(at);
                continue;
            }

            for child in tree.children(&entries[position]) {
                if entries[child].kind() == EntryKind::Directory {
                    let node = self.child(&directory, tree.name(&entries[child])).node();
                    open.extend(node.map(|node| (node, child)));
                }
            }
        }
        whole
    }

    /// Resolves the symlinks in an absolute path, as far as the workspace knows them, and removes
    /// `.` and `..`. `aliases` has the real paths of directories that are reached through other
    /// symlinks.
    pub fn resolve(&self, path: &Path, aliases: &BTreeMap<&Path, &Path>) -> PathBuf {
        let mut real = PathBuf::from("/");
        let mut walk = PathWalk::new(path);
        while let Some(step) = walk.next() {
            step.apply_to(&mut real);

            if let Some(target) = aliases.get(&*real) {
                real = target.into();
            } else if self
                .symlink_target(&real)
                .is_some_and(|target| walk.follow(target))
            {
                real.pop();
            }
        }
        real
    }

    fn symlink_target(&self, path: &Path) -> Option<&Path> {
        let at = self.find(path).node()?.first;
        let target = self.tree(at).target(self.entry(at));
        (!target.is_empty()).then(|| as_path(target))
    }

    /// Builds a plain tree of a directory. `choose` receives each entry with its path, and whether
    /// its content is known.
    pub fn to_tree(
        &self,
        top: &WorkspaceNode,
        choose: &mut dyn FnMut(&Path, &WorkspaceNode, bool) -> CopyChoice,
    ) -> Vec<u8> {
        let mut to = TreeWriter::new(self.entry(top.first).modified());
        let mut stored = BTreeMap::new();

        let mut open = VecDeque::from([(top.clone(), self.path(top.first), 0)]);
        while let Some((directory, above, copy)) = open.pop_front() {
            let mut children: Vec<_> = self.children(&directory, 0).collect();
            children.sort_by_key(|(_, name, _)| *name);

            to.open_directory(copy);
            for (_, name, node) in children {
                let path = above.join(as_path(name));
                let entry = self.entry(node.first);
                let modified = entry.modified();
                let known = match self.content(&node) {
                    NodeContent::Known(at) => Some(at),
                    NodeContent::Pending | NodeContent::Denied | NodeContent::Changed => None,
                };

                let at = match (choose(&path, &node, known.is_some()), known) {
                    (CopyChoice::Copy, Some(at)) => at,
                    (CopyChoice::Copy, None) if entry.kind() == EntryKind::Directory => node.first,
                    (CopyChoice::Copy | CopyChoice::Skip, _) => continue,
                    (CopyChoice::Symlink(target), _) => {
                        to.add_symlink(name, modified, target.as_os_str().as_bytes());
                        continue;
                    }
                };

                match entry.kind() {
                    EntryKind::Directory => {
                        let mode = known.map_or(0o755, |_| entry.mode());
                        let copy = to.add_directory(name, modified, mode);
                        open.push_back((node, path, copy));
                    }
                    EntryKind::Symlink => {
                        to.add_symlink(name, modified, self.tree(at).target(self.entry(at)));
                    }
                    EntryKind::File => {
                        let file = to.add_file(name, modified, entry.mode(), entry.length());
                        let place = self.place(at).map(|(file, offset)| {
                            let position = stored
                                .entry(file.hash)
                                .or_insert_with(|| to.add_stored(file.hash, file.length.get()));
                            (*position, offset)
                        });
                        to.set_content(file, self.entry(at).hash(), place);
                    }
                }
            }
            to.close_directory(copy);
        }
        to.finish()
    }

    /// Returns the stored file that has the bytes of an entry, and their offset in it.
    pub fn place(&self, at: LayerEntry) -> Option<(TreeFile, u64)> {
        let (position, offset) = self.entry(at).place()?;
        Some((*self.tree(at).files().get(position as usize)?, offset))
    }
}

/// Returns true for the name of an entry that belongs to a venv. `python -m venv DIR` may put one
/// into a directory that has other files.
pub fn is_part_of_venv(name: &OsStr) -> bool {
    #[rustfmt::skip]
    const NAMES: [&str; 11] = [
        "bin", "etc", "include", "lib", "lib64", "man", "share", "pyvenv.cfg", ".gitignore", ".lock",
        "CACHEDIR.TAG",
    ];
    NAMES.iter().any(|known| name == *known)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a layer that has only the root directory and these files in it.
    fn push(workspace: &mut Workspace, root: EntryState, files: &[(&str, EntryState)]) {
        let mut to = TreeWriter::new(0);
        to.set_state(0, root, 0.into());
        to.open_directory(0);
        for (name, state) in files {
            let file = to.add_file(name.as_bytes(), 0, 0o644, 1);
            to.set_state(file, *state, 0.into());
        }
        to.close_directory(0);
        workspace.push(Tree::decode_layer(to.finish_layer()).expect("a layer"));
    }

    #[test]
    fn an_absent_name_stays_absent_in_a_later_listing() {
        use EntryState::{Absent, Pending, Present};

        let mut workspace = Workspace::default();
        push(&mut workspace, Pending, &[("a", Absent)]);
        assert_eq!(workspace.find(Path::new("/a")), Found::Absent);
        assert_eq!(workspace.find(Path::new("/b")), Found::Unlisted);

        push(&mut workspace, Present, &[("a", Pending), ("b", Pending)]);
        let root = workspace.find(Path::new("/")).node().expect("the root");
        let names = Vec::from_iter(workspace.children(&root, 0).map(|(_, name, _)| name));
        assert_eq!(names, [b"b"]);
    }

    #[test]
    fn names_are_looked_up_after_a_listing_is_denied() {
        use EntryState::{Absent, Denied, Pending};

        let mut workspace = Workspace::default();
        push(&mut workspace, Denied, &[]);
        push(&mut workspace, Pending, &[("a", Absent), ("b", Pending)]);

        let root = workspace.find(Path::new("/")).node().expect("the root");
        assert_eq!(workspace.content(&root), NodeContent::Denied);
        assert_eq!(workspace.child(&root, b"a"), Found::Absent);
        assert!(workspace.child(&root, b"b").node().is_some());
        assert_eq!(workspace.child(&root, b"c"), Found::Unlisted);
    }
}
