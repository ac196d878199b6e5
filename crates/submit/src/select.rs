//! Selects the local files that a job gets, so that its command behaves on a worker as it does
//! here. The job gets either a workspace (`workspace.rs`) or only its inputs (`plain.rs`).
//!
//! This step reads local directories, but does not use the cluster.

mod chunk_files;
mod command_paths;
mod overlap;
mod plain;
mod temporary;
mod workspace;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client::JobRequest;
use client::report::Failure;
use client::request::Text;
use content::PathPattern;
use job::without_dots;
use wire::job::{JobMount, MountKind, Project};
use wire::path::RelativePath;

use crate::environment::Environment;
use crate::mode::Mode;
use crate::surroundings::{Here, Inputs, Surroundings};
use crate::table::LocalRows;
use crate::tree::FileSet;
use crate::workspace::environment_layer::{EnvironmentLayer, Recognition};
use crate::workspace::policy::Grants;
use crate::workspace::records::WorkspaceRecord;
use chunk_files::ChunkFiles;
pub use chunk_files::row_with_paths;
use command_paths::CommandPaths;
pub(crate) use command_paths::{NamedWords, path_of_word, words};

/// If a cached job uses more inputs in place, it names the directories of the files instead.
const IN_PLACE_INPUTS_MAX: usize = 64;

/// A job whose mode is chosen.
#[derive(Clone, Copy)]
pub(crate) struct ObservedJob<'a> {
    pub request: &'a JobRequest,
    pub rows: &'a LocalRows,
    /// The environment variables that the request names.
    pub environment: &'a Environment,
    pub inputs: &'a Inputs,
    pub surroundings: &'a Surroundings,
    pub mode: &'a Mode,
}

/// Local files that become one stored tree or layer.
pub(crate) struct SelectedTree {
    /// The tree's path among the job's inputs.
    pub path: RelativePath,
    /// The directory whose index has the hashes of the tree's files.
    pub root: PathBuf,
    pub set: FileSet,
    /// The tree's name in the upload summary, or `None` if the user named these files.
    pub title: Option<String>,
    /// Set if this is the layer of an environment.
    pub environment: Option<EnvironmentLayer>,
    /// For an unchanged environment, `set` is incomplete.
    pub recognition: Recognition,
}

#[derive(Default)]
pub(crate) struct Selection {
    pub project: Project,
    pub trees: Vec<SelectedTree>,
    /// The record from which this computer will serve the file requests of the workspace.
    pub record: Option<WorkspaceRecord>,
    pub notes: Vec<String>,
    /// A note that is shown only once for a project.
    pub reminder: Option<String>,
    /// In copy mode, the private files that the copy does not have.
    pub left_out: Vec<String>,
    /// See `ChunkFiles::urls`.
    pub urls: BTreeMap<String, bool>,
    /// The paths of the inputs that all chunks use in place.
    pub in_place: Vec<Text>,
    /// True if a tracked file has a change that git could miss. See `git::hides_change`.
    pub is_git_index_stale: bool,
    /// See `CommandPaths::is_program_unknown`.
    pub is_program_unknown: bool,
    pub words: NamedWords,
}

/// All local files that a job names.
struct JobFiles<'a> {
    job: ObservedJob<'a>,
    here: &'a Here,
    chunks: ChunkFiles,
    command: CommandPaths,
}

pub(crate) fn select(job: ObservedJob<'_>) -> Result<Selection, Failure> {
    let files = JobFiles {
        job,
        here: &job.surroundings.here,
        chunks: ChunkFiles::find(job)?,
        command: CommandPaths::find(job)?,
    };

    let mut selection = if !job.mode.files.wants_workspace() {
        plain::select(&files)?
    } else if let Some(selection) = workspace::select(&files)? {
        selection
    } else {
        let note = "this directory is hidden, so the job sees only its inputs. See: zg allow";
        Selection {
            notes: vec![note.into()],
            ..plain::select(&files)?
        }
    };

    let in_place = files.in_place_inputs(selection.project.workspace.is_some());
    selection.in_place = in_place.into_iter().map(Text::from).collect();
    selection.trees.retain(|tree| !tree.set.is_empty());
    selection.urls = files.chunks.urls;
    selection.is_program_unknown = files.command.is_program_unknown;
    selection.words = files.command.words;

    let project = &mut selection.project;
    project.program = files.command.program_to_run;
    project.mounts.splice(..0, job.inputs.built.clone());
    project.chunk_inputs = files.chunks.inputs;
    Ok(selection)
}

impl JobFiles<'_> {
    /// Adds the inputs that the user named explicitly to `grants`. Returns the absolute paths of
    /// the inputs that come from a pattern or a table, which the user may not be aware of.
    fn grant_inputs(&self, grants: &mut Grants) -> Vec<PathBuf> {
        let mut matched: Vec<PathBuf> = self.chunks.sources.iter().cloned().collect();
        for input in &self.job.inputs.local {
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
        let ObservedJob { inputs, mode, .. } = self.job;

        let mut paths = BTreeSet::new();
        for input in inputs.local.iter().filter(|input| input.is_unplaced) {
            let real = input.path.canonicalize().unwrap_or_default();
            if !has_workspace || !mode.kinds.is_in_place(&real) {
                continue;
            }

            // An index may lie beside a symlink, or beside its target.
            let typed = self.here.absolute(&input.path);
            let is_same = typed.canonicalize().is_ok_and(|target| target == real);
            paths.extend(is_same.then_some(typed));
            paths.insert(real);
        }

        if paths.len() > IN_PLACE_INPUTS_MAX {
            let directories = paths
                .iter()
                .filter_map(|path| path.ancestors().find(|above| above.is_dir()));
            paths = directories.map(Path::to_owned).collect();
        }

        // Nothing here can expand a pattern for the workers' files.
        for path in &inputs.on_workers {
            let mut above = path.ancestors();
            let plain = above.find(|above| !PathPattern::has_wildcard(&above.to_string_lossy()));
            paths.extend(plain.map(without_dots));
        }
        paths
    }
}

fn mount(path: &Path, kind: MountKind) -> JobMount {
    JobMount {
        path: path.into(),
        kind,
    }
}

#[cfg(test)]
mod tests;
