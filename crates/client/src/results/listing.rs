//! Lists the selected results of a job, page by page.

use wire::path::RelativePath;
use wire::record::{ChunkRecord, JobRecord};
use wire::result::OutputEntry;
use wire::{ChunkState, EntryKind, ErrorCode, FileAddress};

use super::ResultDirectoryNames;
use super::selector::{Match, ResultSelector};
use crate::jobs::selection::no_such_chunk;
use crate::report::Failure;
use crate::{ClientError, Connection};

/// Number of chunks whose outputs are listed in one page.
const CHUNKS_PER_PAGE: u32 = 1_000;

/// A file, directory or symlink in the results of a job.
#[derive(Debug, Clone)]
pub struct ResultEntry {
    /// The path in the selected directory. Only the plan of a download makes it absolute, for a file
    /// that it writes elsewhere.
    pub path: RelativePath,
    pub entry: OutputEntry,
    /// The stored bytes of a file, without its holes. `None` if there are none.
    pub place: Option<FileAddress>,
    /// True if the pattern selects this path itself, and not only a directory above it.
    pub is_match: bool,
    /// Index of the chunk that produced the entry.
    pub chunk: u32,
    /// True if the entry is a partial output, and not the result of its chunk.
    pub is_partial: bool,
}

impl ResultEntry {
    /// If an error means that storage has dropped the file, adds where the file can be found
    /// instead.
    pub fn explain(&self, error: ClientError) -> ClientError {
        match &self.entry.contents {
            Some(contents)
                if matches!(
                    error.code(),
                    Ok(ErrorCode::FileUnknown | ErrorCode::NotFound)
                ) =>
            {
                ClientError::Refused {
                    code: ErrorCode::FileUnknown,
                    detail: contents.dropped_text(),
                }
            }
            Some(_) | None => error,
        }
    }
}

/// Which files to list for a chunk that has not finished.
#[derive(Debug, Clone, Copy)]
pub enum PartialOutputChoice {
    Nothing,
    /// If a single chunk or a state is selected, list the files of the given attempt. `None` means
    /// the chunk's last attempt.
    Attempt(Option<u32>),
}

/// The selected results of a job, a few chunks at a time.
#[derive(Debug)]
pub struct ResultPages<'a> {
    job: &'a JobRecord,
    selector: &'a ResultSelector,
    partial_outputs: PartialOutputChoice,
    is_single: bool,
    /// The names of the chunks' directories. Defaults to the chunk numbers.
    pub names: ResultDirectoryNames,
    /// Index of the next chunk.
    pub(super) next: u32,
    /// Number of selected chunks that have not finished.
    pub unfinished: u64,
    /// Error messages for the chunks whose outputs cannot be listed.
    pub damaged: Vec<String>,
}

impl<'a> ResultPages<'a> {
    /// Starts a listing. Fails with the chunk's number if a single chunk is selected and the job
    /// does not have it.
    pub fn new(
        job: &'a JobRecord,
        selector: &'a ResultSelector,
        partial_outputs: PartialOutputChoice,
    ) -> Result<Self, u64> {
        let single = selector.single();
        let next = match single {
            Some(number) => job.array.index(number).ok_or(number)?,
            None => 0,
        };
        let is_single = single.is_some() || job.counts.total() == 1;
        Ok(Self {
            job,
            selector,
            partial_outputs,
            is_single,
            names: ResultDirectoryNames::of_numbers(&job.array),
            next,
            unfinished: 0,
            damaged: Vec::new(),
        })
    }

    /// True if a single chunk is selected, or the job has only one.
    pub fn is_single(&self) -> bool {
        self.is_single
    }

    /// If the selection is that of an array's chunks in a state other than finished, returns that
    /// state. Their files are in a directory of its name, so that nobody takes them for results.
    pub fn partial_directory(&self) -> Option<ChunkState> {
        let is_wanted = matches!(self.partial_outputs, PartialOutputChoice::Attempt(_));
        let state = self.selector.chunks.state;
        state.filter(|state| *state != ChunkState::Finished && is_wanted && !self.is_single)
    }

