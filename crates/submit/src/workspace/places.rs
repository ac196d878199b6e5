//! Finds the home directory, the project directory, and the directory of this computer's records.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use job::can_be_covered;

use crate::tree::cache_directory;

/// The directory of the records, relative to the home. `XDG_STATE_HOME` is ignored, because it may
/// differ between the shells and login nodes that serve a job.
const RECORDS_PATH: &str = ".local/state/ziggurat/jobs";

/// The real path of the user's home directory, unless it is missing or is a directory that every
/// machine has.
pub(crate) fn home() -> Option<PathBuf> {
    let home = std::env::home_dir()?.canonicalize().ok()?;
    (home.is_dir() && can_be_covered(&home)).then_some(home)
}

/// The real path of the home directory.
pub(super) fn real_home() -> Option<PathBuf> {
    std::env::home_dir()?.canonicalize().ok()
}

/// The directory of the records. It is in the cache if the user has no writable home.
pub(super) fn records_directory() -> Option<PathBuf> {
    let user = rustix::process::getuid().as_raw();
    let is_own = |path: &PathBuf| path.metadata().is_ok_and(|it| it.uid() == user);
    let create = |path: PathBuf| {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.ok().map(|()| path).filter(is_own)
    };

    let home = real_home().filter(is_own);
    let in_home = home.and_then(|home| create(home.join(RECORDS_PATH)));
    in_home.or_else(|| create(cache_directory()?.join("jobs")))
}

/// The enclosing repository, or else the directory itself, unless that is too broad to be a
/// project.
pub(crate) fn project_of<'a>(directory: &'a Path, home: Option<&Path>) -> Option<&'a Path> {
    let can_be_project = |path: &&Path| {
        let is_below_usr = path.starts_with("/usr") && path.iter().count() > 3;
        let has_home = home.is_some_and(|home| home.starts_with(path));
        (can_be_covered(path) || is_below_usr) && !has_home
    };

    let mut candidates = directory.ancestors().take_while(can_be_project);
    let repository = candidates.find(|path| path.join(".git").exists());
    repository.or(Some(directory).filter(can_be_project))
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
    use std::fs;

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
