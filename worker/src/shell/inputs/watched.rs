//! Chooses the workspace directories that a member's agent watches from the start.

use std::collections::VecDeque;

use content::view::{View, ViewNode};
use wire::EntryKind;
use wire::job::as_path;
use wire::view::JobView;

use super::copied_view::place_of_copy;
use crate::mount::TreeBytes;

/// Maximum total size of the names, in bytes. They are passed to the agent in an environment
/// variable, which Linux limits to 128 KiB.
const NAMES_SIZE_MAX: usize = 48 << 10;
/// The entries by which a venv and a conda environment are recognized.
const SOFTWARE_MARKS: [&[u8]; 2] = [b"pyvenv.cfg", b"conda-meta"];

/// The directories that can be listed without a file request, except for software directories.
/// Those in the project directory come first, and parents come before their children. See
/// `gang::MemberFiles::listed`.
pub(super) fn watched_directories(view: &View<TreeBytes>, spec: &JobView) -> Vec<String> {
    let is_software = |node: &ViewNode| {
        let mut marks = SOFTWARE_MARKS.iter();
        marks.any(|mark| view.child(node, mark).node().is_some())
    };
    let mut names = Vec::new();
    let mut size = 0;

    for top in spec.folder().into_iter().chain([as_path(b"/")]) {
        let mut open = VecDeque::from_iter(view.find(top).node().map(|it| (top.to_owned(), it)));
        while let Some((path, directory)) = open.pop_front() {
            let name = place_of_copy(spec, &path).to_string_lossy().into_owned();
            size += format!("{name:?},").len();
            if NAMES_SIZE_MAX < size {
                return names;
            }
            names.push(name);

            for (_, name, node) in view.children(&directory, 0) {
                if view.entry(node.first).kind() != EntryKind::Directory || is_software(&node) {
                    continue;
                }
                let path = path.join(as_path(name));
                if Some(&*path) != spec.folder() && name != b".git" {
                    open.push_back((path, node));
                }
            }
        }
    }
    names
}
