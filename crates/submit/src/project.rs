//! Decides which local files and environment variables a job gets, so that its command behaves on a
//! worker as it does here. The job gets either a workspace (`crate::workspace`) or only its inputs
//! (`plain.rs`). `draft.rs` hashes and stores the result.

mod chunk_files;
pub(crate) mod command_paths;
mod overlap;
mod plain;
mod variables;
mod walked_paths;

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::{Failure, Notes};
use client::request::Text;
use client::{FileSet, JobRequest};
use wire::Hash;
use wire::job::{JobMount, MountKind, Project, can_be_covered, without_dots};
use wire::workspace::Copying;

use crate::local::{LocalInput, absolute_pattern};
use crate::table::LocalRows;
use crate::transfer::ImportedUrl;
use crate::workspace::policy::Grants;
use crate::workspace::{self, UserRules};
use chunk_files::ChunkFiles;
pub(crate) use chunk_files::chunk_directories;
pub use chunk_files::row_with_paths;
pub(crate) use command_paths::CommandPaths;
pub(crate) use plain::{placed_inputs, refusal};
pub use variables::{is_own_variable, settle_variables};
pub(crate) use walked_paths::walked_paths;

/// Maximum number of paths that a note lists.
const LISTED_MAX: usize = 5;

/// Local files that become one stored tree or layer.
pub struct PlannedTree {
    /// The tree's path among the job's inputs.
    pub path: Vec<u8>,
    /// The directory whose index has the hashes of the tree's files.
    pub root: PathBuf,
    pub set: FileSet,
    /// The tree's name in the upload summary, or `None` if the user named these files.
    pub title: Option<String>,
}

#[derive(Default)]
pub struct ProjectPlan {
    pub project: Project,
    pub trees: Vec<PlannedTree>,
    pub notes: Vec<String>,
    /// The parts of the project that prevent the job from running on workers that cannot mount.
    pub left: Option<String>,
    /// See `ChunkFiles::urls`.
    pub urls: BTreeMap<String, bool>,
}

/// The options of a job that refer to this machine.
pub struct LocalOptions {
    pub inputs: Vec<LocalInput>,
    /// Values of `--input` that differ from chunk to chunk.
    pub chunk_inputs: Vec<Text>,
    /// The value of `--stdin`, if it differs from chunk to chunk.
    pub chunk_stdin: Option<Text>,
    /// The paths of the stored inputs.
    pub stored: Vec<PathBuf>,
    /// The stored inputs that were imported from a URL.
    pub imported: Vec<ImportedUrl>,
    /// The software that other jobs supply, which may contain the program.
    pub built: Vec<JobMount>,
    /// False for jobs that get only what their options name.
    pub has_defaults: bool,
    /// True if the user waits for the job, so that little has to be stored with it.
    pub is_attended: bool,
    pub rules: UserRules,
    /// See `workspace::computer_id`.
    pub computer: Hash,
}

/// All local files that a job names.
pub(crate) struct JobFiles<'a> {
    pub here: &'a Here,
    pub options: &'a LocalOptions,
    pub chunks: ChunkFiles,
    pub command: CommandPaths,
    pub notes: &'a dyn Notes,
}

impl JobFiles<'_> {
    /// Adds the inputs that the user named explicitly to `grants`. Returns the absolute paths of
    /// the inputs that come from a pattern or a table, which the user may not be aware of.
    pub(crate) fn grant_inputs(&self, grants: &mut Grants) -> Vec<PathBuf> {
        let mut matched: Vec<PathBuf> = self.chunks.sources.iter().cloned().collect();
        for input in &self.options.inputs {
            let path = self.here.absolute(&input.path);
            let real = input.path.canonicalize().map(Text::from);
            if input.is_matched {
                matched.push(path);
            } else if self.here.has_link(&path) {
                grants.linked.extend(real);
            } else {
                grants.inputs.extend(real);
            }
        }
        matched
    }
}

/// The directory in which `zg` was called.
pub struct Here {
    /// The directory's real path.
    pub path: PathBuf,
    /// The path by which the user reached the directory, if that path goes through a symlink.
    pub(crate) typed: Option<PathBuf>,
}

