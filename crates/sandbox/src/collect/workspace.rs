//! The results of a run with a workspace: the files that it wrote outside its working directory,
//! the written files that are discarded, and the files that it deleted.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use content::workspace::is_part_of_venv;
use wire::limit::MIB;
use wire::path::as_path;
use wire::workspace::OUTSIDE_RESULTS;

use super::area::{Area, joined, parent_of};
use super::check_time;
use super::manifest::{OUTPUTS_MAX, PackManifest};
use crate::protocol::pack::{OuterArea, WorkspaceAreas};

/// A directory gets a note if more than this many bytes in it are discarded.
const DROPPED_SIZE_MIN: u64 = 64 * MIB as u64;

impl OuterArea {
    pub(crate) fn place(&self) -> &Path {
        as_path(self.place.to_bytes())
    }

    pub(super) fn origin(&self) -> &Path {
        as_path(self.origin.to_bytes())
    }

    /// The name of this directory among the results.
    pub(super) fn prefix(&self) -> Vec<u8> {
        let origin = self.origin.to_bytes();
        [OUTSIDE_RESULTS, origin.strip_suffix(b"/").unwrap_or(origin)].concat()
    }
}

impl WorkspaceAreas {
    pub(super) fn directory(&self) -> Option<&Path> {
        self.work.as_ref().map(OuterArea::origin)
    }

    fn dropped(&self) -> impl Iterator<Item = &Path> {
        self.dropped.iter().map(|path| as_path(path.to_bytes()))
    }

    fn hidden(&self) -> impl Iterator<Item = &Path> {
        self.hidden.iter().map(|path| as_path(path.to_bytes()))
    }

    /// Returns the hidden path that contains `path`. A hidden ancestor of the working directory
    /// does not count.
    pub(super) fn hidden_path(&self, path: &Path) -> Option<&Path> {
        let is_above_work = |hidden| self.directory().is_some_and(|it| it.starts_with(hidden));
        self.hidden()
            .find(|hidden| path.starts_with(hidden) && !is_above_work(*hidden))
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
        self.dropped().any(|dropped| dropped == path) || is_of_venv || has(name, b"conda-meta")
    }

    /// True for a directory that may exist only as an ancestor of a discarded path, or of the
    /// working directory.
    pub(super) fn leads_to_place(&self, path: &Path) -> bool {
        let mut places = self.dropped().chain(self.hidden()).chain(self.directory());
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

/// Returns the inputs that disappeared because their directory was deleted and recreated. An
/// overlay records this in an attribute that only root can read, but it can also be detected from
/// the link count, which is 1 for a merged directory. `seen` is the directory as the program saw
/// it.
pub(super) fn deleted_with_directory(
    area: &Area,
    inputs: &Area,
    name: &[u8],
    seen: &Path,
) -> Vec<PathBuf> {
    if !fs::symlink_metadata(seen).is_ok_and(|merged| merged.nlink() > 1) {
        return Vec::new();
    }

    let names = inputs.names(name).into_iter().flatten().flatten();
    names
        .map(|child| joined(name, &child))
        .filter(|child| area.metadata(child).is_err())
        .filter_map(|child| area.origin_of(&child))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_below_a_hidden_path_is_hidden_except_the_working_directory() {
        let areas = WorkspaceAreas {
            work: Some(OuterArea {
                place: c"view/h/.aws/p".into(),
                origin: c"/h/.aws/p".into(),
            }),
            outer: Vec::new(),
            dropped: Vec::new(),
            roots: Vec::new(),
            homes: Vec::new(),
            hidden: vec![c"/h/.ssh".into(), c"/h/.aws".into()],
        };

        let ssh = Some(Path::new("/h/.ssh"));
        assert_eq!(areas.hidden_path(Path::new("/h/.ssh")), ssh);
        assert_eq!(areas.hidden_path(Path::new("/h/.ssh/id")), ssh);
        assert_eq!(areas.hidden_path(Path::new("/h/.sshrc")), None);
        assert_eq!(areas.hidden_path(Path::new("/h/.aws/p/a")), None);
    }
}
