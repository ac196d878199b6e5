//! Refuses a chunk whose inputs would hide each other, so that its program would read one in place
//! of another.
//!
//! Two overlaps are intentional, and therefore allowed: an input may replace a file in the project
//! directory, and a path that the user typed may lie inside another input.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use client::JobRequest;
use client::report::Failure;
use job::{ChunkValues, RowUrl};
use wire::path::as_path;

use super::command_paths::words;
use crate::surroundings::{Here, Inputs};

/// How the path of an input was chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Placing {
    /// A local file keeps its local path.
    Own,
    /// The user typed the path, as in `SRC:DST`.
    Typed,
    /// The path is derived from the name of the source.
    Derived,
}

pub(super) struct PlacedSource {
    /// A URL without wildcards, or an absolute path.
    pub source: String,
    /// The destination as an absolute path, as if the working directory were the current directory.
    pub to: PathBuf,
    pub placing: Placing,
}

/// The inputs that all chunks share, by their paths.
pub(super) struct SharedInputs(BTreeMap<PathBuf, PlacedSource>);

impl PlacedSource {
    /// A local file that chunks find at `to`, or else at its own path.
    pub(super) fn of_file(path: &Path, to: Option<&Path>, here: &Here) -> Self {
        let source = here.absolute(path);
        Self {
            source: source.display().to_string(),
            to: to.map_or(source, |to| here.absolute(to)),
            placing: to.map_or(Placing::Own, |_| Placing::Typed),
        }
    }

    /// True if this input lies at or below the path of `upper`, and one would hide the other.
    fn collides_with(&self, upper: &Self) -> bool {
        let Ok(inner) = self.to.strip_prefix(&upper.to) else {
            return false;
        };
        let is_part = Path::new(&upper.source).join(inner) == Path::new(&self.source);
        if is_part {
            return false;
        }

        match (self.placing, upper.placing) {
            _ if self.to == upper.to => true,
            (Placing::Typed, _) => false,
            (Placing::Own | Placing::Derived, Placing::Own) => self.to.exists(),
            (Placing::Own | Placing::Derived, Placing::Typed | Placing::Derived) => true,
        }
    }
}

impl SharedInputs {
    pub(super) fn new(named: &Inputs, here: &Here, has_workspace: bool) -> Self {
        let mut inputs = Vec::new();
        for to in &named.stored_paths {
            let imported = named.imported.iter().find(|url| url.to == *to);
            inputs.push(PlacedSource {
                source: imported
                    .map_or("an input of all chunks", |it| &it.url)
                    .into(),
                to: here.absolute(to),
                placing: Placing::Derived,
            });
        }
        // A stored project directory does not count as a separate input.
        inputs.retain(|input| input.to != here.path);

        for input in &named.local {
            let own = here.absolute(&input.path);
            let stays = own == here.path || has_workspace && own.starts_with(&here.path);
            let to = (!(input.is_unplaced && stays)).then_some(&*input.to);
            inputs.push(PlacedSource::of_file(&input.path, to, here));
        }

        Self(inputs.into_iter().map(|it| (it.to.clone(), it)).collect())
    }

    /// Checks the inputs of one chunk against each other, and against the shared inputs.
    pub(super) fn check(&self, of_chunk: &[PlacedSource], here: &Here) -> Result<(), Failure> {
        for input in of_chunk {
            let above = input.to.ancestors().filter_map(|path| self.0.get(path));
            let after = self.0.range(input.to.clone()..).map(|(_, other)| other);
            let below = after.take_while(|other| other.to.starts_with(&input.to));

            let mut others = of_chunk.iter().chain(above).chain(below);
            let found = others.find(|it| input.collides_with(it) || it.collides_with(input));
            if let Some(other) = found {
                let to = (&input.to).min(&other.to);
                let to = to.strip_prefix(&here.path).unwrap_or(to);
                return Err(collision(&input.source, &other.source, to));
            }
        }
        Ok(())
    }
}

/// Fails if a cell's object hides a local file that the command or another cell names.
pub(super) fn check_named_file(
    request: &JobRequest,
    values: &ChunkValues<'_>,
    url: &RowUrl,
    here: &Here,
) -> Result<(), Failure> {
    let hidden = here.absolute(as_path(&url.to));
    if !hidden.exists() {
        return Ok(());
    }

    let arguments = request.command.iter().chain(&request.shell);
    let mut texts = Vec::from_iter(arguments.map(|word| values.argument(&word.0)));
    texts.extend(values.row.0.iter().map(|(_, cell)| cell.clone()));

    let mut paths = texts.iter().flat_map(|text| words(text));
    if paths.any(|path| here.absolute(as_path(&path)) == hidden) {
        let local = hidden.display().to_string();
        return Err(collision(&url.url, &local, as_path(&url.to)));
    }
    Ok(())
}

fn collision(one: &str, other: &str, to: &Path) -> Failure {
    let message = format!("{one} and {other} would both be at {}", to.display());
    Failure::usage(message).hint("Give one of them another path, as in --input '{file}:other.csv'")
}