    /// Returns the next page of results in chunk order, or `None` after the last page.
    pub fn next(
        &mut self,
        connection: &mut Connection,
    ) -> Result<Option<Vec<ResultEntry>>, ClientError> {
        let total = self.job.counts.total();
        let is_single = self.is_single;
        if u64::from(self.next) >= total {
            return Ok(None);
        }

        let chunks = connection.chunks_from(
            self.job.job,
            self.next,
            if is_single { 1 } else { CHUNKS_PER_PAGE },
        )?;
        let last = chunks
            .last()
            .map(|chunk| chunk.chunk)
            .filter(|_| !is_single);
        self.next = last.map_or(total as u32, |last| last + 1);

        let is_wanted = matches!(self.partial_outputs, PartialOutputChoice::Attempt(_));
        let has_partial_outputs = is_wanted && is_single || self.partial_directory().is_some();
        let mut runs: Vec<ChunkRecord> = Vec::new();
        for chunk in chunks {
            let number = self.job.array.number(chunk.chunk);
            let rows = self.selector.rows.as_ref();
            if !self.selector.chunks.includes(number, chunk.state)
                || rows.is_some_and(|rows| !rows.contains(chunk.chunk))
            {
                continue;
            }

            let is_finished = chunk.state == ChunkState::Finished;
            self.unfinished += u64::from(!is_finished);
            if is_finished || has_partial_outputs {
                runs.push(chunk);
            }
        }
        if let PartialOutputChoice::Attempt(attempt) = self.partial_outputs
            && has_partial_outputs
        {
            let attempts = connection.attempts_of(self.job.job, &runs, attempt)?;
            runs = attempts.into_iter().flatten().collect();
        }

        let mut found = Vec::new();
        for (run, outputs) in runs.iter().zip(connection.outputs_of(&runs)?) {
            match outputs {
                Ok(outputs) => {
                    let directory = self.names.directory(run.chunk)?.unwrap_or_default();
                    self.add(run, &directory, &outputs, &mut found);
                }
                Err(error) => {
                    let number = self.job.array.number(run.chunk);
                    self.damaged
                        .push(format!("{}.{number}: {error}", self.job.number));
                }
            }
        }
        Ok(Some(found))
    }

    fn add(
        &self,
        run: &ChunkRecord,
        directory: &[u8],
        outputs: &[OutputEntry],
        found: &mut Vec<ResultEntry>,
    ) {
        let Some(bundle) = run.result.and_then(|result| result.bundle) else {
            return;
        };
        let chunk = run.chunk;
        let is_partial = run.state != ChunkState::Finished;
        let number = self.job.array.directory(chunk).unwrap_or_default();
        let is_alone = self.selector.is_single() && !self.names.has_template();
        let has_directory = !is_alone && !directory.is_empty();
        let state = self
            .partial_directory()
            .map_or_default(|state| format!("{state}/"));
        let full = |name: &[u8]| {
            if has_directory {
                [state.as_bytes(), directory, b"/", name].concat()
            } else {
                name.to_vec()
            }
        };

        let outputs: Vec<(&OutputEntry, Option<FileAddress>)> = bundle.places(outputs).collect();
        for (entry, place) in &outputs {
            let select = |directory| self.selector.select(&entry.name, directory);
            let Some(how) = select(number.as_bytes()).or_else(|| select(directory)) else {
                continue;
            };
            let is_match = how == Match::Itself;
            let target = if is_match {
                follow(entry, &outputs)
            } else {
                None
            };
            let Some((target, place)) = target else {
                let path = full(&entry.name);
                found.push(ResultEntry {
                    path: path.into(),
                    entry: (*entry).clone(),
                    place: *place,
                    is_match,
                    chunk,
                    is_partial,
                });
                continue;
            };

            // A symlink that is selected by name is replaced by its target.
            let named = OutputEntry {
                name: entry.name.clone(),
                ..target.clone()
            };
            found.push(ResultEntry {
                path: full(&entry.name).into(),
                entry: named,
                place,
                is_match,
                chunk,
                is_partial,
            });

            if target.kind != EntryKind::Directory {
                continue;
            }
            let below = [&target.name[..], b"/"].concat();
            for (inner, place) in &outputs {
                let Some(rest) = inner.name.strip_prefix(&below[..]) else {
                    continue;
                };
                let name = [&entry.name[..], b"/", rest].concat();
                found.push(ResultEntry {
                    path: full(&name).into(),
                    entry: OutputEntry {
                        name,
                        ..(*inner).clone()
                    },
                    place: *place,
                    is_match: false,
                    chunk,
                    is_partial,
                });
            }
        }
    }
}

/// Resolves a symlink among the outputs of its chunk. Returns `None` if `symlink` is not a symlink
/// or does not point to one of the outputs.
fn follow<'a>(
    symlink: &OutputEntry,
    outputs: &[(&'a OutputEntry, Option<FileAddress>)],
) -> Option<(&'a OutputEntry, Option<FileAddress>)> {
    if symlink.kind != EntryKind::Symlink {
        return None;
    }

    let find = |name: &[u8]| {
        outputs
            .iter()
            .find(|(entry, _)| entry.name == name)
            .copied()
    };
    find(&symlink.follow(|name| Some(find(name)?.0))?)
}

/// Starts listing the selected results.
pub fn result_pages<'a>(
    job: &'a JobRecord,
    results: &'a ResultSelector,
    partial_outputs: PartialOutputChoice,
) -> Result<ResultPages<'a>, Failure> {
    let has_attempt = matches!(partial_outputs, PartialOutputChoice::Attempt(Some(_)));
    if has_attempt && job.counts.total() > 1 && !results.is_single() {
        let message = "--attempt needs a single chunk";
        return Err(Failure::usage(message).hint(format!(
            "For example: {}.{}",
            job.number,
            job.array.number(0)
        )));
    }
    ResultPages::new(job, results, partial_outputs).map_err(|number| no_such_chunk(job, number))
}
