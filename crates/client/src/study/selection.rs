//! Resolves `NAME`, `NAME/STAGE` and `NAME/lr=0.1` to rows.
//!
//! The name of a job selects its whole study. A number, `last` or a UUID selects only that job.

use job::{TableRow, value_in_directory};
use wire::job::AwaitedRange;
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkRange, ChunkSet, ChunkState, ErrorCode};

use super::{OldValues, StudyJob};
use crate::escape::printable;
use crate::jobs::selection::parts_of;
use crate::jobs::selector::can_be_name;
use crate::report::{Failure, listed};
use crate::{ClientError, Connection, LoadedTable, split_job};

/// Which chunks to select for a row that several jobs of a study have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Versions {
    /// The chunk that has the row's result, or that runs it.
    Newest,
    /// The chunks of all jobs.
    All,
}

/// The rows that a selector names.
#[derive(Debug)]
pub struct RowSelection {
    /// The named job, stage or graph.
    pub found: JobRecord,
    pub parts: Vec<SelectedRows>,
    word: String,
    /// True if values of columns have limited the rows.
    pub is_filtered: bool,
    /// The selector after the job and the stage; empty if it ends there.
    pub path: String,
    /// The end of `path` that selects no rows. It may select files.
    pub rest: String,
}

/// Chunks of one job.
#[derive(Clone, Debug)]
pub struct SelectedRows {
    pub job: JobRecord,
    pub table: LoadedTable,
    pub chunks: Vec<ChunkRecord>,
    /// True if the latest command of the study does not have these rows.
    pub is_left_out: bool,
    /// The directory of the job's stage, if a whole graph is selected.
    pub stage_directory: Option<Vec<u8>>,
}

impl SelectedRows {
    pub fn indexes(&self) -> ChunkSet {
        let chunks = self.chunks.iter();
        chunks.map(|chunk| ChunkRange::one(chunk.chunk)).collect()
    }
}

impl RowSelection {
    /// Returns the selected rows. Fails unless the whole selector has selected rows.
    pub fn into_rows(self) -> Result<Vec<SelectedRows>, Failure> {
        if self.rest.is_empty() {
            return Ok(self.parts);
        }

        let word = printable(self.word.as_bytes());
        let mut columns = Vec::from_iter(
            self.parts
                .iter()
                .flat_map(|part| part.table.table.columns()),
        );
        columns.sort_unstable();
        columns.dedup();

        let mut hint = "Select rows as in NAME/COLUMN=VALUE, or NAME/STAGE/COLUMN=VALUE".to_owned();
        if !columns.is_empty() {
            hint += &format!(
                ". The columns are {}",
                printable(columns.join(", ").as_bytes())
            );
        }
        Err(Failure::new(ErrorCode::NotFound, format!("no row matches {word}")).hint(hint))
    }
}

impl Connection {
    /// Returns chunks of a job that is selected by itself.
    pub fn plain_rows(
        &mut self,
        job: JobRecord,
        chunks: Vec<ChunkRecord>,
    ) -> Result<SelectedRows, ClientError> {
        Ok(SelectedRows {
            table: self.table_of(&job)?,
            job,
            chunks,
            is_left_out: false,
            stage_directory: None,
        })
    }

    /// Returns the rows of the study that ends with `newest`.
    pub fn study_rows(
        &mut self,
        newest: &JobRecord,
        versions: Versions,
    ) -> Result<Vec<SelectedRows>, ClientError> {
        Ok(rows_of_study(
            self.study(newest, &OldValues::new())?,
            versions,
        ))
    }

