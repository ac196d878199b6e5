//! The results of a run with a view: what it has written outside its working directory, what is not
//! kept although it has written it, and what it has deleted.

use std::ffi::CString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use content::view::is_part_of_venv;
use wire::job::as_path;
use wire::limit::MIB;
use wire::view::OUTSIDE_RESULTS;

use super::area::{Area, joined, parent_of};
use super::check_time;
use super::deleted::DELETED_MAX;
use super::manifest::{OUTPUTS_MAX, PackManifest};
use crate::c_text::CText;

/// A note names a directory in which more bytes than this are not kept.
const DROPPED_SIZE_MIN: u64 = 64 * MIB as u64;

/// Where the files of a view are in a slot. Its paths are those of the user's machine.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ViewAreas {
    /// The working directory; `None` = it is a directory of the machine.
    #[bilrost(1)]
    pub work: Option<OuterArea>,
    #[bilrost(2)]
    pub outer: Vec<OuterArea>,
    /// Nothing at or below these paths is kept.
    #[bilrost(tag(3), encoding(unpacked<CText>))]
    pub dropped: Vec<CString>,
    /// The paths at which a sandbox has shown parts of the view.
    #[bilrost(tag(4), encoding(unpacked<CText>))]
    pub roots: Vec<CString>,
    /// True if the files of other rows are placeholders.
    #[bilrost(5)]
    pub has_sparse_files: bool,
    /// True if the run has used a placeholder, and so has failed.
    #[bilrost(6)]
    pub has_used_placeholder: bool,
}

/// A directory of the slot that has the changes to a directory of the view.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OuterArea {
    /// Relative to `/zg`.
    #[bilrost(tag(1), encoding(CText))]
    pub place: CString,
    #[bilrost(tag(2), encoding(CText))]
    pub origin: CString,
}

impl OuterArea {
    pub(super) fn place(&self) -> &Path {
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

impl ViewAreas {
    pub(super) fn directory(&self) -> Option<&Path> {
        self.work.as_ref().map(OuterArea::origin)
    }

    fn dropped(&self) -> impl Iterator<Item = &Path> {
        self.dropped.iter().map(|path| as_path(path.to_bytes()))
    }

    /// True if nothing of this entry is kept: it is a cache, or a part of an environment that existed.
    /// Neither applies to the working directory and what lies above it.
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

    /// True for a directory that the sandbox may have made on the way to another.
    pub(super) fn leads_to_place(&self, path: &Path) -> bool {
        let mut places = self.dropped().chain(self.directory());
        places.any(|place| place.starts_with(path))
    }
}

/// Notes a directory that is not kept if the run has written much there, since each run will.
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

/// The inputs that have disappeared because their directory was deleted and made again. An overlay
/// records this in an attribute that only root can read, but it also counts one link for each
/// directory that it merges. `seen` is the directory as the program saw it.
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
        .take(DELETED_MAX)
        .collect()
}
