//! Builds the trees that a chunk gets in copy mode. `plan/copy_paths.rs` decides where their files
//! are.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use content::tree::{EntryState, Tree, TreeWriter};
use content::workspace::{CopyChoice, Workspace, WorkspaceNode};
use sandbox::WORKSPACE;
use wire::EntryKind;
use wire::job::{InputRole, JobSpec};
use wire::path::as_path;

use super::StagedWorkspace;
use crate::host::directory::WORK_PLACE;
use crate::plan::copy_paths::{CopyPaths, moves_files};
use crate::plan::places::{in_place_directories, own_roots, place_in_workspace};
use crate::plan::workspace::TreeBytes;
use crate::stage::input_file::{InputFile, input_path, part_of};

/// Moves the inputs that a job without a workspace has for absolute paths into its copy, if it runs
/// in one.
pub(crate) fn place_plain_inputs(spec: &JobSpec, inputs: &mut [InputFile]) {
    let paths = CopyPaths::new(spec, None);
    for input in inputs {
        if let InputRole::Mount(path) = InputRole::of(input.path.as_bytes())
            && let Some(place) = paths.place_of(path)
        {
            input.path = input_path(&place);
        }
    }
}

impl CopyPaths<'_> {
    /// Builds the plain tree of a directory's stored entries.
    fn tree_of(&self, workspace: &Workspace<TreeBytes>, top: &WorkspaceNode) -> Vec<u8> {
        workspace.to_tree(top, &mut |path, node, is_stored| {
            let entry = workspace.entry(node.first);
            let target = as_path(workspace.tree(node.first).target(entry));

            match entry.kind() {
                EntryKind::Symlink => CopyChoice::Symlink(self.target_in_copy(path, target)),
                _ if is_stored || workspace.children(node, 0).next().is_some() => CopyChoice::Copy,
                EntryKind::File | EntryKind::Directory => CopyChoice::Skip,
            }
        })
    }
}

impl StagedWorkspace {
    /// The copy that all chunks of a job share. An image gets only the project directory.
    pub(crate) fn shared_copy(&self, spec: &JobSpec) -> Option<InputFile> {
        let mut workspace = Workspace::default();
        for directory in in_place_directories(&self.spec) {
            if !own_roots(&self.spec).any(|root| root.starts_with(directory)) {
                workspace.push(symlink_layer(directory));
            }
        }
        for (position, layer) in self.workspace.layers().enumerate() {
            if self.rows_layer != Some(position) {
                workspace.push(layer.clone());
            }
        }

        let (top, place) = if moves_files(spec) {
            (Path::new("/"), input_path(Path::new(WORKSPACE)))
        } else {
            (self.spec.project_dir()?, WORK_PLACE.into())
        };
        let top = workspace.find(top).node()?;
        let tree = CopyPaths::new(spec, Some(self.stored())).tree_of(&workspace, &top);
        Some(InputFile::of_tree(tree, place))
    }

    /// The copies of a row's file or directory that only its own chunk gets. If the path is a
    /// symlink, both the symlink and its target become a copy.
    pub(crate) fn row_copies(&self, spec: &JobSpec, path: &Path) -> Vec<InputFile> {
        let stored = moves_files(spec)
            .then(|| self.stored().find(path))
            .flatten();
        let Some((node, at)) = stored.filter(|(_, at)| self.rows_layer == Some(at.layer)) else {
            return Vec::new();
        };

        let mut paths = vec![self.resolve(path)];
        if let Some((parent, name)) = path.parent().zip(path.file_name()) {
            paths.push(self.resolve(parent).join(name));
        }
        paths.dedup();

        let mut copies = Vec::new();
        for path in paths {
            let place = input_path(&place_in_workspace(&path));
            if self.workspace.entry(at).kind() == EntryKind::Directory {
                let tree =
                    CopyPaths::new(spec, Some(self.stored())).tree_of(&self.workspace, &node);
                copies.push(InputFile::of_tree(tree, place));
            } else {
                copies.extend(part_of(self.workspace.tree(at), at.position, place));
            }
        }
        copies
    }
}

/// A layer with one symlink at `path`, which leads to the worker's directory of that name.
fn symlink_layer(path: &Path) -> Tree<TreeBytes> {
    let mut to = TreeWriter::new(0);
    let mut directory = 0;

    let mut names = path.iter().skip(1).peekable();
    while let Some(name) = names.next() {
        to.set_state(directory, EntryState::Passed, 0.into());
        to.open_directory(directory);
        let child = match names.peek() {
            Some(_) => to.add_directory(name.as_bytes(), 0, 0o755),
            None => to.add_symlink(name.as_bytes(), 0, path.as_os_str().as_bytes()),
        };
        to.close_directory(directory);
        directory = child;
    }
    Tree::decode_layer(TreeBytes(Arc::new(to.finish_layer()))).expect("the path was checked")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::copy_paths::tests::a_spec;

    #[test]
    fn a_shared_directory_becomes_a_symlink() {
        let mut workspace = Workspace::default();
        workspace.push(symlink_layer(Path::new("/home/ann/p/nfs")));
        let top = workspace.find(Path::new("/")).node().expect("the root");

        let tree = CopyPaths::new(&a_spec(), None).tree_of(&workspace, &top);
        let tree = Tree::decode(tree).expect("a tree");
        let at = tree.find_path("home/ann/p/nfs").expect("it was copied");
        assert_eq!(tree.target(&tree.entries()[at]), b"/home/ann/p/nfs");
    }
}
