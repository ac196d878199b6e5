//! Chooses the workspace directories that a member's agent watches from the start.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use content::workspace::{ENVIRONMENT_MARKS, Workspace, WorkspaceNode};
use wire::EntryKind;
use wire::path::as_path;
use wire::workspace::JobWorkspace;

use crate::plan::places::place_in_workspace;
use crate::plan::workspace::TreeBytes;

/// Maximum total size of the names, in bytes. They are passed to the agent in an environment
/// variable, which Linux limits to 128 KiB.
const NAMES_SIZE_MAX: usize = 48 << 10;

/// The directories that can be listed without a file request, except for software directories.
/// Those in the project directory come first, and parents come before their children. See
/// `gang::MemberFiles::listed`.
pub(super) fn watched_directories(
    workspace: &Workspace<TreeBytes>,
    spec: &JobWorkspace,
) -> Vec<String> {
    let is_software = |node: &WorkspaceNode| {
        let mut marks = ENVIRONMENT_MARKS.iter();
        marks.any(|mark| workspace.child(node, mark.as_bytes()).node().is_some())
    };
    let mut names = Vec::new();
    let mut size = 0;

    for top in spec.project_dir().into_iter().chain([as_path(b"/")]) {
        let mut open =
            VecDeque::from_iter(workspace.find(top).node().map(|it| (top.to_owned(), it)));
        while let Some((path, directory)) = open.pop_front() {
            let name = name_for_agent(spec, &path).to_string_lossy().into_owned();
            size += format!("{name:?},").len();
            if NAMES_SIZE_MAX < size {
                return names;
            }
            names.push(name);

            for (_, name, node) in workspace.children(&directory, 0) {
                if workspace.entry(node.first).kind() != EntryKind::Directory || is_software(&node)
                {
                    continue;
                }
                let path = path.join(as_path(name));
                if Some(&*path) != spec.project_dir() && name != b".git" {
                    open.push_back((path, node));
                }
            }
        }
    }
    names
}

/// The name by which an agent knows a real path of the workspace.
fn name_for_agent(spec: &JobWorkspace, path: &Path) -> PathBuf {
    match spec.project_dir().and_then(|it| path.strip_prefix(it).ok()) {
        Some(inner) => Path::new("work").iter().chain(inner).collect(),
        None => place_in_workspace(path),
    }
}
