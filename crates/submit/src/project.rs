//! Decides which files and variables of this machine a job takes along, so that its command does on
//! a worker what it does here. It reads metadata and ignore files; `draft.rs` hashes and stores the
//! result.

mod chunk_files;
mod folder;
mod named;
mod software;
mod unkeyed;
mod variables;

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::request::Text;
use client::{FileSet, JobRequest, RowFiles};
use wire::job::{CHUNK_FILES_PATH, FilePlace, JobMount, MountKind, Project, can_be_covered};

use crate::local::{LocalInput, TO_READ, refuse_url};
use crate::table::LocalRows;
use chunk_files::ChunkFiles;
use folder::{Extent, FolderFiles};
use named::NamedPaths;
use software::SoftwareSet;

pub use unkeyed::UnkeyedFiles;
pub use variables::{is_own_variable, settle_variables};

/// Local files that become one stored tree.
pub struct PlannedTree {
    /// The input path of the tree. Software may appear at several.
    pub paths: Vec<Vec<u8>>,
    /// The directory that the files come from.
    pub root: PathBuf,
    pub set: FileSet,
    /// Its name in the line that says what was sent; `None` = the user has named these files.
    pub title: Option<String>,
}

#[derive(Default)]
pub struct ProjectPlan {
    pub project: Project,
    pub trees: Vec<PlannedTree>,
    /// The rest of the line that says what was sent.
    pub remarks: Vec<String>,
    /// Further lines.
    pub notes: Vec<String>,
    /// True if the folder could have been sent by default, but was not.
    pub lacks_folder: bool,
    /// For a cached job.
    pub row_files: Option<RowFiles>,
}

/// The local things that the options of a job name.
#[derive(Default)]
pub struct LocalOptions {
    pub inputs: Vec<LocalInput>,
    /// Values of `--input` that differ from chunk to chunk.
    pub chunk_inputs: Vec<Text>,
    /// The value of `--stdin`, if it does.
    pub chunk_stdin: Option<Text>,
    /// The paths of the stored inputs.
    pub stored: Vec<PathBuf>,
    /// False for jobs that get only what their options name.
    pub has_defaults: bool,
    /// True if another job supplies software, which may have the program.
    pub has_built_software: bool,
    /// Set for a cached job.
    pub unkeyed: Option<UnkeyedFiles>,
}

impl LocalOptions {
    /// See `UnkeyedFiles::is_own_result`. `path` is absolute.
    fn is_own_result(&self, path: &Path) -> bool {
        self.unkeyed
            .as_ref()
            .is_some_and(|unkeyed| unkeyed.is_own_result(path))
    }
}

/// The directory in which `zg` was called.
pub struct Here {
    /// Its real path.
    pub path: PathBuf,
    /// Only its mounts of `MountKind::Folder`.
    project: Project,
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
        let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
        let is_alias = |shown: &PathBuf| {
            !shown.starts_with(&path) && can_be_covered(shown) && id(shown) == id(&path)
        };
        let alias = std::env::var_os("PWD").map(PathBuf::from).filter(is_alias);
        let mounts = alias
            .iter()
            .map(|alias| mount(alias, MountKind::Folder))
            .collect();
        Ok(Self {
            path,
            project: Project {
                mounts,
                ..Project::default()
            },
        })
    }

    fn locate(&self, path: &Path) -> FilePlace {
        self.project.locate(&self.path, path)
    }

    /// The path without `.` and `..`, and below the real path of the folder if it lies in there.
    fn absolute(&self, path: &Path) -> PathBuf {
        match self.locate(path) {
            FilePlace::Inside(inner) => self.path.iter().chain(&inner).collect(),
            FilePlace::Outside(path) => path,
        }
    }

    /// A path for people: relative if it is in the folder.
    fn shown(&self, path: &Path) -> String {
        path.strip_prefix(&self.path)
            .ok()
            .filter(|inner| *inner != Path::new(""))
            .unwrap_or(path)
            .display()
            .to_string()
    }
}

fn mount(path: &Path, kind: MountKind) -> JobMount {
    JobMount {
        path: path.as_os_str().as_bytes().to_vec(),
        kind,
    }
}