    /// Resolves a selector. Returns `None` if it names neither a study, nor a stage, nor rows.
    pub fn select_rows(
        &mut self,
        word: &str,
        versions: Versions,
    ) -> Result<Option<RowSelection>, Failure> {
        if !word.contains('/') && !word.starts_with("name:") && !can_be_name(word) {
            return Ok(None);
        }
        let Some((mut found, is_name, mut path)) = self.split_selector(word)? else {
            return Ok(None);
        };
        let is_study = is_name && found.is_resumed;
        let may_be_stage = found.num_jobs.is_some() && !path.is_empty();
        if !is_study && !may_be_stage && !path.contains('=') {
            return Ok(None);
        }

        let mut stages = parts_of(self, &found)?;
        let named = stages.iter().find_map(|(job, directory)| {
            let rest = strip_name(path, &job.name).or(strip_name(path, directory.as_ref()?))?;
            directory.is_some().then(|| (job.clone(), rest))
        });
        if let Some((stage, rest)) = named {
            stages = vec![(stage.clone(), None)];
            found = stage;
            path = rest;
        } else if may_be_stage && !path.contains('=') {
            return Ok(None);
        }

        let mut parts = Vec::new();
        for (job, directory) in stages {
            let mut rows = if is_study {
                self.study_rows(&job, versions)?
            } else {
                let chunks = self.chunks(job.job)?;
                vec![self.plain_rows(job, chunks)?]
            };
            for part in &mut rows {
                part.stage_directory.clone_from(&directory);
            }
            parts.append(&mut rows);
        }

        let rest = filter(&mut parts, path)?;
        Ok(Some(RowSelection {
            found,
            parts,
            word: word.into(),
            is_filtered: rest.len() < path.len(),
            path: path.into(),
            rest: rest.into(),
        }))
    }

    /// Finds the job with which a selector begins. Also returns whether it is selected by its name,
    /// and the rest. A name may contain slashes, so the longest one counts.
    fn split_selector<'a>(
        &mut self,
        word: &'a str,
    ) -> Result<Option<(JobRecord, bool, &'a str)>, ClientError> {
        let slashes = word.rmatch_indices('/').map(|(at, _)| at);
        for end in [word.len()].into_iter().chain(slashes) {
            let name = &word[..end];
            let path = word[end..].trim_matches('/');
            if name.is_empty() {
                return Ok(None);
            }

            let found = match self.job_or_graph(name) {
                Err(error) if error.affects_all() => return Err(error),
                found => found.ok(),
            };
            if let Some(job) = found {
                let typed = name.strip_prefix("name:").unwrap_or(name);
                let is_name = job.name == typed.as_bytes();
                return Ok(Some((job, is_name, path)));
            }

            // As in `exp/1.3`, chunks of a job may follow its name.
            if let (job, Some(_)) = split_job(name)
                && self.job_or_graph(job).is_ok()
            {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Refuses the name of a study if it is also that of an unfinished job outside the study.
    pub fn check_one_study(&mut self, word: &str) -> Result<(), Failure> {
        let Some((found, true, _)) = self.split_selector(word)? else {
            return Ok(());
        };

        let mut own = vec![found.number];
        for job in self.jobs_in(&found)? {
            let study = self.study_record(&job)?.study;
            let jobs = self.earlier_jobs(&study)?.into_iter().chain([job]);
            own.extend(jobs.flat_map(|job| [Some(job.number), job.graph]).flatten());
        }

        let mut others = self.jobs(false)?;
        others.retain(|job| job.name == found.name && !own.contains(&job.number));
        if others.is_empty() {
            return Ok(());
        }

        let numbers = listed(others.iter().map(|job| job.number.to_string()));
        let name = printable(&found.name);
        let message = format!(
            "'{name}' is job {}, but also the unfinished {numbers}",
            found.number
        );
        Err(Failure::new(ErrorCode::InvalidRequest, message).hint("Use job numbers"))
    }
}

/// Divides the rows of a study among its jobs, oldest first.
fn rows_of_study(jobs: Vec<StudyJob>, versions: Versions) -> Vec<SelectedRows> {
    // For each job, the rows of the latest command and those that it has left out.
    let mut shown: Vec<[ChunkSet; 2]> = vec![Default::default(); jobs.len()];
    for (position, job) in jobs.iter().enumerate() {
        let mut rows = ChunkSet::full(job.chunks.len() as u32);
        if versions == Versions::Newest {
            rows.clone_from(&job.rows);
            rows.subtract(&job.outdated);
        }
        shown[position][usize::from(position > 0)].union_with(&rows);
        if versions == Versions::Newest {
            show_awaited(&jobs, position, &mut shown);
        }
    }

    let mut parts = Vec::new();
    for (job, sets) in jobs.into_iter().zip(shown) {
        for (rows, is_left_out) in sets.into_iter().zip([false, true]) {
            let chunks =
                Vec::from_iter(rows.iter().map(|index| job.chunks[index as usize].clone()));
            if !chunks.is_empty() {
                parts.push(SelectedRows {
                    job: job.record.clone(),
                    table: job.table.loaded.clone(),
                    chunks,
                    is_left_out,
                    stage_directory: None,
                });
            }
        }
    }
    parts.reverse();
    parts
}

/// Replaces the chunks of the job at `position` that wait for an earlier job, or that were canceled
/// together with it, by the chunks of that job.
fn show_awaited(jobs: &[StudyJob], position: usize, shown: &mut [[ChunkSet; 2]]) {
    let job = &jobs[position];
    for (older, source) in jobs.iter().enumerate().skip(position + 1) {
        let ranges = job.kept.study.awaited.get(&source.record.job);
        let pairs = |range: &AwaitedRange| range.range().chunks().zip(range.earlier..);
        for (own, earlier) in ranges.into_iter().flatten().flat_map(pairs) {
            let chunk = &job.chunks[own as usize];
            let run = source.chunks[earlier as usize].state;
            let is_awaited = if chunk.state == ChunkState::Canceled {
                chunk.started_at.is_none()
                    && matches!(run, ChunkState::Canceled | ChunkState::Stopping)
            } else {
                chunk.state == ChunkState::Waiting && !run.is_terminal()
            };
            let set = shown[position].iter().position(|set| set.contains(own));
            if let Some(set) = set.filter(|_| is_awaited) {
                shown[position][set].remove(ChunkRange::one(own));
                shown[older][set].insert(ChunkRange::one(earlier));
            }
        }
    }
}

/// Keeps the rows that match the longest beginning of `path`, and returns the rest of it.
fn filter<'a>(parts: &mut Vec<SelectedRows>, path: &'a str) -> Result<&'a str, ClientError> {
    if !path.contains('=') {
        return Ok(path);
    }

    let mut rests = Vec::new();
    for part in parts.iter() {
        for chunk in &part.chunks {
            let row = part.table.row(part.job.array.number(chunk.chunk))?;
            rests.push(strip_cells(path, &row));
        }
    }

    let shortest = rests.iter().copied().min_by_key(|rest| rest.len());
    let shortest = shortest.unwrap_or(path);
    let mut rests = rests.into_iter();
    for part in parts.iter_mut() {
        part.chunks.retain(|_| rests.next() == Some(shortest));
    }
    parts.retain(|part| !part.chunks.is_empty());
    Ok(shortest)
}

