//! Decides which inputs a job and each of its chunks get, and at which paths.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;

use content::SEALED_AT;
use wire::job::{
    CHUNK_FILES_PATH, FilePlace, Input, MountKind, ROOT_PATH, RowIdentities, TABLE_PATH,
    TableFactor, TableRow, as_path, check_path,
};
use wire::limit::BLOCK_SIZE;
use wire::tree::{Entry, EntryKind, EntryTime, Tree};
use wire::workspace::JobWorkspace;
use wire::{FileAddress, FileId, JobId, bytes_text};

use super::source::workspace::copy_mode::input_path;
use super::stager::{InputFile, StagedJob, Stager};
use crate::core::JobDetails;
use crate::host::directory::{WORK_PLACE, WORKSPACE_PLACE, place_of};
use crate::mount::PublishedInput;
use crate::mount::fetcher::InputError;
use crate::plan::copy_paths::CopyPaths;
use crate::plan::job::{JobPlan, WorkspaceMode};
use crate::plan::places::{moves_files, place_in_workspace};
use crate::stage::chunk_run::ChunkRun;

/// Maximum size of a file of a table that is read into memory, in bytes.
const TABLE_SIZE_MAX: u64 = 2 << 30;

/// Inputs with their paths relative to `ChunkRun::job_files`.
pub(super) struct InputLayout {
    /// The job's workspace, if it is mounted.
    pub(super) workspace: Option<PublishedInput>,
    pub(super) files: Vec<InputFile>,
    /// Directories that must exist, because something is mounted there or from there.
    pub(super) directories: Vec<Vec<u8>>,
}

impl InputLayout {
    fn new(job: &JobDetails, files: Vec<InputFile>) -> Self {
        let project = &job.spec.project;
        let mut layout = Self {
            workspace: None,
            files,
            directories: vec![WORK_PLACE.to_vec()],
        };
        if moves_files(&job.spec) {
            let home = project.workspace.as_ref().and_then(JobWorkspace::home);
            let place = home.map(|home| input_path(&place_in_workspace(home)));
            layout.directories.extend(place);
            return layout;
        }
        if project.workspace.is_some() {
            return layout;
        }

        let directories = &mut layout.directories;
        let inner = project
            .mounts
            .iter()
            .filter_map(|mount| project.inner_path(mount));
        directories
            .extend(inner.map(|path| [WORK_PLACE, b"/", path.as_os_str().as_bytes()].concat()));
        let paths = project
            .mounts
            .iter()
            .map(|mount| &mount.path)
            .chain(&project.project_dir);
        directories.extend(paths.map(|path| [ROOT_PATH, path].concat()));

        // A mount may be a single file.
        let is_file = |path: &Vec<u8>| {
            layout
                .files
                .iter()
                .any(|it| !it.is_tree && it.path == *path)
        };
        directories.retain(|path| !is_file(path));
        layout
    }

    /// The inputs in the working directory, each with its path relative to that directory.
    fn in_work(&self) -> impl Iterator<Item = (&[u8], &InputFile)> {
        self.files.iter().filter_map(|input| {
            let inner = as_path(&input.path)
                .strip_prefix(as_path(WORK_PLACE))
                .ok()?;
            Some((inner.as_os_str().as_bytes(), input))
        })
    }

    /// The inputs that a slot copies if it has no overlay. Inputs in the working directory have
    /// relative paths, and inputs in the rest of the workspace have absolute paths.
    pub(super) fn in_slot(&self) -> impl Iterator<Item = (&[u8], &InputFile)> {
        let in_workspace = self.files.iter().filter_map(|input| {
            let path = input.path.strip_prefix(WORKSPACE_PLACE)?;
            Some((if path.is_empty() { b"/" } else { path }, input))
        });
        self.in_work().chain(in_workspace)
    }
}

