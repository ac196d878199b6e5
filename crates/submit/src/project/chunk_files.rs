//! The files that belong to single chunks: those of `--each-file`, and paths with a column in them.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use client::report::Failure;
use client::request::Text;
use client::{FileSet, JobRequest};
use wire::job::{ChunkInput, FilePlace, STDIN_PATH, as_path, can_be_covered, check_path};

use super::folder::explicit_rules;
use super::{Here, LocalOptions};
use crate::local::refuse_url;
use crate::table::LocalRows;

/// Maximum number of directories outside the folder that are mounted. If there are more, their
/// parents are.
const DIRECTORIES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct ChunkFiles {
    pub(super) inputs: Vec<ChunkInput>,
    /// The files of all chunks, each at its `FilePlace::key`.
    pub(super) set: FileSet,
    /// The paths that they come from.
    pub(super) sources: BTreeSet<FilePlace>,
    /// The paths in the working directory at which chunks find them.
    pub(super) provided: BTreeSet<PathBuf>,
    /// The directories outside the folder in which chunks find them.
    pub(super) directories: BTreeSet<PathBuf>,
    /// True if a path works only if the folder appears at its own.
    pub(super) needs_folder_path: bool,
}

impl ChunkFiles {
    pub(super) fn find(
        request: &JobRequest,
        rows: &LocalRows,
        options: &LocalOptions,
        here: &Here,
    ) -> Result<Self, Failure> {
        let mut inputs: Vec<ChunkInput> = options.chunk_inputs.iter().map(parse).collect();
        inputs.extend(options.chunk_stdin.iter().map(|word| ChunkInput {
            path: word.0.clone(),
            to: Some(STDIN_PATH.into()),
        }));
        // With a shared directory, the workers have these files.
        for column in rows.file_columns.iter().filter(|_| request.cwd.is_none()) {
            let input = ChunkInput {
                path: format!("{{{column}}}").into(),
                to: None,
            };
            if !inputs.contains(&input) {
                inputs.push(input);
            }
        }
        let has_object = |input: &&ChunkInput| {
            rows.object_columns
                .iter()
                .any(|it| input.path == format!("{{{it}}}").as_bytes())
        };
        if let Some(ChunkInput { path, .. }) = inputs.iter().find(has_object) {
            let path = as_path(path).display();
            let hint = format!(
                "The program finds it at {path}. For standard input: --shell 'PROGRAM < {path}'"
            );
            return Err(Failure::usage(format!(
                "{path} is an object, and cannot be given to --stdin or --input"
            ))
            .hint(hint));
        }
        let mut found = Self::default();
        if !inputs.is_empty() {
            rows.for_each(u64::MAX, |values| {
                for ChunkInput { path, to } in &inputs {
                    let to = to.as_ref().map(|to| values.argument(to));
                    found.add(as_path(&values.argument(path)), to.as_deref(), here)?;
                }
                Ok(())
            })?;
        }
        // A local file at the path of an object is neither named nor sent.
        rows.for_each(
            if rows.object_columns.is_empty() {
                0
            } else {
                u64::MAX
            },
            |values| {
                for path in rows
                    .object_columns
                    .iter()
                    .filter_map(|column| values.row.cell(column))
                    .map(as_path)
                {
                    if let FilePlace::Inside(inner) = here.locate(path) {
                        found.sources.insert(FilePlace::Inside(inner.clone()));
                        found.provided.insert(inner);
                    }
                }
                Ok(())
            },
        )?;
        found.lift_directories();
        let can_place = request.image.is_none() && request.cwd.is_none();
        if found.needs_folder_path && !(can_place && can_be_covered(&here.path))
            || !can_place && !found.directories.is_empty()
        {
            let message = "in an image, with --cwd, or from this directory, a chunk cannot get a file at an absolute path or above its own";
            return Err(Failure::usage(message)
                .hint("Run zg in a directory that contains the files, and use relative paths"));
        }
        Ok(Self { inputs, ..found })
    }

    fn add(&mut self, path: &Path, to: Option<&[u8]>, here: &Here) -> Result<(), Failure> {
        let refused =
            |why: &str| Failure::usage(format!("the input '{}' of a chunk {why}", path.display()));
        refuse_url(
            path,
            "To give each chunk its own object, use --each-file with a pattern such as 's3://BUCKET/*.csv'",
        )?;
        let is_name = |component: &Component<'_>| matches!(component, Component::Normal(_));
        if path
            .components()
            .skip_while(|it| !is_name(it))
            .any(|component| component == Component::ParentDir)
        {
            return Err(refused("has .. after a name").hint("Write the path without it"));
        }
        let place = here.locate(path);
        match (&place, to) {
            (FilePlace::Inside(inner), _) if inner == Path::new("") => {
                return Err(refused("is empty, or this whole folder")
                    .hint("To send the folder to all chunks: --input ."));
            }
            (_, Some(STDIN_PATH)) if path.is_dir() => {
                return Err(refused("is a directory, but --stdin needs a file"));
            }
            (_, Some(to)) => {
                check_path(to).map_err(client::ClientError::from)?;
                self.provided.insert(as_path(to).to_owned());
            }
            (FilePlace::Inside(inner), None) => {
                self.needs_folder_path |= path.is_absolute() || path.starts_with("..");
                self.provided.insert(inner.clone());
            }
            (FilePlace::Outside(outer), None) => {
                self.needs_folder_path |= path.is_relative();
                let directory = outer
                    .parent()
                    .filter(|parent| can_be_covered(parent))
                    .or(path.is_dir().then_some(outer));
                let Some(directory) = directory.filter(|directory| can_be_covered(directory))
                else {
                    let hint = "Give it a name in the working directory, as in --input '{file}:{file.name}'";
                    return Err(refused(
                        "is in a directory that every worker has its own version of",
                    )
                    .hint(hint));
                };
                self.directories.insert(directory.to_owned());
            }
        }
        if !self.sources.contains(&place) {
            path.metadata()
                .map_err(|error| Failure::unreadable(path, &error))?;
            self.set.add(&place.key(), path, &explicit_rules())?;
            self.sources.insert(place);
        }
        Ok(())
    }

    fn lift_directories(&mut self) {
        while self.directories.len() > DIRECTORIES_MAX {
            let parent = |path: &PathBuf| {
                path.parent()
                    .filter(|parent| can_be_covered(parent))
                    .map(Path::to_owned)
            };
            let depth = |path: &PathBuf| path.components().count();
            let Some(deepest) = self
                .directories
                .iter()
                .filter(|path| parent(path).is_some())
                .map(depth)
                .max()
            else {
                return;
            };
            let lift = |path: &PathBuf| {
                parent(path)
                    .filter(|_| depth(path) == deepest)
                    .unwrap_or_else(|| path.clone())
            };
            self.directories = self.directories.iter().map(lift).collect();
        }
    }
}

/// Parses `SRC[:DST]`.
fn parse(word: &Text) -> ChunkInput {
    match word.0.iter().rposition(|byte| *byte == b':') {
        Some(at) => ChunkInput {
            path: word.0[..at].to_vec(),
            to: Some(word.0[at + 1..].to_vec()),
        },
        None => ChunkInput {
            path: word.0.clone(),
            to: None,
        },
    }
}
