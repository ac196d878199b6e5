//! Which of the worker's own directories the runs of a cached job read through the mount.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use wire::Hash;

/// The home directories of a job's programs.
#[derive(Debug, Default)]
pub struct Homes {
    /// The value of `$HOME`. A view replaces it with its real path.
    pub variable: Option<PathBuf>,
    /// The home according to the worker's user database.
    pub listed: Option<PathBuf>,
}

/// The extent of a `MachineView`, which has looked these paths up.
#[derive(Debug, Default)]
pub struct MachineLayout {
    /// The directories at which the view begins (true) and ends (false).
    pub borders: BTreeMap<PathBuf, bool>,
    pub hidden: BTreeSet<PathBuf>,
    /// The paths at which a sandbox mounts something. They and their ancestors always exist,
    /// because a sandbox would have to list a directory to add a mount point to it.
    pub points: BTreeSet<PathBuf>,
    /// The top-level directories, and the top-level symlinks that have mount points below them.
    pub tops: BTreeSet<PathBuf>,
    /// The real paths of the directories that need mounts of their own. `None` = not in the view.
    pub resolved: BTreeMap<PathBuf, Option<PathBuf>>,
    pub homes: Homes,
    /// The stamp of the root directory. A sandbox answers the lookups there itself, so every run
    /// depends on the names that its job adds, and on the symlinks that lead into the view. The
    /// worker's own names count as its operating system, or unlike workers could share no results.
    pub root_stamp: Hash,
}

impl MachineLayout {
    /// The paths at which a sandbox mounts the view, if no root of the workspace is there.
    pub fn mounted_paths(&self) -> impl Iterator<Item = &Path> {
        let resolved = self.resolved.iter().filter(|(_, real)| real.is_some());
        let paths = self.tops.iter().chain(resolved.map(|(path, _)| path));
        paths.map(PathBuf::as_path)
    }

    /// Where the view has the directory that a job knows by this path. `None` if it has not.
    pub fn real_path<'a>(&'a self, path: &'a Path) -> Option<&'a Path> {
        match self.resolved.get(path) {
            Some(real) => real.as_deref(),
            None => self.has(path).then_some(path),
        }
    }

    /// True if a real path is in the view, even if it is missing or hidden.
    pub fn has(&self, path: &Path) -> bool {
        let border = path.ancestors().find_map(|it| self.borders.get(it));
        border.is_some_and(|begins| *begins)
    }

    /// True if the mount of a directory's parent shows it already. It then needs no mount of its
    /// own, which would fail on a worker that lacks the directory.
    pub fn comes_with_parent(&self, path: &Path) -> bool {
        let has_parent = path.parent().is_some_and(|parent| self.has(parent));
        has_parent && self.real_path(path) == Some(path) && !self.is_on_way(path)
    }

    /// True for a mount point and its ancestors.
    pub fn is_on_way(&self, path: &Path) -> bool {
        self.points_below(path).next().is_some()
    }

    pub fn points_below<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        let range = (Bound::Included(path), Bound::Unbounded);
        let points = self.points.range::<Path, _>(range);
        points.map_while(move |it| it.strip_prefix(path).ok())
    }

    /// True for a hidden path, and for the paths below it.
    pub fn is_hidden(&self, path: &Path) -> bool {
        path.ancestors().any(|it| self.hidden.contains(it))
    }

    /// True if a sandbox may mount the worker's own file or directory over this path of the view.
    pub fn is_native(&self, path: &Path) -> bool {
        self.has(path) && !self.is_hidden(path)
    }

    /// The hidden paths inside a directory, relative to it.
    pub fn hidden_in<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = &'a Path> {
        let hidden = self.hidden.iter();
        hidden.filter_map(move |it| it.strip_prefix(directory).ok())
    }
}
