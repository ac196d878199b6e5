//! The paths that a worker never changes, because they decide which code runs on this computer and
//! which files are uploaded from it.
//!
//! These are `.git` and `.zgignore` anywhere, and dot files and software outside the project. The
//! rules use only what this computer knows.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use content::workspace::ENVIRONMENT_MARKS;
use job::{is_of_system, without_dots};

use super::rules::shipped_rules;
use crate::tree::ZG_IGNORE;

/// The environment variables that list directories with programs and libraries.
const SEARCH_VARIABLES: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", "PYTHONPATH"];

/// All paths are real.
pub(crate) struct ProtectedPaths {
    project: PathBuf,
    home: Option<PathBuf>,
    software: Vec<PathBuf>,
}

impl ProtectedPaths {
    pub(crate) fn of_user(project: &Path) -> Self {
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());

        let mut software = Vec::new();
        for value in SEARCH_VARIABLES.into_iter().filter_map(std::env::var_os) {
            software.extend(std::env::split_paths(&value).filter(|path| path.is_absolute()));
        }
        if let Some(home) = &home {
            // A login shell adds `~/bin` to `PATH` once it exists.
            software.push(home.join("bin"));
            software.extend(shipped_rules().iter().map(|(_, inner)| home.join(inner)));
        }

        let real = |path: PathBuf| path.canonicalize().unwrap_or(path);
        Self {
            project: project.to_owned(),
            home,
            software: software.into_iter().map(real).collect(),
        }
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        // The home is never a project, even if a job runs in it.
        let has_home = self.home.iter().any(|it| it.starts_with(&self.project));
        if !has_home && let Ok(inner) = path.strip_prefix(&self.project) {
            return inner.iter().any(is_control_file);
        }

        let in_home = self.home.as_ref().and_then(|it| path.strip_prefix(it).ok());
        in_home.unwrap_or(path).iter().any(is_dot_file) || self.is_software(path)
    }

    /// True for a dot file or a dot directory at the top of the home, where programs keep their
    /// settings and logs.
    pub(crate) fn is_setting(&self, path: &Path) -> bool {
        let inner = self.home.as_ref().and_then(|it| path.strip_prefix(it).ok());
        inner
            .and_then(|it| it.iter().next())
            .is_some_and(is_dot_file)
    }

    /// True for a path in a temporary directory, and outside the home.
    pub(crate) fn is_scratch(&self, path: &Path) -> bool {
        job::is_in_tmp(path) && !self.home.iter().any(|home| path.starts_with(home))
    }

    fn is_software(&self, path: &Path) -> bool {
        let is_listed = |path: &Path| self.software.iter().any(|it| it == path);
        let is_installation = |directory: &Path| {
            let mut marks = ENVIRONMENT_MARKS.iter();
            // A bare repository has hooks and settings that git runs.
            let is_repository = directory.join("HEAD").exists() && directory.join("refs").exists();
            is_listed(directory)
                || is_repository
                || marks.any(|it| directory.ends_with(it) || directory.join(it).exists())
        };

        // A directory above the project has more than software.
        let above = path.ancestors();
        let mut above = above.take_while(|it| !self.project.starts_with(it));
        is_of_system(path) || path.parent().is_some_and(is_listed) || above.any(is_installation)
    }
}

pub(crate) fn is_control_file(name: &OsStr) -> bool {
    name.eq_ignore_ascii_case(".git") || name.eq_ignore_ascii_case(ZG_IGNORE)
}

pub(crate) fn is_dot_file(name: &OsStr) -> bool {
    name.as_bytes().starts_with(b".")
}

/// True if a symlink at `path` would point into `directory`.
pub(crate) fn symlink_stays_in(path: &Path, target: &Path, directory: &Path) -> bool {
    // After a path component that may be a symlink, `..` could lead anywhere.
    let components = target.components();
    let mut after_name = components.skip_while(|it| !matches!(it, Component::Normal(_)));
    let parent = path.parent().unwrap_or(path);
    !after_name.any(|it| it == Component::ParentDir)
        && without_dots(&parent.join(target)).starts_with(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_files_and_software_are_protected_only_outside_the_project() {
        let temporary = tempfile::tempdir().expect("a directory");
        let home = temporary.path();
        std::fs::create_dir_all(home.join("env/conda-meta")).expect("created");
        let mut protected = ProtectedPaths {
            project: home.join("p"),
            home: Some(home.to_owned()),
            software: vec![home.join("tools"), home.join("p/bin")],
        };

        for path in "p/.env p/bin/x p/v/pyvenv.cfg out/a.txt model.pt".split(' ') {
            assert!(!protected.contains(&home.join(path)), "{path}");
        }
        let paths = "p/.git/config p/a/.GIT p/.zgignore .bashrc out/.a/b tools/a/b env/lib/a.py \
                     new/pyvenv.cfg new/conda-meta/a /etc/passwd";
        for path in paths.split(' ') {
            assert!(protected.contains(&home.join(path)), "{path}");
        }

        protected.project = home.to_owned();
        assert!(protected.contains(&home.join(".bashrc")));
        assert!(!protected.contains(&home.join("model.pt")));
    }

    #[test]
    fn a_symlink_must_not_leave_its_directory() {
        let stays = |target| symlink_stays_in("/p/d/l".as_ref(), Path::new(target), "/p".as_ref());
        assert!(stays("a") && stays("../a") && stays("/p/a"));
        assert!(!stays("../../a") && !stays("a/../b") && !stays("/etc"));
    }
}
