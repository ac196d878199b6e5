//! Tables: reads the local files that a job's rows come from.

mod json_rows;
mod placeholders;
mod records;
mod sheet;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use client::escape::printable;
use client::report::{Failure, Notes, listed};
use client::request::{TableSource, Text, UsedColumns, split_column};
use client::{JobRequest, LoadedTable};
use job::{
    ChunkValues, FILE_COLUMN, LINE_COLUMN, PlaceholderValues, ROW_SIZE_MAX, TemplateNames,
    encode_rows, is_url,
};
use wire::ArraySpec;
use wire::job::{FactorRows, TableFactor};

use crate::local::{is_json, is_stdin, malformed, pattern};

/// Maximum size in bytes of a factor that is kept in the log. A larger factor is stored as a file.
const LISTED_SIZE_MAX: usize = 16 * 1024;
/// Maximum size of a file of rows, in bytes. It is read into memory.
const FILE_SIZE_MAX: u64 = 2 << 30;

/// The rows of a job that is about to be submitted.
pub struct LocalRows {
    pub table: LoadedTable,
    pub array: ArraySpec,
    /// The columns of `--each-file` with local files.
    pub file_columns: Vec<String>,
    /// The columns of `--each-file` with a URL.
    pub url_columns: Vec<String>,
    /// The files that the rows were read from.
    pub files: Vec<PathBuf>,
    /// The text of `-I`.
    replace: Option<Text>,
}

/// Begins a path on the workers.
pub(crate) const WORKER_PREFIX: &str = "worker:";

/// Supplies the factors of a table that are not on this machine.
pub trait RemoteRows {
    /// Returns the file of the stored factor at this index, which is already an input of the
    /// request.
    fn stored(&mut self, position: usize) -> Result<Vec<u8>, Failure>;

    /// The rows of the objects that a URL names, or of the files on a worker.
    fn objects(&mut self, column: &str, url: &Text) -> Result<Cells, Failure>;

    /// The content of one object.
    fn download(&mut self, url: &Text) -> Result<Vec<u8>, Failure>;
}

impl LocalRows {
    /// Reads the sources of a request's table, and checks its placeholders. Also returns the
    /// request with rows in place of the sources, and placeholders in the case of their columns.
    pub fn read(
        request: &JobRequest,
        remote: &mut dyn RemoteRows,
        notes: &dyn Notes,
    ) -> Result<(JobRequest, Self), Failure> {
        check_stdin(request)?;
        let used = request.used_columns();

        let mut request = request.clone();
        let mut table = LoadedTable::default();
        let mut file_columns = Vec::new();
        let mut url_columns = Vec::new();
        let mut read_files = Vec::new();
        let mut doubts = Vec::new();
        for (position, source) in request.table.0.iter_mut().enumerate() {
            let (columns, cells) = match source {
                TableSource::EachLine(word) => {
                    let (column, path) = named(word, LINE_COLUMN);
                    let text = read_any(&path, remote, &mut read_files)?;
                    lines(column, path.as_path(), &text)?
                }
                TableSource::EachFile(word)
                    if let (column, url) = split_column(word, FILE_COLUMN)
                        && is_url(&url.0) =>
                {
                    remote
                        .objects(&column, &url)
                        .inspect(|_| url_columns.push(column))?
                }
                TableSource::EachFile(word)
                    if let (column, path) = split_column(word, FILE_COLUMN)
                        && path.0.starts_with(WORKER_PREFIX.as_bytes()) =>
                {
                    remote
                        .objects(&column, &path)
                        .inspect(|_| file_columns.push(column))?
                }
                TableSource::EachFile(word) => {
                    files(word).inspect(|(columns, _)| file_columns.extend(columns.clone()))?
                }
                TableSource::EachRow(word) => {
                    let text = read_any(word, remote, &mut read_files)?;
                    rows(word.as_path(), &text, &used, notes, &mut doubts)?
                }
                TableSource::Param(_) | TableSource::Listed { .. } | TableSource::Stored { .. } => {
                    let is_stored = matches!(source, TableSource::Stored { .. });
                    table.stored.push(if is_stored {
                        remote.stored(position)?
                    } else {
                        Vec::new()
                    });
                    continue;
                }
            };
            let (factor, file) = factor(columns, cells)?;
            *source = TableSource::of(factor);
            table.stored.push(file);
        }

        table.table = request.table.to_table()?;
        let array = request.chunks(&table.table);
        job::check_array(&table.table, &array).map_err(client::ClientError::from)?;

        let rows = Self {
            table,
            array,
            file_columns,
            url_columns,
            files: read_files,
            replace: request.replace.clone(),
        };
        // A misspelled placeholder is the likelier cause of a doubt, so it is reported first.
        if request.is_typed() {
            request.check_name()?;
            request.settle_placeholders(&rows.table)?;
            rows.warn_of_parallel(&request, notes);
        }
        rows.check_paths(&request)?;
        doubts.into_iter().next().map_or(Ok((request, rows)), Err)
    }

