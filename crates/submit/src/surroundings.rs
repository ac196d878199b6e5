//! What `zg` has observed about one job: its computer, its cluster, and the things that its options
//! name. `draft/observe.rs` collects these values, and the later steps only read them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::request::Text;
use content::tree::Tree;
use job::{can_be_covered, without_dots};
use node::file_systems::TopDirectory;
use wire::Hash;
use wire::job::JobMount;

use crate::local::LocalInput;
use crate::url::ImportedUrl;
use crate::workspace::index::IndexAhead;
use crate::workspace::sharing::Sharing;
use crate::workspace::{UserRules, places};

#[derive(Default)]
pub(crate) struct Surroundings {
    pub here: Here,
    pub rules: UserRules,
    pub sharing: Sharing,
    /// The top-level entries of this computer. Empty unless `Submission::inherits`.
    pub top_directories: Vec<TopDirectory>,
    /// See `software::active_environments`. Empty unless `Submission::inherits`.
    pub active_environments: Vec<PathBuf>,
    /// See `workspace::computer_id`.
    pub computer: Hash,
    /// For a cached job that is attended and has no repository: the projects of the earlier jobs.
    pub earlier_projects: Vec<Tree<Vec<u8>>>,
    pub index: IndexAhead,
}

/// The values of `--input`, `--software` and `--stdin`, sorted by where their files are.
#[derive(Default)]
pub(crate) struct Inputs {
    /// The values that name stored files and results, as the job's definition has them.
    pub stored: Vec<Text>,
    /// The paths in the working directory that those occupy.
    pub stored_paths: Vec<PathBuf>,
    /// The stored inputs that were imported from a URL.
    pub imported: Vec<ImportedUrl>,
    /// The software that other jobs supply, which may contain the program.
    pub built: Vec<JobMount>,
    /// The local files that all chunks share.
    pub local: Vec<LocalInput>,
    /// The inputs that all chunks share, and that only the workers have.
    pub on_workers: Vec<PathBuf>,
    /// The directories that only the workers have, if the job can see them.
    pub directories_of_workers: Vec<PathBuf>,
    /// The values of `--input` that differ from chunk to chunk.
    pub of_chunks: Vec<Text>,
    /// The value of `--stdin`, if it differs from chunk to chunk.
    pub stdin_of_chunks: Option<Text>,
}

impl Inputs {
    /// True for an absolute path in a directory that only the workers have. Chunks use such an
    /// input in place.
    pub(crate) fn is_only_on_workers(&self, path: &Path) -> bool {
        let mut directories = self.directories_of_workers.iter();
        directories.any(|directory| path.starts_with(directory))
    }
}

/// The directory in which `zg` was called.
#[derive(Default)]
pub(crate) struct Here {
    /// The directory's real path.
    pub path: PathBuf,
    /// The path by which the user reached the directory, if that path goes through a symlink.
    pub typed: Option<PathBuf>,
    /// See `places::home`.
    pub home: Option<PathBuf>,
    /// The value of `$HOME`, which may go through a symlink.
    pub typed_home: Option<PathBuf>,
    /// See `places::project_of`.
    pub project: Option<PathBuf>,
}

impl Here {
    pub(crate) fn find() -> Result<Self, Failure> {
        let path = std::env::current_dir().map_err(|error| {
            let message = format!("cannot find the current directory: {error}");
            Failure::new(wire::ErrorCode::LocalFile, message)
        })?;

        let typed = std::env::var_os("PWD").map(PathBuf::from);
        let home = places::home();
        Ok(Self {
            typed: typed.filter(|typed| is_alias(typed, &path)),
            project: places::project_of(&path, home.as_deref()).map(Path::to_owned),
            home,
            typed_home: std::env::home_dir(),
            path,
        })
    }

    /// The project, or else this directory.
    pub(crate) fn project_dir(&self) -> &Path {
        self.project.as_ref().unwrap_or(&self.path)
    }

    /// True if this directory is in a repository. Only then is it surely a project; any other
    /// directory could be `~/Downloads`.
    pub(crate) fn is_in_repository(&self) -> bool {
        let project = self.project.as_ref();
        project.is_some_and(|project| project.join(".git").exists())
    }

    /// True for a path that contains the home or the project, and so more than software.
    pub(crate) fn is_above_user(&self, path: &Path) -> bool {
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut own = self.home.iter().chain(&self.project);
        own.any(|own| own.starts_with(&real))
    }

    pub(crate) fn is_in_project(&self, path: &Path) -> bool {
        self.project.iter().any(|project| path.starts_with(project))
    }

    /// The symlinked path of the project directory.
    pub(crate) fn typed_project_dir(&self) -> Option<PathBuf> {
        let project_dir = self.project_dir();
        let depth = self.path.strip_prefix(project_dir).ok()?.iter().count();
        let typed = self.typed.as_ref()?.ancestors().nth(depth)?;
        is_alias(typed, project_dir).then(|| typed.to_owned())
    }

    /// Makes an absolute path relative to this directory, whether it uses the real or the symlinked
    /// path of the directory.
    pub(crate) fn relative<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        let mut directories = [&self.path].into_iter().chain(&self.typed);
        directories.find_map(|directory| path.strip_prefix(directory).ok())
    }

    /// True if an absolute path goes through a symlink, other than the symlinks to this directory
    /// or the home directory.
    pub(crate) fn has_link(&self, path: &Path) -> bool {
        let mut symlinks = path.ancestors().filter(|above| above.is_symlink());
        symlinks.any(|symlink| {
            let mut own = self.typed.iter().chain(&self.typed_home);
            !own.any(|directory| directory.starts_with(symlink))
        })
    }

    /// The path without `.` and `..`.
    pub(crate) fn absolute(&self, path: &Path) -> PathBuf {
        without_dots(&self.path.join(path))
    }

    /// Formats a path for display. It is relative if it is in this directory.
    pub(crate) fn shown(&self, path: &Path) -> String {
        path.strip_prefix(&self.path)
            .ok()
            .filter(|inner| *inner != Path::new(""))
            .unwrap_or(path)
            .display()
            .to_string()
    }
}

fn is_alias(typed: &Path, real: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    !typed.starts_with(real) && can_be_covered(typed) && id(typed) == id(real)
}
