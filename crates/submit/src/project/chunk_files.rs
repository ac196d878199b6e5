//! The files that belong to single chunks: those of `--each-file`, and paths with a column in them.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use client::JobRequest;
use client::report::Failure;
use client::request::Text;
use wire::job::{ChunkInput, STDIN_PATH, as_path, can_be_covered, check_path};

use super::{Here, LocalOptions};
use crate::local::refuse_url;
use crate::table::LocalRows;
use crate::view::places::lift;

/// Maximum number of directories outside the folder that are mounted. If there are more, their
/// parents are.
const DIRECTORIES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct ChunkFiles {
    pub inputs: Vec<ChunkInput>,
    /// The absolute paths of the files and directories of all chunks.
    pub sources: BTreeSet<PathBuf>,
    /// Those that chunks find at their own paths.
    pub at_own_paths: BTreeSet<PathBuf>,
    /// The other paths, in the working directory, at which chunks find files and objects.
    pub targets: BTreeSet<PathBuf>,
    /// True if a path works only if the current directory appears at its own.
    pub needs_own_path: bool,
}

impl ChunkFiles {
    pub(super) fn find(
        request: &JobRequest,
        rows: &LocalRows,
        options: &LocalOptions,
        here: &Here,
    ) -> Result<Self, Failure> {
        let inputs = inputs_of(request, rows, options)?;
        let has_files = !inputs.is_empty() || !rows.object_columns.is_empty();

        let mut found = Self::default();
        rows.for_each(if has_files { u64::MAX } else { 0 }, |values| {
            for ChunkInput { path, to } in &inputs {
                let to = to.as_ref().map(|to| values.argument(to));
                found.add(as_path(&values.argument(path)), to.as_deref(), here)?;
            }

            let objects = rows.object_columns.iter();
            let objects = objects.filter_map(|column| values.row.cell(column));
            found
                .targets
                .extend(objects.map(|it| as_path(it).to_owned()));
            Ok(())
        })?;
        Ok(Self { inputs, ..found })
    }

    fn add(&mut self, path: &Path, to: Option<&[u8]>, here: &Here) -> Result<(), Failure> {
        refuse_url(
            path,
            "To give each chunk its own object, use --each-file with a pattern such as 's3://BUCKET/*.csv'",
        )?;
        let is_name = |component: &Component<'_>| matches!(component, Component::Normal(_));
        let mut from_first_name = path.components().skip_while(|it| !is_name(it));
        if from_first_name.any(|component| component == Component::ParentDir) {
            return Err(refused(path, "has .. after a name").hint("Write the path without it"));
        }

        let source = here.absolute(path);
        let inner = here.in_folder(&source, &here.path);
        if inner == Some(Path::new("")) {
            return Err(refused(path, "is empty, or this whole folder")
                .hint("To send the folder to all chunks: --input ."));
        }
        if !self.sources.contains(&source) {
            path.metadata()
                .map_err(|error| Failure::unreadable(path, &error))?;
        }

        match to {
            Some(STDIN_PATH) if path.is_dir() => {
                return Err(refused(path, "is a directory, but --stdin needs a file"));
            }
            Some(STDIN_PATH) => {}
            Some(to) => {
                check_path(to).map_err(client::ClientError::from)?;
                self.targets.insert(as_path(to).to_owned());
            }
            None => {
                let leaves = path.starts_with("..");
                self.needs_own_path |= leaves || path.is_absolute() && inner.is_some();
                self.at_own_paths.insert(source.clone());
            }
        }
        self.sources.insert(source);
        Ok(())
    }
}

fn refused(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("the input '{}' of a chunk {why}", path.display()))
}

fn inputs_of(
    request: &JobRequest,
    rows: &LocalRows,
    options: &LocalOptions,
) -> Result<Vec<ChunkInput>, Failure> {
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

    for column in &rows.object_columns {
        let path = format!("{{{column}}}");
        if inputs.iter().any(|input| input.path == path.as_bytes()) {
            let message = format!("{path} is an object, and cannot be given to --stdin or --input");
            return Err(Failure::usage(message).hint(format!(
                "The program finds it at {path}. For standard input: --shell 'PROGRAM < {path}'"
            )));
        }
    }
    Ok(inputs)
}

/// The directories in which chunks find these files outside the folder.
pub(crate) fn chunk_directories(
    outside: &[PathBuf],
    can_mount: bool,
) -> Result<BTreeSet<PathBuf>, Failure> {
    if !can_mount && !outside.is_empty() {
        return Err(unreachable_files());
    }

    let mut directories = BTreeSet::new();
    for path in outside {
        let parent = path.parent().filter(|parent| can_be_covered(parent));
        let own = || Some(path.as_path()).filter(|it| it.is_dir() && can_be_covered(it));
        let Some(directory) = parent.or_else(own) else {
            let why = "is in a directory that every worker has its own version of";
            return Err(refused(path, why).hint(
                "Give it a name in the working directory, as in --input '{file}:{file.name}'",
            ));
        };
        if !directories.contains(directory) {
            directories.insert(directory.to_owned());
        }
    }
    lift(&mut directories, DIRECTORIES_MAX);
    Ok(directories)
}

pub(super) fn unreachable_files() -> Failure {
    let message = "in an image, with --cwd, or from this directory, a chunk cannot get a file at an \
                   absolute path or above its own";
    Failure::usage(message)
        .hint("Run zg in a directory that contains the files, and use relative paths")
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