    pub fn names(&self) -> TemplateNames<'_> {
        TemplateNames {
            columns: self.table.table.columns(),
            replace: self.replace.as_ref().map(|text| &text.0[..]),
        }
    }

    /// Calls `visit` with the values of each chunk, for up to `count_max` chunks.
    pub fn for_each(
        &self,
        count_max: u64,
        mut visit: impl FnMut(&ChunkValues<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let numbers = self
            .array
            .parts
            .iter()
            .flat_map(|(first, last, step)| (*first..=*last).step_by(*step as usize));
        for chunk in numbers.take(count_max as usize) {
            let placeholders = PlaceholderValues {
                chunk,
                ..PlaceholderValues::default()
            };
            let replace = self.replace.as_ref().map(|text| &text.0[..]);
            visit(&ChunkValues {
                row: &self.table.row(chunk)?,
                replace,
                placeholders,
            })?;
        }
        Ok(())
    }
}

fn check_stdin(request: &JobRequest) -> Result<(), Failure> {
    let reader = |source: &TableSource| match source {
        TableSource::EachLine(word) if is_stdin(named(word, LINE_COLUMN).1.as_path()) => {
            Some("--each-line")
        }
        TableSource::EachRow(word) if is_stdin(word.as_path()) => Some("--each-row"),
        _ => None,
    };
    let mut readers: Vec<&str> = request.table.0.iter().filter_map(reader).collect();
    readers.extend(
        request
            .stdin
            .iter()
            .filter(|stdin| is_stdin(stdin.as_path()))
            .map(|_| "--stdin"),
    );
    match readers[..] {
        [one, other, ..] => Err(Failure::usage(format!(
            "{one} and {other} cannot both read standard input"
        ))
        .hint("Write one of them to a file first")),
        _ => Ok(()),
    }
}

/// Names of columns, and the cells of all rows.
pub type Cells = (Vec<String>, Vec<Vec<u8>>);

/// Returns the factor, and its file if it is too large to be listed.
pub fn factor(
    columns: Vec<String>,
    cells: Vec<Vec<u8>>,
) -> Result<(TableFactor, Vec<u8>), Failure> {
    let size_of = |cells: &[Vec<u8>]| cells.iter().map(|cell| cell.len() + 1).sum::<usize>();
    for (number, row) in (1..).zip(cells.chunks(columns.len())) {
        if row.iter().any(|cell| cell.contains(&0)) {
            return Err(Failure::usage(format!(
                "row {number} of '{}' contains a NUL byte",
                columns.join(", ")
            )));
        }
        if size_of(row) as u64 > ROW_SIZE_MAX {
            let message = format!(
                "row {number} has {} bytes, but the limit is {ROW_SIZE_MAX}",
                size_of(row)
            );
            return Err(
                Failure::usage(message).hint("Put long values into files, and use --each-file")
            );
        }
    }

    if size_of(&cells) <= LISTED_SIZE_MAX {
        return Ok((
            TableFactor {
                columns,
                rows: FactorRows::Listed { cells },
            },
            Vec::new(),
        ));
    }

    let count = (cells.len() / columns.len()) as u32;
    let file = encode_rows(&cells, columns.len());
    Ok((
        TableFactor {
            columns,
            rows: FactorRows::Stored(count),
        },
        file,
    ))
}

/// Splits `NAME=PATH`, unless the whole argument is the name of a file, or begins with the name of
/// a directory.
fn named(word: &Text, default: &str) -> (String, Text) {
    let first = word.as_path().iter().next().map(Path::new);
    if first.is_some_and(Path::exists) {
        (default.to_owned(), word.clone())
    } else {
        split_column(word, default)
    }
}