/// Plans the files of a request whose variables are settled, and adds the variables that its
/// software needs.
pub fn plan(
    request: &mut JobRequest,
    rows: &LocalRows,
    mut options: LocalOptions,
    here: &Here,
) -> Result<ProjectPlan, Failure> {
    let is_shared = request.cwd.is_some();
    let has_folder_default = options.has_defaults && !is_shared && !request.no_input;
    let can_mount = request.image.is_none();
    let can_place = !is_shared && can_be_covered(&here.path);
    let is_folder = |input: &mut LocalInput| {
        input.is_unplaced
            && input
                .path
                .canonicalize()
                .is_ok_and(|path| path == here.path)
    };
    let is_asked_for = options.inputs.extract_if(.., is_folder).count() > 0;

    let chunks = ChunkFiles::find(request, rows, &options, here)?;
    if let Some(unkeyed) = &mut options.unkeyed {
        rows.files
            .iter()
            .for_each(|path| unkeyed.rows.insert(&here.absolute(path)));
        for place in &chunks.sources {
            if let FilePlace::Inside(inner) = place {
                unkeyed.rows.insert(&here.absolute(inner));
            }
        }
    }
    let mut named = NamedPaths::find(request, rows, &options, &chunks, here)?;
    let is_project = || {
        [
            "Makefile",
            "makefile",
            "GNUmakefile",
            "pyproject.toml",
            client::ZG_IGNORE,
        ]
        .iter()
        .any(|name| Path::new(name).exists())
    };
    let extent = match () {
        () if is_asked_for => Extent::Whole,
        () if has_folder_default && (named.names_folder() || is_project()) => Extent::Default,
        () => Extent::Nothing,
    };

    let mut software = SoftwareSet::new(here, can_mount);
    for prefix in &request.software {
        refuse_url(prefix.as_path(), TO_READ)?;
        software.add_prefix(prefix.as_path())?;
    }
    let mut is_placed = extent != Extent::Nothing || chunks.needs_folder_path;
    if can_mount && !is_shared {
        is_placed |= software.take_inputs(&mut options.inputs)?;
        if options.has_defaults {
            is_placed |= software.add_defaults(&mut named, extent != Extent::Nothing)?;
        }
    }
    if let Some(program) = &named.program_outside {
        software.add_program(program, can_place)?;
        is_placed = true;
    }
    let is_placed = is_placed && can_place;
    if options.has_defaults
        && can_mount
        && !is_shared
        && (extent != Extent::Nothing || software.has_environment())
    {
        software.add_python_path(request);
    }

    let mut folder = FolderFiles::new(here, &chunks, &named, &options);
    folder.add_all(extent, software.has_editables())?;
    software.add_editables(&mut folder, is_placed)?;
    let mut plan = ProjectPlan {
        lacks_folder: has_folder_default && extent == Extent::Nothing,
        ..ProjectPlan::default()
    };
    folder.finish(&mut plan, &software);
    if is_placed {
        plan.project.folder = Some(here.path.as_os_str().as_bytes().to_vec());
        plan.project
            .mounts
            .extend(here.project.mounts.iter().filter(|_| can_mount).cloned());
    }
    plan.project.program = named.program_to_run(&software, request.image.is_some());
    software.finish(&mut plan, is_placed)?;
    if !is_shared {
        plan.notes
            .extend(named.note_of_unsent(extent != Extent::Nothing, &plan.project));
    }
    if options.has_defaults && can_mount {
        plan.notes.extend(
            named
                .note_of_programs(request, &plan.project)
                .filter(|_| !is_shared),
        );
        variables::add_defaults(request, &plan.project, named.is_program_unknown);
    }
    plan.project.object_columns.clone_from(&rows.object_columns);
    plan.row_files = options.unkeyed.map(|unkeyed| unkeyed.rows);
    if !chunks.inputs.is_empty() {
        plan.project.chunk_inputs = chunks.inputs;
        plan.project.mounts.extend(
            chunks
                .directories
                .iter()
                .map(|path| mount(path, MountKind::ChunkFiles)),
        );
        let title =
            Some("the files of single chunks".to_owned()).filter(|_| extent != Extent::Nothing);
        plan.trees.push(PlannedTree {
            paths: vec![CHUNK_FILES_PATH.into()],
            root: here.path.clone(),
            set: chunks.set,
            title,
        });
    }
    Ok(plan)
}
