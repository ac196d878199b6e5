//! The files that belong to individual chunks: the matches of `--each-file`, and paths that contain
//! a placeholder.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use client::report::Failure;
use client::request::Text;
use job::{ChunkValues, RowUrl, TableRow, TemplateNames, can_be_covered, is_url};
use wire::job::{ChunkInput, InputRole};
use wire::path::{as_path, check_path};

use super::ObservedJob;
use super::overlap::{PlacedSource, Placing, SharedInputs, check_named_file};
use crate::surroundings::Here;
use crate::url::split_target;
use crate::workspace::places::lift;

/// Maximum number of directories outside the project directory that are mounted. If there are more,
/// their parents are mounted instead.
const DIRECTORIES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct ChunkFiles {
    pub inputs: Vec<ChunkInput>,
    /// The absolute paths of the files and directories of all chunks.
    pub sources: BTreeSet<PathBuf>,
    /// The sources that chunks find at their original paths.
    pub at_own_paths: BTreeSet<PathBuf>,
    /// The sources that chunks get at other paths, or as their standard input.
    pub moved: BTreeSet<PathBuf>,
    /// The other paths, in the working directory, at which chunks find files and objects.
    pub targets: BTreeSet<PathBuf>,
    /// The URLs of all chunks. The value is `true` if the URL must be a single object.
    pub urls: BTreeMap<String, bool>,
    /// True if a path works only if the current directory appears at its original path.
    pub needs_own_path: bool,
}

impl ChunkFiles {
    pub(super) fn find(job: ObservedJob<'_>) -> Result<Self, Failure> {
        let here = &job.surroundings.here;
        let has_workspace = job.mode.files.wants_workspace();
        let inputs = inputs_of(job);
        let shared = SharedInputs::new(job.inputs, here, has_workspace);

        let mut found = Self::default();
        let count = if inputs.is_empty() { 0 } else { u64::MAX };
        job.rows.for_each(count, |values| {
            let mut placed = Vec::new();
            for input in &inputs {
                let Some(url) = RowUrl::of(input, values) else {
                    let path = values.argument(&input.path);
                    let to = input.to.as_ref().map(|to| values.argument(to));
                    if to.is_none() && job.inputs.is_only_on_workers(as_path(&path)) {
                        continue;
                    }
                    found.add(as_path(&path), to.as_deref(), here)?;

                    let to = to.as_deref().map(as_path);
                    placed.push(PlacedSource::of_file(as_path(&path), to, here));
                    continue;
                };

                found.add_url(&url)?;
                if has_workspace && url.base.is_some() {
                    check_named_file(job.request, values, &url, here)?;
                }
                placed.push(PlacedSource {
                    to: here.absolute(as_path(&url.to)),
                    placing: input
                        .to
                        .as_ref()
                        .map_or(Placing::Derived, |_| Placing::Typed),
                    source: job::literal_part(input, &url.url, values),
                });
            }
            shared.check(&placed, here)
        })?;
        Ok(Self { inputs, ..found })
    }

    fn add_url(
        &mut self,
        RowUrl {
            url, to, column, ..
        }: &RowUrl,
    ) -> Result<(), Failure> {
        if column.is_none() && url.starts_with("http") && url.contains('#') {
            let message = format!("the part of {url} after # would not be sent to the server");
            return Err(Failure::usage(message).hint("Write # as %23"));
        }

        if InputRole::of(to) != InputRole::Stdin {
            check_path(to)
                .map_err(|error| Failure::usage(format!("{url} cannot be a file: {error}")))?;
            self.targets.insert(as_path(to).to_owned());
        }
        *self.urls.entry(url.clone()).or_default() |= InputRole::of(to) == InputRole::Stdin;
        Ok(())
    }

    fn add(&mut self, path: &Path, to: Option<&[u8]>, here: &Here) -> Result<(), Failure> {
        let is_name = |component: &Component<'_>| matches!(component, Component::Normal(_));
        let mut from_first_name = path.components().skip_while(|it| !is_name(it));
        if from_first_name.any(|component| component == Component::ParentDir) {
            return Err(refused(path, "has .. after a name").hint("Write the path without it"));
        }

        let source = here.absolute(path);
        let inner = here.relative(&source);
        if inner == Some(Path::new("")) {
            return Err(refused(path, "is empty, or the whole project directory")
                .hint("To send the directory to all chunks: --input ."));
        }
        if !self.sources.contains(&source) {
            path.metadata()
                .map_err(|error| Failure::unreadable(path, &error))?;
        }

        let is_stdin = to.map(InputRole::of) == Some(InputRole::Stdin);
        match to {
            Some(_) if is_stdin && path.is_dir() => {
                return Err(refused(path, "is a directory, but --stdin needs a file"));
            }
            Some(_) if is_stdin => {}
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
        if to.is_some() {
            self.moved.insert(source.clone());
        }
        self.sources.insert(source);
        Ok(())
    }
}

fn refused(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("the input '{}' of a chunk {why}", path.display()))
}

fn inputs_of(job: ObservedJob<'_>) -> Vec<ChunkInput> {
    let rows = job.rows;
    let mut inputs: Vec<ChunkInput> = job.inputs.of_chunks.iter().map(parse).collect();
    inputs.extend(job.inputs.stdin_of_chunks.iter().map(|word| ChunkInput {
        path: word.0.clone(),
        to: Some(InputRole::Stdin.path().as_bytes().into()),
    }));

    // With a shared directory, the workers have these files.
    let local = rows
        .file_columns
        .iter()
        .filter(|_| !job.mode.files.has_cwd());
    for column in local.chain(&rows.url_columns) {
        let input = ChunkInput {
            path: format!("{{{column}}}").into(),
            to: None,
        };

        // An object that was given a destination path appears only at that path.
        let has_path = |it: &ChunkInput| it.path == input.path && !it.is_stdin();
        let is_placed = rows.url_columns.contains(column) && inputs.iter().any(has_path);
        if !is_placed && !inputs.contains(&input) {
            inputs.push(input);
        }
    }
    inputs
}

/// Returns the directories outside the project directory in which chunks find their files.
pub(super) fn chunk_directories(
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
            let why = "is in a system directory, which each worker provides itself";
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

/// Returns a row as its program sees it: a URL that is among `inputs` is replaced with the path of
/// its objects.
pub fn row_with_paths(inputs: &[Text], values: &ChunkValues<'_>) -> TableRow {
    let urls = inputs
        .iter()
        .filter_map(|word| RowUrl::of(&parse(word), values));

    let mut row = values.row.clone();
    row.replace_urls(&Vec::from_iter(urls), None);
    row
}

/// Parses `SRC[:DST]`.
fn parse(word: &Text) -> ChunkInput {
    if let Some(url) = str::from_utf8(&word.0).ok().filter(|_| is_url(&word.0)) {
        let (url, to) = split_target(url);
        return ChunkInput {
            path: url.into(),
            to: to.map(Vec::from),
        };
    }

    match TemplateNames::default().last_colon(&word.0) {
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