impl Stager {
    /// The inputs that all chunks of a job share.
    pub(super) fn job_layout(
        &self,
        job: &JobDetails,
        plan: &JobPlan,
    ) -> Result<(InputLayout, StagedJob), InputError> {
        let mut staged = StagedJob {
            modified: (SEALED_AT.as_secs() as i64).into(),
            ..StagedJob::default()
        };

        let mut files = Vec::new();
        for input in stored_inputs(job) {
            if input.is_tree {
                self.check_tree(job, &input)
                    .map_err(|error| error.about(input.address))?;
            }

            if input.path == CHUNK_FILES_PATH {
                staged.chunk_files = Some(self.decode_tree(&input)?);
                continue;
            }
            if input.is_tree && input.path == WORK_PLACE {
                let tree = self.decode_tree(&input)?;
                let entries = tree.entries();
                staged.modified = just_after(
                    entries
                        .iter()
                        .map(Entry::modified)
                        .max()
                        .unwrap_or_default(),
                );
            }
            if !input.path.starts_with(TABLE_PATH) {
                files.push(input);
            }
        }

        files.extend(self.shared_results(job, &mut staged.result_paths)?);

        if let Some(cache) = &job.spec.cache {
            staged.cached = Some(self.cached_job(job, cache, &files)?);
        }
        staged.identities = RowIdentities::find(&job.spec.table, |position, piece| {
            let factor = factor_input(job, position).expect("the spec was checked");
            self.read_factor(job.id, &factor, piece)
        })
        .map_err(|error| error.about("the table"))?;
        staged.objects = self.object_list(job)?;
        let Some(spec) = &job.spec.project.workspace else {
            CopyPaths::new(&job.spec, None).place_plain_inputs(&mut files);
            return Ok((InputLayout::new(job, files), staged));
        };

        let workspace = self.stage_workspace(job, spec, plan)?;
        workspace.place_all(plan, &mut files)?;
        if plan.workspace == Some(WorkspaceMode::Copied) {
            files.splice(..0, workspace.shared_copy(&job.spec));
        }

        let mut layout = InputLayout::new(job, files);
        layout.workspace = workspace.published(plan);
        staged.modified = just_after(EntryTime::of_nanoseconds(
            spec.origin.listed_at.0.saturating_mul(1_000),
        ));
        staged.workspace = Some(workspace);
        Ok((layout, staged))
    }

    fn decode_tree(&self, input: &InputFile) -> Result<Tree<Vec<u8>>, InputError> {
        let tree = self
            .read_tree(input)
            .and_then(|bytes| Ok(Tree::decode(bytes).map_err(|error| error.to_string())?));
        tree.map_err(|error| error.about(input.address))
    }

    /// The inputs that only this run's chunk has, at the paths that they would have without a
    /// workspace. They are the same on all kinds of workers.
    pub(super) fn chunk_inputs(&self, run: &ChunkRun) -> Result<Vec<InputFile>, InputError> {
        if let Some(order) = run.job.spec.write_order() {
            return self.put_inputs(run, order);
        }

        let mut files = self.chunk_results(run)?;
        files.extend(match &run.staged.workspace {
            Some(workspace) => workspace.moved_row_inputs(run)?,
            None => row_inputs(run)?,
        });
        Ok(files)
    }

    /// Puts the `chunk_inputs` at their places on this worker.
    pub(super) fn chunk_layout(
        &self,
        run: &ChunkRun,
        mut files: Vec<InputFile>,
    ) -> Result<InputLayout, InputError> {
        match &run.staged.workspace {
            Some(workspace) => workspace.add_row_inputs(run, &mut files)?,
            None => CopyPaths::new(&run.job.spec, None).place_plain_inputs(&mut files),
        }

        let mut layout = InputLayout::new(&run.job, files);
        let mounts = &run.job.spec.project.mounts;
        let is_own = |path: &[u8]| {
            let mut own = mounts.iter().filter(|it| it.kind == MountKind::ChunkFiles);
            own.any(|it| path.strip_prefix(ROOT_PATH) == Some(&it.path))
        };
        layout
            .directories
            .retain(|path| !path.starts_with(ROOT_PATH) || is_own(path));
        Ok(layout)
    }

    /// The row of a run's chunk. Only the part of a stored table that contains the row is read.
    pub(super) fn row(&self, run: &ChunkRun) -> Result<TableRow, InputError> {
        let spec = &run.job.spec;
        if let Some(row) = run.staged.row(&spec.table, run.chunk_number()) {
            return Ok(row);
        }

        spec.table.row(run.chunk_number(), |position, piece| {
            let factor = factor_input(&run.job, position).expect("the spec was checked");
            self.read_factor(run.job.id, &factor, piece)
        })
    }

    /// Reads the stored factors that have only one block. Errors are ignored here, and recur when a
    /// row is read.
    pub(super) fn small_factors(&self, job: &JobDetails) -> BTreeMap<usize, Vec<u8>> {
        let mut factors = BTreeMap::new();
        for position in 0..job.spec.table.factors.len() {
            if let Some(factor) = factor_input(job, position)
                && let Some(length) = factor.file_length.filter(|it| *it <= BLOCK_SIZE as u64)
                && let Ok(bytes) = self.read_factor(job.id, &factor, (0, length))
            {
                factors.insert(position, bytes);
            }
        }
        factors
    }

    /// Reads all stored factors of the job's table, by their positions.
    pub(super) fn stored_factors(
        &self,
        job: &JobDetails,
    ) -> Result<BTreeMap<usize, Vec<u8>>, InputError> {
        let mut factors = BTreeMap::new();
        for position in 0..job.spec.table.factors.len() {
            if let Some(factor) = factor_input(job, position) {
                factors.insert(position, self.read_whole(job.id, &factor)?);
            }
        }
        Ok(factors)
    }

    pub(super) fn read_whole(&self, job: JobId, input: &InputFile) -> Result<Vec<u8>, InputError> {
        self.context.cache.need_for(job, input.address.file);
        read_table_file(self.open_wanted(input.wanted())?)
    }