impl Here {
    pub fn find() -> Result<Self, Failure> {
        let failed = |error| {
            Failure::new(
                wire::ErrorCode::LocalFile,
                format!("cannot find the current directory: {error}"),
            )
        };
        let path = std::env::current_dir().map_err(failed)?;

        let typed = std::env::var_os("PWD").map(PathBuf::from);
        let typed = typed.filter(|typed| is_alias(typed, &path));
        Ok(Self { path, typed })
    }

    /// The symlinked path of `project_dir`, which is this directory or one of its ancestors.
    pub(crate) fn typed_project_dir(&self, project_dir: &Path) -> Option<PathBuf> {
        let depth = self.path.strip_prefix(project_dir).ok()?.iter().count();
        let typed = self.typed.as_ref()?.ancestors().nth(depth)?;
        is_alias(typed, project_dir).then(|| typed.to_owned())
    }

    /// Makes an absolute path relative to `project_dir`, whether it uses the real or the symlinked
    /// path of that directory.
    pub(crate) fn in_project_dir<'a>(
        &self,
        path: &'a Path,
        project_dir: &Path,
    ) -> Option<&'a Path> {
        let typed = || path.strip_prefix(self.typed_project_dir(project_dir)?).ok();
        path.strip_prefix(project_dir).ok().or_else(typed)
    }

    /// True if an absolute path goes through a symlink, other than the symlinks to this directory
    /// or the home directory.
    fn has_link(&self, path: &Path) -> bool {
        let home = std::env::home_dir();
        let mut symlinks = path.ancestors().filter(|above| above.is_symlink());
        symlinks.any(|symlink| {
            !self
                .typed
                .iter()
                .chain(&home)
                .any(|it| it.starts_with(symlink))
        })
    }

    /// The path without `.` and `..`.
    fn absolute(&self, path: &Path) -> PathBuf {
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
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    !typed.starts_with(real) && can_be_covered(typed) && id(typed) == id(real)
}

pub(crate) fn mount(path: &Path, kind: MountKind) -> JobMount {
    JobMount {
        path: path.as_os_str().as_bytes().to_vec(),
        kind,
    }
}

/// Formats the first few names, followed by the number of remaining names.
pub fn listed(names: impl IntoIterator<Item = String>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(LISTED_MAX).collect();
    match names.count() {
        0 => first.join(", "),
        count => format!("{} and {count} more", first.join(", ")),
    }
}

/// Plans the files of a request whose explicit environment variables are resolved, and adds the
/// default environment variables.
pub fn plan(
    request: &mut JobRequest,
    rows: &LocalRows,
    options: &LocalOptions,
    here: &Here,
    notes: &dyn Notes,
) -> Result<ProjectPlan, Failure> {
    let wants_workspace = options.has_defaults && request.cwd.is_none() && !request.no_input;
    if wants_workspace && request.image.is_none() && options.rules.is_shared(&here.path) {
        request.cwd = Some(Text(absolute_pattern(&here.path, Path::new("."))));
    }

    let files = JobFiles {
        here,
        options,
        chunks: ChunkFiles::find(request, rows, options, here, wants_workspace)?,
        command: CommandPaths::find(request, rows, options, here, wants_workspace)?,
        notes,
    };
    let planned = wants_workspace.then(|| workspace::plan::plan(request, &files));
    let mut plan = match planned.transpose()?.flatten() {
        Some(plan) => plan,
        None => plain::plan(request, &files)?,
    };

    let copying = plan
        .project
        .workspace
        .as_ref()
        .map(|workspace| workspace.copying);
    if wants_workspace && copying.is_none() {
        let note = "this directory is hidden, so the job sees only its inputs. See: zg allow";
        plan.notes.push(note.into());
    }
    if request.no_sandbox && copying == Some(Copying::Impossible) {
        let left = plan.left.unwrap_or_default();
        let message = format!("with --no-sandbox the whole project is copied, but not {left}");
        return Err(Failure::usage(message)
            .hint("Send them with --input, list them in .zgignore, or add --no-input"));
    }

    if options.has_defaults && request.image.is_none() {
        let is_program_unknown = files.command.is_program_unknown;
        let withheld = variables::add_defaults(request, copying.is_some(), is_program_unknown);
        plan.notes.extend(withheld);
    }

    plan.trees.retain(|tree| !tree.set.is_empty());
    plan.project.program = files.command.program_to_run;
    plan.project
        .mounts
        .splice(..0, options.built.iter().cloned());
    plan.urls = files.chunks.urls;
    plan.project.chunk_inputs = files.chunks.inputs;
    Ok(plan)
}
