//! Decides which local files and environment variables a job gets, so that its command behaves on a
//! worker as it does here. The job gets either a workspace (`workspace.rs`) or only its inputs
//! (`plain.rs`). `draft.rs` hashes and stores the result.

mod chunk_files;
mod command_paths;
mod overlap;
mod plain;
mod workspace;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::{Failure, Notes, listed};
use client::request::Text;
use client::{FileSet, JobRequest};
use content::PathPattern;
use content::tree::Tree;
use job::{can_be_covered, without_dots};
use node::file_systems::{MountTable, top_directories};
use wire::Hash;
use wire::job::{JobMount, MountKind, Project};

use crate::environment::Inheritance;
use crate::local::{LocalInput, absolute_pattern};
use crate::table::LocalRows;
use crate::url::ImportedUrl;
use crate::workspace::kinds::PathKinds;
use crate::workspace::policy::Grants;
use crate::workspace::sharing::Sharing;
use crate::workspace::{UserRules, places};
use chunk_files::ChunkFiles;
pub use chunk_files::row_with_paths;
use command_paths::CommandPaths;

/// If a cached job uses more inputs in place, it names the directories of the files instead.
const IN_PLACE_INPUTS_MAX: usize = 64;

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
    /// In copy mode, the private files that the copy does not have.
    pub left_out: Vec<String>,
    /// See `ChunkFiles::urls`.
    pub urls: BTreeMap<String, bool>,
    /// The paths of the inputs that all chunks use in place.
    pub in_place: Vec<Text>,
    /// See `JobInputs::has_live_files`.
    pub has_live_files: bool,
    /// `None` if the job gets only the environment variables that its options name.
    pub inheritance: Option<Inheritance>,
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
    /// The inputs that all chunks share, and that only the workers have.
    pub on_workers: Vec<PathBuf>,
    /// The stored inputs that were imported from a URL.
    pub imported: Vec<ImportedUrl>,
    /// The software that other jobs supply, which may contain the program.
    pub built: Vec<JobMount>,
    /// False for jobs that get only what their options name.
    pub has_defaults: bool,
    /// True if the user waits for the job, and so can respond to its file requests.
    pub is_attended: bool,
    /// True if most files can be left to file requests, instead of being stored with the job.
    pub stores_little: bool,
    /// For a cached job that is attended and has no repository: the projects of the earlier jobs.
    pub earlier_projects: Vec<Tree<Vec<u8>>>,
    /// True if programs should use the current files of this computer.
    pub is_live: bool,
    pub rules: UserRules,
    pub sharing: Sharing,
    /// See `workspace::computer_id`.
    pub computer: Hash,
}

impl LocalOptions {
    /// True for an absolute path in a directory that only the workers have. Chunks use such an
    /// input in place.
    pub(crate) fn is_only_on_workers(&self, request: &JobRequest, path: &Path) -> bool {
        let mut directories = self.sharing.of_workers.iter();
        // With `SRC:DST`, the file would have to be uploaded.
        let is_placed = path.as_os_str().as_bytes().contains(&b':');
        let sees_worker = self.has_defaults && request.image.is_none() && !request.no_input;
        sees_worker && !is_placed && directories.any(|it| path.starts_with(it))
    }
}