    fn read_factor(
        &self,
        job: JobId,
        factor: &InputFile,
        (offset, length): (u64, u64),
    ) -> Result<Vec<u8>, InputError> {
        self.context.cache.need_for(job, factor.address.file);

        let mut bytes = Vec::new();
        self.copy_range(factor.wanted(), offset, length, &mut bytes)?;
        Ok(bytes)
    }
}

fn read_table_file(mut file: File) -> Result<Vec<u8>, InputError> {
    let length = file.metadata()?.len();
    if length > TABLE_SIZE_MAX {
        return Err(format!("a table has {length} bytes, but the limit is 2 GiB").into());
    }

    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the input for the factor at `position` of the job's table, or `None` if that factor is
/// not stored.
fn factor_input(job: &JobDetails, position: usize) -> Option<InputFile> {
    let at = job.spec.input_at(&TableFactor::input_path(position))?;
    Some(stored_input(job, at))
}

/// The files of a run's row, in a job without a workspace.
fn row_inputs(run: &ChunkRun) -> Result<Vec<InputFile>, InputError> {
    let spec = &run.job.spec;

    let mut files = Vec::new();
    for wanted in run.local_inputs() {
        let tree = run
            .staged
            .chunk_files
            .as_ref()
            .ok_or("the files of individual chunks are not staged")?;
        let path = run.values().argument(&wanted.path);
        let submit_dir = as_path(spec.command.submit_dir.as_deref().unwrap_or(b"/"));
        let place = spec.project.locate(submit_dir, as_path(&path));

        let to = match (&wanted.to, &place) {
            (Some(to), _) => place_of(&run.values().argument(to)),
            (None, FilePlace::Inside(inner)) => {
                [WORK_PLACE, b"/", inner.as_os_str().as_bytes()].concat()
            }
            (None, FilePlace::Outside(_)) => place.input_path(),
        };
        if to == WORK_PLACE {
            return Err(format!("'{}' has no name", bytes_text(&path)).into());
        }
        check_path(&to).map_err(InputError::lasting)?;

        let found = tree
            .find_path(place.key().as_os_str().as_bytes())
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

pub(super) fn stored_input(job: &JobDetails, position: usize) -> InputFile {
    let file = &job.inputs[position];
    match job.spec.inputs.files.get(position) {
        Some(input) => InputFile {
            address: FileAddress {
                file: *file,
                piece: input.piece,
            },
            hash: (!input.hash.is_nil()).then_some(input.hash),
            // The length is valid only if the client also supplied the hash.
            file_length: (!input.hash.is_nil()).then_some(input.file_length),
            path: place_of(&input.path),
            mode: if input.executable { 0o755 } else { 0o644 },
            modified: input.modified_ns.map(EntryTime::of_nanoseconds),
            is_tree: input.is_tree,
            tree: None,
            listing: None,
            content: None,
        },
        // A request in the original protocol (see doc/by-hand.md) has no file names.
        None => InputFile::new(
            FileAddress {
                file: *file,
                piece: None,
            },
            place_of(file.to_string().as_bytes()),
        ),
    }
}

/// Makes an input from the file or directory at a position of a tree. `None` for a symlink.
pub(super) fn part_of(
    tree: &Tree<impl AsRef<[u8]>>,
    at: usize,
    path: Vec<u8>,
) -> Option<InputFile> {
    let entry = &tree.entries()[at];
    match entry.kind() {
        EntryKind::Directory => return Some(InputFile::of_tree(tree.subtree(at), path)),
        EntryKind::Symlink => return None,
        EntryKind::File => {}
    }

    let (hash, file_length, offset) =
        entry
            .place()
            .map_or((entry.hash(), 0, 0), |(stored, offset)| {
                let stored = &tree.files()[stored as usize];
                (stored.hash, stored.length.get(), offset)
            });
    let piece = (entry.length() != file_length).then_some((offset, entry.length()));

    Some(InputFile {
        hash: Some(hash),
        file_length: Some(file_length),
        mode: entry.mode(),
        content: Some(entry.hash()),
        modified: Some(entry.modified()),
        ..InputFile::new(
            FileAddress {
                file: FileId::of(hash),
                piece,
            },
            path,
        )
    })
}

/// A time one millisecond later, which is enough for `make` to see a difference.
fn just_after(time: EntryTime) -> EntryTime {
    let ns = time.ns + 1_000_000;
    EntryTime {
        s: time.s.saturating_add((ns / 1_000_000_000).into()),
        ns: ns % 1_000_000_000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_above_the_limit_is_not_read() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(TABLE_SIZE_MAX + 1).expect("extended");

        let error = read_table_file(file).map(drop).expect_err("refused");

        assert!(error.why.contains("the limit is 2 GiB"), "{}", error.why);
    }
}
