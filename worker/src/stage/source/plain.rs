//! Plain inputs: the stored files and trees that a job names, and the files of its rows if it has
//! no workspace.

use std::path::Path;
use std::sync::Arc;

use content::SEALED_AT;
use content::tree::{Entry, Tree};
use job::FilePlace;
use wire::job::{Input, InputRole};
use wire::path::{as_path, check_path};
use wire::{EntryTime, FileId, bytes_text};

use crate::core::JobDetails;
use crate::host::directory::{WORK_PLACE, place_of};
use crate::mount::fetcher::InputError;
use crate::plan::chunk::Chunk;
use crate::stage::input_file::{InputFile, part_of, stored_input};
use crate::stage::masters::MasterQueries;
use crate::stage::stored_files::StoredFiles;

/// The source of the files that were sent with a job, outside its workspace.
pub(crate) struct PlainInputs {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
}

/// The plain inputs of a job. See `StagedJob` for the other fields.
pub(crate) struct PlainFiles {
    /// The inputs that all chunks share.
    pub(crate) files: Vec<InputFile>,
    pub(crate) chunk_files: Option<Tree<Vec<u8>>>,
    pub(crate) modified: EntryTime,
}

impl PlainInputs {
    pub(crate) fn of_job(&self, job: &JobDetails) -> Result<PlainFiles, InputError> {
        let mut plain = PlainFiles {
            files: Vec::new(),
            chunk_files: None,
            modified: (SEALED_AT.as_secs() as i64).into(),
        };

        for input in stored_inputs(job) {
            if input.is_tree {
                self.check_tree(job, &input)
                    .map_err(|error| error.about(input.address))?;
            }

            let role = InputRole::of(input.path.as_bytes());
            if role == InputRole::ChunkFiles {
                plain.chunk_files = Some(self.decode_tree(&input)?);
                continue;
            }
            if input.is_tree && *input.path == *WORK_PLACE {
                let tree = self.decode_tree(&input)?;
                let newest = tree.entries().iter().map(Entry::modified).max();
                plain.modified = just_after(newest.unwrap_or_default());
            }
            if !role.is_table() {
                plain.files.push(input);
            }
        }
        Ok(plain)
    }

    /// Refuses a stored tree that names files which the job's owner may not read. Anyone
    /// can write one, and the cache holds the files of all accounts.
    fn check_tree(&self, job: &JobDetails, input: &InputFile) -> Result<(), InputError> {
        if !self.masters.restrict_trees(job) {
            return Ok(());
        }

        let bytes = self.files.read_tree(input)?;
        let tree = Tree::decode(bytes).map_err(|error| error.to_string())?;
        self.masters.check_parts(job, tree.files())
    }

    fn decode_tree(&self, input: &InputFile) -> Result<Tree<Vec<u8>>, InputError> {
        let tree = self
            .files
            .read_tree(input)
            .and_then(|bytes| Ok(Tree::decode(bytes).map_err(|error| error.to_string())?));
        tree.map_err(|error| error.about(input.address))
    }
}

/// The files of a run's row, in a job without a workspace.
pub(crate) fn row_inputs(
    run: &Chunk,
    chunk_files: Option<&Tree<Vec<u8>>>,
) -> Result<Vec<InputFile>, InputError> {
    let spec = &run.job.spec;

    let mut files = Vec::new();
    for wanted in run.local_inputs() {
        let tree = chunk_files.ok_or("the files of individual chunks are not staged")?;
        let path = run.values().argument(&wanted.path);
        let submit_dir = spec.command.base_dir();
        let place = FilePlace::of(&spec.project, submit_dir, as_path(&path));

        let to = match (&wanted.to, &place) {
            (Some(to), _) => place_of(&run.values().argument(to)),
            (None, FilePlace::Inside(inner)) => Path::new(WORK_PLACE).join(inner).into(),
            (None, FilePlace::Outside(_)) => place.input_path(),
        };
        if to.as_os_str() == WORK_PLACE {
            return Err(format!("'{}' has no name", bytes_text(&path)).into());
        }
        check_path(to.as_bytes()).map_err(InputError::lasting)?;

        let found = tree
            .find_path(place.key())
            .and_then(|at| part_of(tree, at, to));
        files.push(
            found.ok_or_else(|| format!("'{}' was not sent with the job", bytes_text(&path)))?,
        );
    }
    Ok(files)
}

/// The stored inputs of a job, except for its program, its image and its workspace.
fn stored_inputs(job: &JobDetails) -> impl Iterator<Item = InputFile> {
    let spec = &job.spec;
    let is_other = |(position, _): &(usize, &FileId)| {
        let is_layer = spec
            .inputs
            .files
            .get(*position)
            .is_some_and(Input::is_layer);
        let position = Some(*position as u32);
        !is_layer && position != spec.inputs.program && position != spec.inputs.image
    };
    job.inputs
        .iter()
        .enumerate()
        .filter(is_other)
        .map(|(position, _)| stored_input(job, position))
}

/// A time one millisecond later, which is enough for `make` to see a difference.
pub(crate) fn just_after(time: EntryTime) -> EntryTime {
    let ns = time.ns + 1_000_000;
    EntryTime {
        s: time.s.saturating_add((ns / 1_000_000_000).into()),
        ns: ns % 1_000_000_000,
    }
}
