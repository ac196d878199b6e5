//! Reads the rows of a job's table from its stored factors.

use std::collections::BTreeMap;

use job::{RowIdentities, TableRow};
use wire::JobId;
use wire::job::TableFactor;
use wire::limit::BLOCK_SIZE;

use crate::core::JobDetails;
use crate::mount::fetcher::InputError;
use crate::plan::chunk::Chunk;
use crate::stage::input_file::{InputFile, stored_input};
use crate::stage::stored_files::StoredFiles;

/// The row of a run's chunk. Only the part of a stored table that contains the row is read.
pub(crate) fn row(files: &StoredFiles, run: &Chunk) -> Result<TableRow, InputError> {
    let table = &run.job.spec.table;
    TableRow::read(table, run.chunk_number(), |position, piece| {
        let factor = factor_input(&run.job, position).expect("the spec was checked");
        read_factor(files, run.job.id, &factor, piece)
    })
}

/// Reads the stored factors that have only one block. Errors are ignored here, and recur when a
/// row is read.
pub(crate) fn small_factors(files: &StoredFiles, job: &JobDetails) -> BTreeMap<usize, Vec<u8>> {
    let mut factors = BTreeMap::new();
    for position in 0..job.spec.table.factors.len() {
        if let Some(factor) = factor_input(job, position)
            && let Some(length) = factor.file_length.filter(|it| *it <= BLOCK_SIZE as u64)
            && let Ok(bytes) = read_factor(files, job.id, &factor, (0, length))
        {
            factors.insert(position, bytes);
        }
    }
    factors
}

/// Reads all stored factors of the job's table, by their positions.
pub(crate) fn stored_factors(
    files: &StoredFiles,
    job: &JobDetails,
) -> Result<BTreeMap<usize, Vec<u8>>, InputError> {
    let mut factors = BTreeMap::new();
    for position in 0..job.spec.table.factors.len() {
        if let Some(factor) = factor_input(job, position) {
            factors.insert(position, files.read_whole(job.id, &factor)?);
        }
    }
    Ok(factors)
}

/// Finds the columns that identify the rows of the job's table.
pub(crate) fn identities(
    files: &StoredFiles,
    job: &JobDetails,
) -> Result<RowIdentities, InputError> {
    RowIdentities::find(&job.spec.table, |position, piece| {
        let factor = factor_input(job, position).expect("the spec was checked");
        read_factor(files, job.id, &factor, piece)
    })
}

fn read_factor(
    files: &StoredFiles,
    job: JobId,
    factor: &InputFile,
    (offset, length): (u64, u64),
) -> Result<Vec<u8>, InputError> {
    files.cache.need_for(job, factor.address.file);

    let mut bytes = Vec::new();
    files.copy_range(factor.wanted(), offset, length, &mut bytes)?;
    Ok(bytes)
}

/// Returns the input for the factor at `position` of the job's table, or `None` if that factor is
/// not stored.
fn factor_input(job: &JobDetails, position: usize) -> Option<InputFile> {
    let at = job.spec.input_at(&TableFactor::input_path(position))?;
    Some(stored_input(job, at))
}