/// All local files that a job names.
pub(crate) struct JobFiles<'a> {
    pub here: &'a Here,
    pub options: &'a LocalOptions,
    pub kinds: PathKinds,
    pub is_copy: bool,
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

    /// The absolute paths of the inputs that all chunks use in place.
    fn in_place_inputs(&self, has_workspace: bool) -> BTreeSet<PathBuf> {
        let mut paths = BTreeSet::new();
        for input in self.options.inputs.iter().filter(|it| it.is_unplaced) {
            let real = input.path.canonicalize().unwrap_or_default();
            if !has_workspace || !self.kinds.is_in_place(&real) {
                continue;
            }

            // An index may lie beside a symlink, or beside its target.
            let typed = self.here.absolute(&input.path);
            let is_same = typed.canonicalize().is_ok_and(|it| it == real);
            paths.extend(is_same.then_some(typed));
            paths.insert(real);
        }

        if paths.len() > IN_PLACE_INPUTS_MAX {
            let directories = paths.iter().map(|it| it.ancestors().find(|it| it.is_dir()));
            paths = directories.flatten().map(Path::to_owned).collect();
        }

        // Nothing here can expand a pattern for the workers' files.
        for path in &self.options.on_workers {
            let mut above = path.ancestors();
            let plain = above.find(|it| !PathPattern::has_wildcard(&it.to_string_lossy()));
            paths.extend(plain.map(without_dots));
        }
        paths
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

    /// True if this directory is in a repository. Only then is it surely a project; any other
    /// directory could be `~/Downloads`.
    pub(crate) fn is_in_repository(&self) -> bool {
        let project = places::project_of(&self.path, places::home().as_deref());
        project.is_some_and(|project| project.join(".git").exists())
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
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    !typed.starts_with(real) && can_be_covered(typed) && id(typed) == id(real)
}

pub(crate) fn mount(path: &Path, kind: MountKind) -> JobMount {
    JobMount {
        path: path.as_os_str().as_bytes().to_vec(),
        kind,
    }
}

/// Plans the files of a request whose explicit environment variables are resolved.
pub fn plan(
    request: &mut JobRequest,
    rows: &LocalRows,
    options: &LocalOptions,
    here: &Here,
    notes: &dyn Notes,
) -> Result<ProjectPlan, Failure> {
    if request.copy && request.cwd.is_some() {
        return Err(Failure::usage("--cwd runs in place, and --copy in a copy")
            .hint("Use only one of them"));
    }
    let is_copy = request.copy || request.no_sandbox || options.sharing.cannot_mount;
    let home = places::home();
    let kinds = kinds_of(request, options, home.as_deref(), is_copy);

    // A shared directory that is not a project, such as the home, has no private snapshot.
    let wants_workspace = options.has_defaults && request.cwd.is_none() && !request.no_input;
    let is_shared = kinds.is_in_place(&here.path);
    let has_project = places::project_of(&here.path, home.as_deref()).is_some();
    let has_no_snapshot = is_shared && !has_project && !request.is_cached();
    // Workers that cannot mount the current files may have them anyway.
    let is_nearby = is_shared || options.sharing.is_local_user();
    let is_live_in_place =
        options.is_live && is_copy && is_nearby && !request.copy && request.image.is_none();
    if wants_workspace && (has_no_snapshot || is_live_in_place) {
        request.cwd = Some(Text(absolute_pattern(
            &here.path,
            Path::new("."),
            &rows.names(),
        )));
    }
    if is_copy && !request.copy && request.cwd.is_none() && has_members(request) {
        return Err(Failure::usage(
            "the members of --nodes share their files through a mount, which this job cannot have",
        )
        .hint("Work in a directory that all workers share: --cwd DIR"));
    }

    let has_shared_home = home.is_some_and(|home| kinds.is_in_place(&home));

    let files = JobFiles {
        here,
        options,
        kinds,
        is_copy,
        chunks: ChunkFiles::find(request, rows, options, here, wants_workspace)?,
        command: CommandPaths::find(request, rows, options, here, wants_workspace)?,
        notes,
    };
    let planned = wants_workspace.then(|| workspace::plan(request, &files));
    let mut plan = match planned.transpose()?.flatten() {
        Some(plan) => plan,
        None => plain::plan(request, &files)?,
    };

    let has_workspace = plan.project.workspace.is_some();
    if wants_workspace && !has_workspace {
        let note = "this directory is hidden, so the job sees only its inputs. See: zg allow";
        plan.notes.push(note.into());
    }

    if options.has_defaults && request.image.is_none() {
        plan.inheritance = Some(Inheritance {
            has_workspace,
            has_home: has_workspace || request.cwd.is_some() && has_shared_home,
            is_program_unknown: files.command.is_program_unknown,
        });
    }

    let in_place = files.in_place_inputs(has_workspace).into_iter();
    plan.in_place = in_place.map(Text::from).collect();
    if request.is_cached() {
        request.in_place_inputs.extend(plan.in_place.clone());
    }

    plan.trees.retain(|tree| !tree.set.is_empty());
    plan.project.program = files.command.program_to_run;
    plan.project
        .mounts
        .splice(..0, options.built.iter().cloned());
    plan.urls = files.chunks.urls;
    plan.project.chunk_inputs = files.chunks.inputs;

    plan.project.is_copy = is_copy && plan.project.needs_mount(request.image.is_some());
    let is_in_place = plan.project.is_copy && request.cwd.is_some();
    let is_live = options.is_live && has_workspace;
    plan.has_live_files = is_live && request.nodes.is_none();
    let note = live_note(request, plan.project.is_copy).filter(|_| is_live && !is_in_place);
    if let Some(note) = note {
        notes.warn(&format!("zg: {note}"));
    } else if plan.project.is_copy && !is_live_in_place {
        let note = copy_note(request, is_shared, &plan.left_out);
        plan.notes.extend(note);
    }
    Ok(plan)
}

/// Sorts the paths of this computer, before the job's own paths are known.
fn kinds_of(
    request: &JobRequest,
    options: &LocalOptions,
    home: Option<&Path>,
    is_copy: bool,
) -> PathKinds {
    // An image sees only the project directory.
    if !options.has_defaults || request.image.is_some() {
        return PathKinds::default();
    }

    let can_keep_home = !is_copy && request.cwd.is_none();
    let private_home = home.filter(|_| options.sharing.is_only_this_computer && can_keep_home);
    let tops = top_directories(&MountTable::read());
    PathKinds::new(tops, &options.sharing, &options.rules, private_home)
}

fn has_members(request: &JobRequest) -> bool {
    request.nodes.is_some_and(|count| count.0 > 1)
}

/// Says why a job that should use the current files of this computer does not.
fn live_note(request: &JobRequest, is_copy: bool) -> Option<String> {
    let read_only = "so programs get a read-only copy of the project as it is now";
    if request.nodes.is_some() {
        Some("with --nodes, programs get a snapshot of your files, as with zg run".into())
    } else if request.image.is_some() {
        Some(format!("an image cannot mount your files, {read_only}"))
    } else if request.copy || request.no_sandbox {
        Some(format!("copy mode does not mount your files, {read_only}"))
    } else {
        is_copy.then(|| format!("no worker can mount your files, {read_only}"))
    }
}

/// Says that copy mode was selected by default, and which private files the copy does not have.
fn copy_note(request: &JobRequest, is_project_shared: bool, left_out: &[String]) -> Option<String> {
    let names = listed(left_out.iter().cloned());
    if request.copy || request.no_sandbox {
        return (!left_out.is_empty())
            .then(|| format!("the copy leaves out private files: {names}. See: zg allow"));
    }

    if request.cwd.is_some() {
        let note = "no worker can mount your files, so chunks see only shared directories";
        return Some(note.into());
    }

    let mut note = "no worker can mount your files, so chunks run in a copy of the project and of \
                    --input, at another path"
        .to_owned();
    if !left_out.is_empty() {
        note += &format!(" and without {names}");
    }
    // `--cache` refuses `--cwd`.
    if is_project_shared && !request.is_cached() {
        note += ". To run them all in this directory instead, add --cwd .";
    }
    Some(note)
}
