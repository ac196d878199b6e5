//! The results of a run with a workspace: the files that it wrote outside its working directory,
//! the written files that are discarded, and the files that it deleted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use content::workspace::is_part_of_venv;
use wire::job::OutputRole;
use wire::limit::MIB;

use super::manifest::{OUTPUTS_MAX, PackManifest};
use crate::area::{Area, check_time, joined, parent_of};
use crate::protocol::outputs::{OuterArea, WorkspaceAreas};

/// A directory gets a note if more than this many bytes in it are discarded.
const DROPPED_SIZE_MIN: u64 = 64 * MIB as u64;

impl OuterArea {
    /// The name of this directory among the results.
    pub(super) fn prefix(&self) -> Vec<u8> {
        OutputRole::Outside(&self.origin).name().as_bytes().to_vec()
    }
}

impl WorkspaceAreas {
    /// Returns the hidden path that contains `path`. A hidden ancestor of the working directory
    /// does not count.
    pub(super) fn hidden_path(&self, path: &Path) -> Option<&Path> {
        let is_above_work = |hidden| self.directory().is_some_and(|it| it.starts_with(hidden));
        let mut hidden = self.hidden.iter().map(PathBuf::as_path);
        hidden.find(|hidden| path.starts_with(hidden) && !is_above_work(*hidden))
    }

    /// True if this entry is discarded entirely, because it is a cache or part of an existing
    /// environment. The working directory and its ancestors are never discarded.
    pub(super) fn drops(&self, path: &Path, name: &[u8], inputs: Option<&Area>) -> bool {
        if self.directory().is_some_and(|it| it.starts_with(path)) {
            return false;
        }

        let has = |directory: &[u8], marker: &[u8]| {
            inputs.is_some_and(|it| it.metadata(&joined(directory, marker)).is_ok())
        };
        let is_of_venv = path.file_name().is_some_and(is_part_of_venv)
            && path.parent() != self.directory()
            && has(parent_of(name), b"pyvenv.cfg");
        self.dropped.iter().any(|dropped| dropped == path) || is_of_venv || has(name, b"conda-meta")
    }

    /// True for a directory that may exist only as an ancestor of a discarded path, or of the
    /// working directory.
    pub(super) fn leads_to_place(&self, path: &Path) -> bool {
        let work = self.work.iter().map(|work| &work.origin);
        let mut places = self.dropped.iter().chain(&self.hidden).chain(work);
        places.any(|place| place.starts_with(path))
    }
}

/// Adds one note about the hidden paths at which the run has written files.
pub(super) fn note_hidden(paths: &BTreeSet<&Path>, manifest: &mut PackManifest) {
    let Some(first) = paths.first() else {
        return;
    };

    let others = match paths.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    manifest.note(format!(
        "files written to hidden paths are not kept: {}{others}. See: zg allow --help",
        first.display()
    ));
}

/// Adds a note if the run wrote a lot of data to a discarded directory, because every run will
/// repeat that work.
pub(super) fn note_dropped(area: &Area, name: &[u8], manifest: &mut PackManifest) {
    let mut size = 0;
    let mut visited = 0;
    let mut open = vec![name.to_vec()];
    while let Some(name) = open.pop().filter(|_| visited < OUTPUTS_MAX) {
        visited += 1;
        match area.metadata(&name) {
            Ok(found) if found.is_dir() && check_time().is_ok() => {
                let children = area.names(&name).into_iter().flatten().flatten();
                open.extend(children.map(|child| joined(&name, &child)));
            }
            Ok(found) => size += found.len(),
            Err(_) => {}
        }
    }

    if let Some(path) = area.origin_of(name).filter(|_| size >= DROPPED_SIZE_MIN) {
        manifest.note(format!(
            "{} MiB written to {} are not kept, so each chunk will write them again. Run the \
             program once on your computer first",
            size / MIB as u64,
            path.display()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_below_a_hidden_path_is_hidden_except_the_working_directory() {
        let areas = WorkspaceAreas {
            work: Some(OuterArea {
                place: "view/h/.aws/p".into(),
                origin: "/h/.aws/p".into(),
            }),
            outer: Vec::new(),
            dropped: Vec::new(),
            roots: Vec::new(),
            homes: Vec::new(),
            hidden: vec!["/h/.ssh".into(), "/h/.aws".into()],
        };

        let ssh = Some(Path::new("/h/.ssh"));
        assert_eq!(areas.hidden_path(Path::new("/h/.ssh")), ssh);
        assert_eq!(areas.hidden_path(Path::new("/h/.ssh/id")), ssh);
        assert_eq!(areas.hidden_path(Path::new("/h/.sshrc")), None);
        assert_eq!(areas.hidden_path(Path::new("/h/.aws/p/a")), None);
    }
}