/// Reads the text of an object or a local file. The latter is added to `read_files`.
fn read_any(
    word: &Text,
    remote: &mut dyn RemoteRows,
    read_files: &mut Vec<PathBuf>,
) -> Result<String, Failure> {
    let bytes = if is_url(&word.0) {
        remote.download(word)?
    } else {
        read_files.push(word.as_path().to_owned());
        read(word.as_path())?
    };
    let text = node::text::decode(&bytes).map_err(|why| malformed(word.as_path(), why))?;
    Ok(text.into_owned())
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |error: io::Error| Failure::unreadable(path, &error);

    let mut text = Vec::new();
    let mut length = 0;
    if is_stdin(path) {
        // Do not reopen /dev/stdin: that would not advance our own descriptor, so `zg run` would
        // warn that standard input was not read.
        io::stdin()
            .lock()
            .take(FILE_SIZE_MAX + 1)
            .read_to_end(&mut text)
            .map_err(failed)?;
    } else {
        let file = File::open(path).map_err(failed)?;
        length = file.metadata().map_err(failed)?.len();
        // The length of a pipe is not known in advance.
        file.take(if length > FILE_SIZE_MAX {
            0
        } else {
            FILE_SIZE_MAX + 1
        })
        .read_to_end(&mut text)
        .map_err(failed)?;
    }

    match length.max(text.len() as u64) {
        length if length > FILE_SIZE_MAX => {
            let message = format!(
                "{} has {length} bytes, but the limit for a table is {FILE_SIZE_MAX}",
                path.display()
            );
            Err(Failure::usage(message).hint(
                "Pass the file with --input, and let each chunk select its part by $ZG_CHUNK",
            ))
        }
        _ => Ok(text),
    }
}

fn no_rows(path: &Path, what: &str) -> Failure {
    Failure::usage(format!(
        "{} has no {what}, but a job needs at least one chunk",
        path.display()
    ))
}

fn lines(column: String, path: &Path, text: &str) -> Result<Cells, Failure> {
    let filled = text.lines().filter(|line| !line.trim().is_empty());
    let cells = Vec::from_iter(filled.map(Vec::from));
    if cells.is_empty() {
        return Err(no_rows(path, "lines"));
    }
    Ok((vec![column], cells))
}

fn files(word: &Text) -> Result<Cells, Failure> {
    let (column, pattern) = named(word, FILE_COLUMN);
    let found =
        pattern::expand(pattern.as_os_str())?.unwrap_or_else(|| vec![pattern.as_path().to_owned()]);
    // A name that begins with a dash would be mistaken for an option.
    let cell = |path| match Text::from(path).0 {
        cell if cell.starts_with(b"-") => [b"./", &cell[..]].concat(),
        cell => cell,
    };
    Ok((vec![column], found.into_iter().map(cell).collect()))
}

/// Reads a sheet or JSON. A doubt about the sheet's header is added to `doubts`.
fn rows(
    path: &Path,
    text: &str,
    used: &UsedColumns,
    notes: &dyn Notes,
    doubts: &mut Vec<Failure>,
) -> Result<Cells, Failure> {
    let (columns, cells) = if is_json(path, text) {
        json_rows::read(text).map_err(|why| malformed(path, why))?
    } else {
        let sheet = sheet::read(path, text, &|column| used.contains(column));
        let sheet = sheet.map_err(|why| malformed(path, why))?;
        if let Some(doubt) = sheet.doubt {
            doubts.push(malformed(path, doubt));
        } else if !sheet.title.is_empty() {
            let title = listed(sheet.title.iter().map(|line| format!("'{line}'")));
            let note = format!("zg: skipping the title of {}: {title}", path.display());
            notes.warn(&printable(note.as_bytes()));
        }
        sheet.cells
    };

    if cells.is_empty() {
        return Err(no_rows(path, "rows below its header"));
    }
    Ok((columns, cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_are_skipped_and_others_stay_as_they_are() {
        let read = |text| lines("line".into(), Path::new("list"), text);

        let (_, cells) = read(" a b \n\n \t\n\"c\n\n").unwrap();
        assert_eq!(cells, [&b" a b "[..], b"\"c"]);
        assert!(read("\n").unwrap_err().message.contains("has no lines"));
    }
}
