//! Derives hints for a job's workspace from its command line: the paths that it names, and its
//! software.
//!
//! These are only guesses that save file requests. They never change what a program sees in a root.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use client::request::Text;
use job::is_of_system;
use wire::job::SystemPython;

use crate::select::JobFiles;
use crate::surroundings::Here;
use crate::workspace::git;
use crate::workspace::policy::Grants;
use crate::workspace::records::texts;
use crate::workspace::software::{
    Interpreter, editables, interpreter_of, is_environment, is_python, prefix_of,
};

/// Environment variables that list directories of programs and libraries.
const SEARCH_VARIABLES: [&str; 5] = [
    "PATH",
    "LD_LIBRARY_PATH",
    "LIBRARY_PATH",
    "CPATH",
    "PKG_CONFIG_PATH",
];
/// Environment variables that list the directories of an interpreter and its modules.
#[rustfmt::skip]
const MODULE_VARIABLES: [&str; 15] = [
    "PYTHONPATH", "PYTHONHOME", "R_HOME", "R_LIBS", "R_LIBS_USER", "R_LIBS_SITE", "PERL5LIB",
    "JULIA_LOAD_PATH", "JULIA_DEPOT_PATH", "JAVA_HOME", "CLASSPATH", "NODE_PATH", "GEM_HOME",
    "GEM_PATH", "GOROOT",
];

/// The paths that a job is likely to need. All paths are absolute, and are kept as typed unless
/// they are described as real.
#[derive(Default)]
pub(super) struct WantedPaths {
    /// See `Grants::repository`.
    pub repository: Option<PathBuf>,
    /// The environments that contain the command's programs or other named files, with their Python
    /// installations.
    pub used: BTreeSet<PathBuf>,
    /// The active environments, with their Python installations.
    pub active: BTreeSet<PathBuf>,
    /// The real paths of the environments whose Python may be started on this computer: those that
    /// the user has activated, and those that contain a program of the command.
    pub trusted: BTreeSet<PathBuf>,
    pub interpreters: Vec<SystemPython>,
    /// The directories of `SEARCH_VARIABLES`.
    pub searched: BTreeSet<PathBuf>,
    /// The directories of `MODULE_VARIABLES`, and of editable packages.
    pub modules: BTreeSet<PathBuf>,
    /// The editable packages that only a file of the project names.
    unvouched: BTreeSet<PathBuf>,
}

impl WantedPaths {
    pub(super) fn find(files: &JobFiles<'_>) -> Self {
        let JobFiles { here, command, .. } = files;
        let mut wanted = Self::default();
        // An image has its own software.
        if files.job.request.image.is_some() {
            return wanted;
        }

        wanted.repository = here
            .project
            .as_deref()
            .and_then(git::repository_of_worktree);
        wanted.searched = directories_of(files, &SEARCH_VARIABLES);
        wanted.modules = directories_of(files, &MODULE_VARIABLES);

        // Rows may have a million files in one directory, and one of them is as informative as all.
        let mut parents = BTreeSet::new();
        let named = command.named.iter().filter(|path| {
            let is_plain = path.symlink_metadata().is_ok_and(|it| it.is_file());
            !is_plain || parents.insert(path.parent())
        });

        for path in command.programs.iter().chain(named) {
            // A pipx tool is a symlink into its venv.
            let real = path.canonicalize().unwrap_or_default();
            let environment = environment_of(here, path).or(environment_of(here, &real));
            let is_program = command.programs.contains(path);
            let python = prefix_of(&real).filter(|it| is_program && is_python(it));
            if let Some(environment) = environment
                .or(python)
                .filter(|path| !is_of_system(path) || here.is_in_project(path))
            {
                wanted.add_environment(here, environment, true);

                // An argument may name a downloaded result, whose Python anybody could have written.
                let bin = environment.join("bin");
                if is_program && (path.starts_with(&bin) || real.starts_with(&bin)) {
                    wanted.trusted.extend(environment.canonicalize());
                }
            }
        }
        for environment in &files.job.surroundings.active_environments {
            wanted.add_environment(here, environment, false);
            wanted.trusted.extend(environment.canonicalize());
        }
        wanted.add_own_environments(here);
        wanted
    }

    /// Adds an environment with its Python and its editable packages.
    fn add_environment(&mut self, here: &Here, environment: &Path, is_used: bool) {
        if self.used.contains(environment) || here.is_above_user(environment) {
            return;
        }

        let mut paths = BTreeSet::from([environment.to_owned()]);
        match interpreter_of(environment) {
            Some(Interpreter::OfSystem(python)) if is_used => self.interpreters.push(python),
            Some(Interpreter::Installed(prefixes)) => paths.extend(prefixes),
            Some(Interpreter::OfSystem(_)) | None => {}
        }
        paths.retain(|path| !here.is_above_user(path));
        if is_used {
            self.used.extend(paths);
        } else {
            self.active.extend(paths);
        }

        for directory in editables(environment) {
            if self.modules.insert(directory.clone()) && here.is_in_project(environment) {
                self.unvouched.insert(directory);
            }
        }
    }

    /// Adds the environments at the top of the project, which `uv run` or a script may use.
    fn add_own_environments(&mut self, here: &Here) {
        let Some(project) = &here.project else {
            return;
        };
        for top in [project, &here.path] {
            for entry in top.read_dir().into_iter().flatten().flatten() {
                let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
                if is_directory && is_environment(&entry.path()) {
                    self.add_environment(here, &entry.path(), false);
                }
            }
        }
    }

    /// The paths that the project, the environment variables and the software allow.
    pub(super) fn to_grants(&self, here: &Here) -> Grants {
        let modules = self.modules.difference(&self.unvouched);
        let searched = self.searched.iter().chain(modules);
        let searched = searched.filter(|path| !here.is_above_user(path));
        let searched: BTreeSet<PathBuf> = searched.filter_map(|path| vouched(here, path)).collect();

        let software = self.used.iter().chain(&self.active);
        let software: BTreeSet<PathBuf> =
            software.filter_map(|it| it.canonicalize().ok()).collect();
        Grants {
            home: here.home.as_ref().map(Text::from),
            project: here.project.as_ref().map(Text::from),
            repository: self.repository.as_ref().map(Text::from),
            searched: texts(&searched),
            software: texts(&software),
            ..Grants::default()
        }
    }
}

/// The paths in these environment variables of the job, excluding system paths.
fn directories_of(files: &JobFiles<'_>, names: &[&str]) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for name in names {
        let value = files.job.environment.value(name).unwrap_or_default();
        let listed = std::env::split_paths(value).filter(|path| !path.is_empty());
        paths.extend(listed.map(|path| files.here.absolute(&path)));
    }
    paths.retain(|path| !is_of_system(path));
    paths
}

fn environment_of<'a>(here: &Here, path: &'a Path) -> Option<&'a Path> {
    let environment = path.ancestors().find(|above| is_environment(above))?;
    (!here.is_above_user(environment)).then_some(environment)
}

/// The real path of a file, unless a symlink in the project redirects it to outside the project.
pub(super) fn vouched(here: &Here, path: &Path) -> Option<PathBuf> {
    let real = path.canonicalize().ok()?;
    let is_own_symlink = |above: &Path| {
        let parent = above.parent().and_then(|path| path.canonicalize().ok());
        above.is_symlink() && parent.is_some_and(|parent| here.is_in_project(&parent))
    };
    let is_led_out =
        real != path && !here.is_in_project(&real) && path.ancestors().any(is_own_symlink);
    (!is_led_out).then_some(real)
}