/// Removes the leading `COLUMN=VALUE/` that are cells of a row. A value may be written as it is, or
/// as in the row's directory.
fn strip_cells<'a>(mut path: &'a str, row: &TableRow) -> &'a str {
    while let Some((column, value)) = path.split_once('=')
        && let Some(cell) = row.cell(column)
        && let Some(rest) = strip_name(value, cell)
            .or_else(|| strip_name(value, value_in_directory(cell).as_bytes()))
    {
        path = rest;
    }
    path
}

/// Removes `name` from the beginning of a path, if a slash or the end follows it.
fn strip_name<'a>(path: &'a str, name: &[u8]) -> Option<&'a str> {
    let rest = path.strip_prefix(str::from_utf8(name).ok()?)?;
    rest.strip_prefix('/').or(rest.is_empty().then_some(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_names_whole_cells_in_any_order() {
        let cells = [("lr", "0.1"), ("file", "data/a.csv"), ("flag", "")];
        let row = TableRow(
            cells
                .map(|(column, cell)| (column.into(), cell.into()))
                .into(),
        );

        for (path, rest) in [
            ("lr=0.1", ""),
            ("file=data/a.csv/lr=0.1", ""),
            ("file=data%2Fa.csv/model.pt", "model.pt"),
            ("flag=/lr=0.1/*.png", "*.png"),
            ("lr=0.10", "lr=0.10"),
            ("lr=0.1/file=data", "file=data"),
            ("seed=1", "seed=1"),
        ] {
            assert_eq!(strip_cells(path, &row), rest, "{path}");
        }
    }
}
