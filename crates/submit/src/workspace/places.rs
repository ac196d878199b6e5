//! Finds the roots of a workspace: the home directory, the project directory, and any others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use wire::job::{can_be_covered, without_dots};

/// Maximum number of roots, each of which costs a mount for every chunk. If there are more, they
/// are replaced by their parents.
const ROOTS_MAX: usize = 128;
/// Maximum number of a project's siblings that are shown if their parent directory cannot be shown,
/// as with `/tmp`.
const SIBLINGS_MAX: usize = 16;

/// The real path of the user's home directory, unless it is missing or is a directory that every
/// machine has.
pub(crate) fn home() -> Option<PathBuf> {
    let home = std::env::home_dir()?.canonicalize().ok()?;
    (home.is_dir() && can_be_covered(&home)).then_some(home)
}

/// The enclosing repository, or else the directory itself, unless that is too broad to be a
/// project.
pub(super) fn project_of<'a>(directory: &'a Path, home: Option<&Path>) -> Option<&'a Path> {
    let can_be_project = |path: &&Path| {
        let is_below_usr = path.starts_with("/usr") && path.iter().count() > 3;
        let has_home = home.is_some_and(|home| home.starts_with(path));
        (can_be_covered(path) || is_below_usr) && !has_home
    };

    let mut candidates = directory.ancestors().take_while(can_be_project);
    let repository = candidates.find(|path| path.join(".git").exists());
    repository.or(Some(directory).filter(can_be_project))
}

/// The directories next to a project: their common parent, or else the newest ones that the user
/// owns.
pub(super) fn siblings_of(project: &Path) -> Vec<PathBuf> {
    let parent = project.parent().unwrap_or(project);
    if can_be_covered(parent) {
        return vec![parent.to_owned()];
    }
    // The other top-level directories of a machine belong to its system.
    if parent == Path::new("/") {
        return Vec::new();
    }

    let user = rustix::process::getuid().as_raw();
    let mut own = Vec::new();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_dot = entry.file_name().as_encoded_bytes().starts_with(b".");
        let found = entry.metadata().ok().filter(|_| !is_dot);
        if let Some(found) = found.filter(|it| it.is_dir() && it.uid() == user) {
            own.push((found.mtime(), entry.path()));
        }
    }

    own.sort();
    let newest = own.into_iter().rev().take(SIBLINGS_MAX);
    newest.map(|(_, path)| path).collect()
}

/// The paths at which programs see the workspace.
#[derive(Debug, Default)]
pub(super) struct Roots {
    /// The project or the current directory. It is in the workspace even if it cannot keep its
    /// path.
    pub project_dir: Option<PathBuf>,
    real: BTreeSet<PathBuf>,
    /// The real path of each root that is reached through a symlink.
    aliases: BTreeMap<PathBuf, PathBuf>,
}

impl Roots {
    /// Adds an absolute path, unless it belongs to the system. For a file, its directory is added.
    pub(super) fn add(&mut self, typed: &Path) {
        let mut path = without_dots(typed);
        if path.is_file() && path.parent().is_some_and(can_be_covered) {
            path.pop();
        }
        let Some(real) = path.canonicalize().ok().filter(|it| can_be_covered(it)) else {
            return;
        };

        if path != real && can_be_covered(&path) {
            self.aliases.insert(path, real.clone());
        }
        if !self.has_real(&real) {
            self.real.retain(|other| !other.starts_with(&real));
            self.real.insert(real);
            lift(&mut self.real, ROOTS_MAX);
        }
    }

    fn has_real(&self, path: &Path) -> bool {
        path.ancestors().any(|above| self.real.contains(above))
    }

    /// True if a real path is in the workspace.
    pub(super) fn contains(&self, path: &Path) -> bool {
        self.project_dir.iter().any(|it| path.starts_with(it)) || self.has_real(path)
    }

    /// Each path to mount, with its real path. A symlink inside a root needs no mount.
    pub(super) fn to_mounts(&self) -> Vec<(PathBuf, PathBuf)> {
        let mut mounts = Vec::new();
        for real in &self.real {
            if !real.parent().is_some_and(|parent| self.has_real(parent)) {
                mounts.push((real.clone(), real.clone()));
            }
        }

        for (path, real) in &self.aliases {
            let mut above = path.ancestors().skip(1);
            if !self.has_real(path) && !above.any(|it| self.aliases.contains_key(it)) {
                mounts.push((path.clone(), real.clone()));
            }
        }
        mounts
    }
}

/// Replaces the deepest paths by their parents, until at most `count_max` are left or no path can
/// be replaced.
pub(crate) fn lift(paths: &mut BTreeSet<PathBuf>, count_max: usize) {
    let parent = |path: &PathBuf| Some(path.parent().filter(|it| can_be_covered(it))?.to_owned());
    let depth = |path: &PathBuf| path.components().count();

    while paths.len() > count_max {
        let liftable = paths.iter().filter(|path| parent(path).is_some());
        let Some(deepest) = liftable.map(depth).max() else {
            return;
        };
        let lifted = paths.iter().map(|path| match parent(path) {
            Some(parent) if depth(path) == deepest => parent,
            Some(_) | None => path.clone(),
        });
        *paths = lifted.collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_project_is_the_repository_and_never_the_home() {
        let top = tempfile::tempdir().unwrap();
        let home = top.path().join("home");
        for directory in [".git", "repo/.git", "repo/code", "plain/code"] {
            fs::create_dir_all(home.join(directory)).unwrap();
        }
        let project = |path: &Path| project_of(path, Some(&home)).map(Path::to_owned);

        assert_eq!(project(&home.join("repo/code")), Some(home.join("repo")));
        let plain = home.join("plain/code");
        assert_eq!(project(&plain), Some(plain.clone()));
        for path in [
            &home,
            top.path(),
            "/".as_ref(),
            "/tmp".as_ref(),
            "/etc".as_ref(),
        ] {
            assert_eq!(project(path), None, "{path:?}");
        }
    }
}
